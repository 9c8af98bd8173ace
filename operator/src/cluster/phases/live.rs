//! Applies live settings and WAL profiles to the running brokers, as Kafka's cluster-wide broker defaults. The spec
//! owns all of these defaults: what it does not name is removed, except for the settings that decide retention. Without such a
//! setting, the brokers might delete records at once.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{ConfigEntry, ConfigSource};
use chronik_logic_data::metadata::config::MIN_IN_SYNC;
use chronik_logic_data::metadata::config::tier::decides_retention;

use crate::broker::kafka::KafkaError;
use crate::broker::settings::same_value;
use crate::cluster::desired::settings::{self, Live, PROFILE_SETTING, built_in, profile_field};
use crate::cluster::execute::{Executor, WriteError};
use crate::cluster::interface::{Brokers, Change, Kubernetes};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::status::live::{Outcome, RETENTION_KEPT, describe_kept};
use crate::cluster::write::Write;

/// The changes of one request to the brokers, which applies all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Whether the step only removes settings.
    pub removes: bool,
    pub changes: Vec<(String, Option<String>)>,
}

/// The cluster-wide defaults that are set at the brokers, by name.
type Current<'a> = BTreeMap<&'a str, &'a str>;

impl Step {
    fn set(name: &str, value: &str) -> Step {
        Step { removes: false, changes: vec![(name.to_string(), Some(value.to_string()))] }
    }

    fn remove(name: &str) -> Step {
        Step { removes: true, changes: vec![(name.to_string(), None)] }
    }
}

/// The steps from the current to the wanted settings. Profiles are created before a setting refers to them, and removed
/// only after nothing refers to them.
pub fn steps(wanted: &Live, found: &[ConfigEntry], has_safe_defaults: bool) -> Vec<Step> {
    let current = current(found);
    let mut steps = profile_changes(wanted, &current);
    steps.extend(setting_changes(wanted, &current));
    steps.extend(setting_removals(wanted, &current, has_safe_defaults));
    steps.extend(profile_removals(wanted, &current));
    steps.retain(|step| !step.changes.is_empty());
    steps
}

fn current(found: &[ConfigEntry]) -> Current<'_> {
    let defaults = found.iter().filter(|entry| entry.source == ConfigSource::ClusterDefault);
    defaults.map(|entry| (entry.name.as_str(), entry.value.as_deref().unwrap_or_default())).collect()
}

/// The retention settings that the brokers have and the spec lacks, as `NAME=VALUE`.
fn kept_retention(wanted: &Live, found: &[ConfigEntry]) -> Vec<String> {
    let is_kept = |name: &str| {
        decides_retention(name) && profile_field(name).is_none() && !wanted.settings.contains_key(name)
    };
    let kept = current(found).into_iter().filter(|(name, _)| is_kept(name));
    kept.map(|(name, value)| format!("{name}={value}")).collect()
}

fn differs(current: &Current<'_>, name: &str, value: &str) -> bool {
    current.get(name).is_none_or(|found| !same_value(name, found, value))
}

/// One step for each profile of the spec, so that its fields change together.
fn profile_changes(wanted: &Live, current: &Current<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for (name, fields) in &wanted.profiles {
        let mut changes = Vec::new();
        for (field, value) in fields {
            let setting = format!("{PROFILE_SETTING}.{name}.{field}");
            if differs(current, &setting, value) {
                changes.push((setting, Some(value.clone())));
            }
        }

        // Fields of this profile that are set, but no longer in the spec.
        for key in current.keys() {
            if profile_field(key)
                .is_some_and(|(profile, field)| profile == name && !fields.contains_key(&field))
            {
                changes.push((key.to_string(), None));
            }
        }
        steps.push(Step { removes: false, changes });
    }
    steps
}

/// One step for each setting, so that a rejected one holds up no other. The default profile comes first.
fn setting_changes(wanted: &Live, current: &Current<'_>) -> Vec<Step> {
    let mut settings: Vec<_> =
        wanted.settings.iter().filter(|(name, value)| differs(current, name, value)).collect();
    settings.sort_by_key(|(name, _)| name.as_str() != PROFILE_SETTING);
    settings.into_iter().map(|(name, value)| Step::set(name, value)).collect()
}

fn setting_removals(wanted: &Live, current: &Current<'_>, has_safe_defaults: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for name in current.keys().filter(|key| profile_field(key).is_none() && !wanted.keeps(key)) {
        if *name != MIN_IN_SYNC || has_safe_defaults {
            steps.push(Step::remove(name));
        } else if differs(current, name, "1") {
            // An older cluster always has `min.insync.replicas` set, as in Kafka, so it is reset to its default instead
            // of removed.
            steps.push(Step::set(name, "1"));
        }
    }
    steps
}

fn profile_removals(wanted: &Live, current: &Current<'_>) -> Vec<Step> {
    let profiles: BTreeSet<&str> = current.keys().filter_map(|key| Some(profile_field(key)?.0)).collect();
    let mut steps = Vec::new();
    for name in profiles.into_iter().filter(|name| !wanted.profiles.contains_key(*name)) {
        if built_in(name).is_some() {
            // Removing the changed fields restores the built-in definition.
            let fields =
                current.keys().filter(|key| profile_field(key).is_some_and(|(profile, _)| profile == name));
            steps.push(Step { removes: true, changes: fields.map(|key| (key.to_string(), None)).collect() });
        } else {
            steps.push(Step::remove(&format!("{PROFILE_SETTING}.{name}")));
        }
    }
    steps
}

/// Applies the wanted settings. If the brokers reject some of them, the others are still applied.
pub async fn apply<K: Kubernetes, B: Brokers>(
    brokers: &B,
    executor: &Executor<'_, K, B>,
    snapshot: &Snapshot,
) -> Outcome {
    let Some(servers) = snapshot.servers() else { return Outcome::NotAttempted };
    let found = match brokers.defaults(&servers).await {
        Ok(found) => found,
        Err(e) => return Outcome::Unreachable(e.to_string()),
    };
    let wanted = settings::live(&snapshot.cluster.spec, &snapshot.facts);

    let (mut settings, mut removals, mut altered) = (Vec::new(), Vec::new(), Vec::new());
    for step in steps(&wanted, &found, snapshot.facts.view().is_some_and(|view| view.safe_defaults)) {
        match executor
            .perform(&Write::Change(servers.clone(), Change::AlterDefaults(step.changes.clone())))
            .await
        {
            Ok(_) => altered.extend(step.changes.iter().map(describe)),
            Err(WriteError::Kafka(KafkaError::Refused(why))) if step.removes => {
                removals.push(why.to_string())
            }
            Err(WriteError::Kafka(KafkaError::Refused(why))) => settings.push(why.to_string()),
            Err(e) => return Outcome::Unreachable(e.to_string()),
        }
    }

    if settings.is_empty() && removals.is_empty() {
        Outcome::Applied { altered, kept: kept_retention(&wanted, &found) }
    } else {
        Outcome::Refused { settings, removals, altered }
    }
}

/// Reports which settings were changed, and which were kept unless the status already says so.
pub fn events(snapshot: &Snapshot, outcome: &Outcome) -> Vec<Write> {
    let mut events = Vec::new();
    if !outcome.altered().is_empty() {
        events.push(Write::event(
            "ConfigAltered",
            format!("changed without a restart: {}", outcome.altered().join(", ")),
        ));
    }
    if let Outcome::Applied { kept, .. } = outcome
        && !kept.is_empty()
    {
        let note = describe_kept(kept);
        let mut conditions = snapshot.cluster.status.iter().flat_map(|status| &status.conditions);
        if conditions.all(|condition| condition.message != note) {
            events.push(Write::warning(RETENTION_KEPT, note));
        }
    }
    events
}

fn describe((name, value): &(String, Option<String>)) -> String {
    match value {
        Some(value) => format!("{name}={value}"),
        None => format!("{name} removed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::Facts;
    use crate::crd::cluster::{Policy, WalProfile};

    fn set(pairs: &[(&str, &str)]) -> Vec<ConfigEntry> {
        let entry = |(name, value): &(&str, &str)| ConfigEntry {
            name: name.to_string(),
            value: Some(value.to_string()),
            source: ConfigSource::ClusterDefault,
            read_only: false,
        };
        pairs.iter().map(entry).collect()
    }

    fn wanted(profiles: &[(&str, WalProfile)], config: &[(&str, &str)], default: Option<&str>) -> Live {
        let mut spec = small().spec;
        spec.wal_profiles = profiles.iter().map(|(n, p)| (n.to_string(), p.clone())).collect();
        spec.config = config.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
        spec.default_wal_profile = default.map(str::to_string);
        settings::live(&spec, &Facts::default())
    }

    /// The settings that the brokers have after these steps.
    fn after(found: &[ConfigEntry], steps: &[Step]) -> Vec<ConfigEntry> {
        let mut set: BTreeMap<String, String> =
            found.iter().map(|e| (e.name.clone(), e.value.clone().unwrap())).collect();
        for (name, value) in steps.iter().flat_map(|step| &step.changes) {
            match value {
                Some(value) => drop(set.insert(name.clone(), value.clone())),
                None if name == PROFILE_SETTING => drop(set.remove(name)),
                None => set.retain(|key, _| key != name && !key.starts_with(&format!("{name}."))),
            }
        }
        let pairs: Vec<(&str, &str)> = set.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
        super::tests::set(&pairs)
    }

    fn steps(wanted: &Live, found: &[ConfigEntry]) -> Vec<Step> {
        super::steps(wanted, found, false)
    }

    fn bulk() -> WalProfile {
        WalProfile { policy: Some(Policy::Hybrid), max_delay_us: Some(5000), ..WalProfile::default() }
    }

    #[test]
    fn min_in_sync_replicas_is_removed_only_where_it_has_a_safe_default() {
        let changes = |value: &str| {
            let entry = ConfigEntry {
                name: MIN_IN_SYNC.into(),
                value: Some(value.into()),
                source: ConfigSource::ClusterDefault,
                read_only: false,
            };
            Vec::from_iter(steps(&Live::default(), &[entry]).iter().map(|step| describe(&step.changes[0])))
        };
        assert_eq!(changes("2"), ["min.insync.replicas=1"]);
        assert!(changes("1").is_empty());
        let removal = super::steps(&Live::default(), &set(&[(MIN_IN_SYNC, "1")]), true);
        assert_eq!(describe(&removal[0].changes[0]), "min.insync.replicas removed");
    }

    #[test]
    fn retention_is_only_changed_by_a_value_in_the_spec() {
        let found = set(&[
            ("log.retention.ms", "-1"),
            ("log.retention.bytes", "9"),
            ("log.cleanup.policy", "compact"),
            ("message.max.bytes", "9"),
        ]);
        let wanted = wanted(&[], &[("log.retention.bytes", "7")], None);
        assert_eq!(kept_retention(&wanted, &found), ["log.cleanup.policy=compact", "log.retention.ms=-1"]);
        let changes = Vec::from_iter(steps(&wanted, &found).iter().map(|it| describe(&it.changes[0])));
        assert_eq!(changes, ["log.retention.bytes=7", "message.max.bytes removed"]);
    }

    #[test]
    fn profiles_are_created_before_and_removed_after_the_default_that_refers_to_them() {
        let found = set(&[
            ("chronik.wal.profile", "old"),
            ("chronik.wal.profile.old.policy", "fixed"),
            ("chronik.wal.profile.old.max.delay.us", "1"),
            ("chronik.wal.profile.low.max.delay.us", "9"),
            ("log.segment.bytes", "2000000"),
            ("message.max.bytes", "1000000"),
        ]);
        let wanted = wanted(&[("bulk", bulk())], &[("message.max.bytes", "01000000")], Some("bulk"));
        let steps = steps(&wanted, &found);
        let first: Vec<(&str, bool)> = steps.iter().map(|s| (s.changes[0].0.as_str(), s.removes)).collect();
        assert_eq!(
            first,
            [
                ("chronik.wal.profile.bulk.ack", false),
                ("chronik.wal.profile", false),
                ("log.segment.bytes", true),
                ("chronik.wal.profile.low.max.delay.us", true),
                ("chronik.wal.profile.old", true),
            ]
        );
        assert_eq!(steps[0].changes.len(), 7, "all fields of a new profile are written");
        assert_eq!(self::steps(&wanted, &after(&found, &steps)), []);
    }

    #[test]
    fn fields_of_a_built_in_profile_are_changed_and_reset_one_by_one() {
        let low =
            WalProfile { max_delay_us: Some(2000), max_group_records: Some(7), ..WalProfile::default() };
        let wanted_low = wanted(&[("low", low)], &[], None);
        // 2,000 us is the built-in value, which the brokers do not distinguish from an unset field.
        let one = steps(&wanted_low, &[]);
        let field = "chronik.wal.profile.low.max.group.records".to_string();
        assert_eq!(one, [Step { removes: false, changes: vec![(field.clone(), Some("7".into()))] }]);
        let found = after(&[], &one);
        assert_eq!(steps(&wanted_low, &found), []);
        let unset = wanted(&[("low", WalProfile::default())], &[], None);
        assert_eq!(steps(&unset, &found), [Step { removes: false, changes: vec![(field, None)] }]);
    }

    #[test]
    fn values_in_another_spelling_are_not_altered_again() {
        let config = [
            ("log.cleanup.policy", "compact, delete"),
            ("unclean.leader.election.enable", "False"),
            ("chronik.tier.adopted.clusters", "a, b,"),
        ];
        let found = set(&[(config[0].0, "compact,delete"), (config[1].0, "false"), (config[2].0, "a,b")]);
        assert_eq!(steps(&wanted(&[], &config, None), &found), []);
    }

    #[test]
    fn only_the_cluster_wide_default_is_owned() {
        let mut found = set(&[("log.segment.bytes", "2000000")]);
        found[0].source = ConfigSource::Static;
        assert_eq!(steps(&Live::default(), &found), []);
    }

    proptest::proptest! {
        /// Whatever was set, one pass leads to the wanted settings, and a second one finds nothing to do.
        #[test]
        fn one_pass_is_enough(
            found in proptest::collection::btree_map(
                proptest::sample::select(vec!["log.segment.bytes", "message.max.bytes", "chronik.wal.profile",
                    "chronik.wal.profile.x.policy", "chronik.wal.profile.low.policy", "chronik.wal.profile.y.ack"]),
                proptest::sample::select(vec!["1", "02", "fixed", "x"]), 0..6),
            config in proptest::collection::btree_map(
                proptest::sample::select(vec!["log.segment.bytes", "message.max.bytes"]),
                proptest::sample::select(vec!["1", "2", " 3"]), 0..3),
            own in proptest::bool::ANY,
            low in proptest::option::of(1i64..5),
        ) {
            let found: Vec<(&str, &str)> = found.into_iter().collect();
            let config: Vec<(&str, &str)> = config.into_iter().collect();
            let mut profiles = Vec::new();
            if own { profiles.push(("x", bulk())); }
            if low.is_some() { profiles.push(("low", WalProfile { max_delay_us: low, ..WalProfile::default() })); }
            let wanted = wanted(&profiles, &config, own.then_some("x"));
            let found = set(&found);
            let once = steps(&wanted, &found);
            proptest::prop_assert_eq!(steps(&wanted, &after(&found, &once)), vec![]);
        }
    }
}
