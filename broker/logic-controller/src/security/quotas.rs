//! Turns AlterClientQuotas requests into metadata records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use chronik_logic_data::controller_error::ControllerError;
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::security::quota::{Entity, Kind, Name, Quotas, Rate};
use kafka_protocol::error::ResponseError;

use crate::Intent;

// Together, these limit what a request adds to the metadata log.
const CHANGES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1024;

/// An entity as the client has sent it: names by type.
pub type Parts = BTreeMap<String, Option<String>>;

/// Changes of one entity's quotas.
#[derive(Clone, Debug)]
pub struct Change {
    pub entity: Parts,
    /// Keys and values; `None` removes a quota.
    pub values: Vec<(String, Option<f64>)>,
}

type Results = BTreeMap<Parts, Result<(), ControllerError>>;

/// Changes each entity completely or not at all.
pub fn alter(quotas: &Quotas, changes: &[Change], intent: Intent) -> (Vec<MetadataRecord>, Results) {
    let mut decided = BTreeMap::new();
    for change in changes {
        let result = if changes.len() > CHANGES_MAX {
            Err(format!("A request may change at most {CHANGES_MAX} entities."))
        } else if decided.contains_key(&change.entity) {
            Err("The request has this entity more than once.".to_owned())
        } else {
            records(quotas, change)
        };
        let result = result.map_err(|why| ControllerError::new(ResponseError::InvalidRequest, why));
        decided.insert(change.entity.clone(), result);
    }
    let records = decided.values().flatten().flatten().filter(|_| intent == Intent::Apply).cloned().collect();
    (records, decided.into_iter().map(|(entity, result)| (entity, result.map(drop))).collect())
}

fn records(quotas: &Quotas, change: &Change) -> Result<Vec<MetadataRecord>, String> {
    let entity = entity(&change.entity)?;
    let fits = |kind: &Kind| (*kind == Kind::ConnectionCreationRate) == entity.ip.is_some();
    let mut keys = BTreeSet::new();
    let mut records = Vec::new();
    for (key, value) in &change.values {
        if !keys.insert(key) {
            return Err(format!("The request changes '{key:.64}' more than once."));
        }

        match Kind::of_key(key).filter(fits) {
            Some(kind) => {
                let rate = value.map(|value| rate(kind, value)).transpose()?;
                if quotas.get(&entity, kind) != rate {
                    records.push(MetadataRecord::Quota { entity: entity.clone(), kind, rate });
                }
            }
            // As in Kafka: what is not set can be removed.
            None if value.is_none() => {}
            None => {
                let known: Vec<_> = Kind::VALUES.into_iter().filter(fits).map(Kind::key).collect();
                return Err(format!(
                    "This entity cannot have the quota '{key:.64}', only {}.",
                    known.join(", ")
                ));
            }
        }
    }
    Ok(records)
}

fn entity(parts: &Parts) -> Result<Entity, String> {
    let entity = Entity::from_wire(parts.iter().map(|(of, name)| (of.as_str(), name.as_deref())))?;
    if parts.values().flatten().any(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
        return Err(format!("A name must have 1 to {NAME_BYTES_MAX} bytes."));
    }
    match entity.names() {
        [None, None, Some(Name::Named(name))] if name.parse::<IpAddr>().is_err() => {
            Err(format!("'{name}' is not an IP address. Host names and networks cannot have quotas."))
        }
        [None, None, Some(_)] | [Some(_), _, None] | [_, Some(_), None] => Ok(entity),
        _ => Err("A quota is for a user, a client id, both of them, or an IP address alone.".to_owned()),
    }
}

fn rate(kind: Kind, value: f64) -> Result<Rate, String> {
    let key = kind.key();
    let rate = Rate::new(value).ok_or_else(|| format!("{key} must be a number above 0."))?;
    let max = match kind {
        Kind::ProducerByteRate | Kind::ConsumerByteRate => i64::MAX,
        Kind::ConnectionCreationRate => i64::from(i32::MAX),
        Kind::RequestPercentage | Kind::ControllerMutationRate => return Ok(rate),
    };
    // The tolerance is Kafka's.
    if value > max as f64 || value.fract() > 1e-6 {
        return Err(format!("{key} must be a whole number from 1 to {max}."));
    }
    Ok(rate)
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::Changes;
    use chronik_logic_data::metadata::testing::{apply, apply_with_changes, founded};

    use super::*;

    /// `user=a client-id` is user `a` with the default client id.
    fn change(whose: &str, values: &[(&str, Option<f64>)]) -> Change {
        let parts = whose
            .split_whitespace()
            .map(|part| part.split_once('=').map_or((part, None), |(of, name)| (of, Some(name))));
        Change {
            entity: parts.map(|(of, name)| (of.to_owned(), name.map(str::to_owned))).collect(),
            values: values.iter().map(|(key, value)| (key.to_string(), *value)).collect(),
        }
    }

    #[test]
    fn invalid_changes_leave_the_entity_as_it_was() {
        let valid = ("consumer_byte_rate", Some(1.0));
        let entities = ["", "user=", "group=g", "ip=::1", "user ip"].map(|whose| change(whose, &[valid]));
        let values = [0.0, -1.0, 1.5, 1e19, f64::NAN, f64::INFINITY]
            .map(|value| change("user", &[valid, ("producer_byte_rate", Some(value))]));
        let keys = ["other", valid.0, "connection_creation_rate"]
            .map(|key| change("user", &[valid, (key, Some(1.0))]));
        for invalid in entities.into_iter().chain(values).chain(keys).chain([change("ip=host", &[])]) {
            let (records, results) =
                alter(&Quotas::default(), &[invalid.clone(), change("user=good", &[valid])], Intent::Apply);
            assert!(records.len() == 1 && results[&invalid.entity].is_err(), "{invalid:?}");
        }
        assert_eq!(alter(&Quotas::default(), &[change("user", &[valid])], Intent::ValidateOnly).0, []);
    }

    #[test]
    fn quotas_are_stored_exactly_and_are_part_of_snapshots() {
        let (before, key) = (founded(), "request_percentage");
        let (records, _) =
            alter(before.quotas(), &[change("user=u client-id", &[(key, Some(0.1 + 0.2))])], Intent::Apply);
        assert_eq!(MetadataRecord::decode(&records[0].encode().unwrap()).unwrap(), records[0]);
        let (image, changes) = apply_with_changes(&before, &records);
        assert!(changes.quotas_changed && Changes::between(&before, &image).quotas_changed);
        assert!(image.to_records().contains(&records[0]));
        let (records, _) =
            alter(image.quotas(), &[change("user=u client-id", &[(key, None)])], Intent::Apply);
        assert!(apply(&image, &records).quotas().is_empty());
    }
}
