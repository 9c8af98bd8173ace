//! `kafka-configs` for the quotas of users, client ids and addresses, and for passwords.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use chronik_client::{Client, QuotaEntity, QuotaKind, QuotaName, SaltedPassword, ScramMechanism};
use chronik_logic_data::security::users::ITERATIONS;

use super::{Change, Entity, EntityType};
use crate::cli::users::salt;

fn name_in(entity: &QuotaEntity, kind: EntityType) -> Option<&QuotaName> {
    match kind {
        EntityType::Users => entity.user.as_ref(),
        EntityType::Clients => entity.client_id.as_ref(),
        _ => entity.ip.as_ref(),
    }
}

/// Checks all changes before it makes the first.
pub async fn alter(client: &mut Client, entities: &[Entity], changes: &[Change]) -> Result<()> {
    let mut quotas = Vec::new();
    let mut passwords = Vec::new();
    for (name, value) in changes {
        if let Some(mechanism) = ScramMechanism::named(name) {
            let [(EntityType::Users, Some(QuotaName::Named(user)))] = entities else {
                bail!("a password belongs to one user");
            };
            passwords.push((
                user,
                mechanism,
                value.as_deref().map(|value| password(mechanism, value)).transpose()?,
            ));
        } else {
            let kind = QuotaKind::of_key(name)
                .with_context(|| format!("{name} is no quota and no SCRAM mechanism"))?;
            let limit = value.as_deref().map(str::parse::<f64>).transpose();
            quotas.push((kind, limit.with_context(|| format!("{name} needs a number"))?));
        }
    }

    if !quotas.is_empty() {
        let name = |kind: EntityType| entities.iter().find(|entity| entity.0 == kind)?.1.clone();
        let user = name(EntityType::Users);
        let client_id = name(EntityType::Clients);
        let ip = name(EntityType::Ips);
        client.alter_quotas(&QuotaEntity { user, client_id, ip }, &quotas).await?;
    }
    for (user, mechanism, password) in passwords {
        match password {
            Some(password) => client.set_password(user, password).await?,
            None => client.delete_password(user, mechanism).await?,
        }
    }
    Ok(())
}

/// Parses `password=SECRET` or `iterations=NUMBER,password=SECRET`.
fn password(mechanism: ScramMechanism, text: &str) -> Result<SaltedPassword> {
    let usage = || {
        format!("expected {}=[iterations=NUMBER,password=SECRET]; iterations is optional", mechanism.name())
    };
    let (iterations, rest) = match text.strip_prefix("iterations=") {
        Some(rest) => {
            let (number, rest) = rest.split_once(',').with_context(usage)?;
            (number.parse().ok().with_context(usage)?, rest)
        }
        None => (*ITERATIONS.start(), text),
    };
    ensure!(
        ITERATIONS.contains(&iterations),
        "iterations must be {} to {}",
        ITERATIONS.start(),
        ITERATIONS.end()
    );

    let password =
        rest.strip_prefix("password=").filter(|password| !password.is_empty()).with_context(usage)?;
    Ok(salt(mechanism, password, iterations))
}

pub async fn describe(client: &mut Client, entities: &[Entity], out: &mut impl Write) -> Result<()> {
    for (entity, limits) in client.quotas(&QuotaEntity::default()).await? {
        let has_part = |(kind, wanted): &Entity| {
            name_in(&entity, *kind).is_some_and(|name| wanted.as_ref().is_none_or(|wanted| wanted == name))
        };
        if entity.parts().count() == entities.len() && entities.iter().all(has_part) {
            let limit = |(kind, limit): (&QuotaKind, &f64)| format!("{}={}", kind.key(), java_double(*limit));
            let mut limits: Vec<String> = limits.iter().map(limit).collect();
            limits.sort();
            writeln!(out, "Quota configs for {} are {}", title(&entity), limits.join(", "))?;
        }
    }

    if let [(EntityType::Users, wanted)] = entities {
        let mut by_user: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (user, mechanism, iterations) in client.users().await? {
            if wanted.as_ref().is_none_or(|wanted| wanted.text() == Some(&user)) {
                by_user
                    .entry(user)
                    .or_default()
                    .push(format!("{}=iterations={iterations}", mechanism.name()));
            }
        }
        for (user, mechanisms) in by_user {
            writeln!(
                out,
                "SCRAM credential configs for user-principal '{user}' are {}",
                mechanisms.join(", ")
            )?;
        }
    }
    Ok(())
}

/// As in `user-principal 'alice', the default client-id`.
fn title(entity: &QuotaEntity) -> String {
    let parts = [("user-principal", &entity.user), ("client-id", &entity.client_id), ("ip", &entity.ip)];
    let part = |(noun, name): (&str, &Option<QuotaName>)| match name.as_ref()? {
        QuotaName::Named(name) => Some(format!("{noun} '{name}'")),
        QuotaName::Default => Some(format!("the default {noun}")),
    };
    parts.into_iter().filter_map(part).collect::<Vec<_>>().join(", ")
}

/// A number as Java prints it: `1024.0`, and from ten million on `2.048E7`.
fn java_double(number: f64) -> String {
    if number < 1e7 {
        return format!("{number:?}");
    }
    let scientific = format!("{number:E}");
    if scientific.contains('.') { scientific } else { scientific.replace('E', ".0E") }
}
