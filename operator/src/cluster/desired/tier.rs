//! What is derived from `spec.tier`: settings, the Secrets to mount, and a condition.

pub mod guard;
pub mod restore;
#[cfg(test)]
pub mod testing;

use chronik_logic_data::metadata::config::tier::{ALL_TOPICS, RESTORE_FROM, URL};

use crate::cluster::observed::facts::Facts;
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::TierIdentity;

pub const CONDITION: &str = "TierHealthy";
const ENDPOINT: &str = "chronik.tier.endpoint";
const AZURE_ACCOUNT: &str = "chronik.tier.azure.account";
const RESTORE_AT: &str = "chronik.restore.at";
const RESTORE_CHOICE: &str = "chronik.restore.choice";
const KEYS_DIR: &str = "/etc/chronik/tier";
const CA_DIR: &str = "/etc/chronik/tier-ca";

/// A Secret in the brokers' pods.
pub struct Mount<'a> {
    pub volume: &'static str,
    pub dir: &'static str,
    pub secret: &'a str,
}

pub fn mounts(spec: &ChronikClusterSpec) -> impl Iterator<Item = Mount<'_>> {
    let secrets = spec.tier.iter().flat_map(|tier| {
        [("chronik-tier", KEYS_DIR, &tier.secret_name), ("chronik-tier-ca", CA_DIR, &tier.ca_secret_name)]
    });
    secrets.filter_map(|(volume, dir, secret)| Some(Mount { volume, dir, secret: secret.as_deref()? }))
}

/// The settings for the tier and for a restore that need a restart.
pub fn static_settings(spec: &ChronikClusterSpec) -> Vec<(&'static str, String)> {
    let Some(tier) = &spec.tier else { return Vec::new() };
    let credentials = match tier.identity {
        Some(TierIdentity::ServiceAccount) => "workload-identity",
        Some(TierIdentity::Node) => "instance",
        None => KEYS_DIR,
    };
    let settings = [
        (URL, Some(tier.url.clone())),
        ("chronik.tier.credentials", Some(credentials.to_string())),
        (ENDPOINT, tier.endpoint.clone()),
        ("chronik.tier.region", tier.region.clone()),
        ("chronik.tier.path.style", tier.path_style.map(|is| is.to_string())),
        (AZURE_ACCOUNT, tier.azure_account.clone()),
        ("chronik.tier.ca.file", tier.ca_secret_name.as_ref().map(|_| format!("{CA_DIR}/ca.crt"))),
        (RESTORE_FROM, spec.restore_from.clone()),
        (RESTORE_AT, spec.restore_at.clone()),
        (RESTORE_CHOICE, spec.restore_choice.map(|choice| choice.setting().to_string())),
    ];
    settings.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Whether all topics are to use a store that some broker does not have yet.
pub fn awaits_store(spec: &ChronikClusterSpec, facts: &Facts) -> bool {
    let mut identities = facts.answers.values().filter_map(|answers| answers.identity.as_ref());
    spec.tier.as_ref().is_some_and(|tier| tier.all_topics || spec.config.contains_key(ALL_TOPICS))
        && identities.any(|identity| identity.tier.as_ref().is_none_or(|tier| tier.url.is_none()))
}

/// Whether the spec has a tier, or some broker still runs with one.
pub fn is_configured(spec: &ChronikClusterSpec, facts: &Facts) -> bool {
    let mut reports = facts.answers.values().filter_map(|answers| answers.identity.as_ref()?.tier.as_ref());
    spec.tier.is_some() || reports.any(|tier| tier.url.is_some())
}

/// Whether the tier works, with a reason and a message. `None` if no broker reports on it.
pub fn health(facts: &Facts) -> Option<(bool, (&'static str, String))> {
    let reports = || {
        facts.answers.iter().filter_map(|(id, answers)| Some((id, answers.identity.as_ref()?.tier.as_ref()?)))
    };
    reports().next()?;

    let failing =
        reports().find_map(|(id, tier)| Some(("Failing", format!("broker {id} {}", tier.error.as_ref()?))));
    let behind = reports().find(|(_, tier)| tier.is_behind).map(|(id, _)| {
        (
            "UploadsBehind",
            format!(
                "broker {id} reports that records have waited far longer than the upload interval to be \
                 uploaded to the tier"
            ),
        )
    });
    Some(match failing.or(behind) {
        Some(why) => (false, why),
        None => (true, ("Working", "no broker reports an error, and uploads keep up".to_string())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::admin::{Identity, TierReport};
    use crate::cluster::observed::facts::Answers;

    #[test]
    fn the_condition_names_the_first_broker_with_the_worst_problem() {
        let health_of = |reports: &[Option<(Option<&str>, bool)>]| {
            let answers = reports.iter().map(|report| {
                let tier = report.map(|(error, is_behind)| TierReport {
                    error: error.map(String::from),
                    is_behind,
                    ..TierReport::default()
                });
                Answers { identity: Some(Identity { tier, ..Identity::default() }), ..Answers::default() }
            });
            health(&Facts { answers: (0..).zip(answers).collect(), ..Facts::default() })
        };
        assert_eq!(health_of(&[None, None]), None);
        assert!(matches!(health_of(&[None, Some((None, false))]), Some((true, ("Working", _)))));
        assert!(matches!(
            health_of(&[Some((None, false)), Some((None, true))]),
            Some((false, ("UploadsBehind", _)))
        ));
        assert_eq!(
            health_of(&[Some((None, true)), Some((Some("cannot use the store"), false))]),
            Some((false, ("Failing", "broker 1 cannot use the store".to_string())))
        );
    }
}
