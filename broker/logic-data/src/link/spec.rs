//! What a link copies, and from where.

use regex::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::internal_topics::INTERNAL_TOPICS;
use crate::pattern;
use crate::security::acl::{Acl, Permission};

const NAME_LENGTH_MAX: usize = 253;
/// The maximum size of all addresses and filters of a link together.
const TEXT_BYTES_MAX: usize = 64 << 10;
const THROTTLE_MIN: u64 = 1024;
/// The name prefixes of vendors' internal topics. Their brokers keep writing to them, which would hold up a promotion.
/// The topics of Schema Registry, Connect and ksqlDB hold users' data, and are not listed.
const VENDOR_TOPICS: [&str; 16] = [
    "__amazon_msk_canary",
    "__confluent.support.",
    "__redpanda.",
    "__remote_log_metadata",
    "_confluent-command",
    "_confluent-controlcenter",
    "_confluent-link-metadata",
    "_confluent-metadata-auth",
    "_confluent-metrics",
    "_confluent-monitoring",
    "_confluent-quotas",
    "_confluent-telemetry",
    "_confluent-tier-state",
    "_confluent_balancer_",
    "_redpanda.",
    "_redpanda_e2e_probe",
];

/// A link as a user defines it. Filters are regular expressions for whole names; an empty one selects nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkSpec {
    /// Brokers of the source, as `host:port`, separated by commas.
    pub source: String,
    /// The absolute path of the client properties for the source, which every broker must have.
    pub source_config: Option<String>,
    pub topics: String,
    pub exclude_topics: String,
    /// The groups whose offsets are copied.
    pub groups: String,
    pub exclude_groups: String,
    /// The settings of topics that are copied.
    pub settings: String,
    pub exclude_settings: String,
    /// The principals whose ACLs are copied, such as `User:app-.*`.
    pub acls: String,
    /// The users, client ids and addresses whose quotas are copied.
    pub quotas: String,
    /// The bytes per second that each broker may fetch.
    pub throttle: Option<u64>,
    /// For new topics, instead of this cluster's default.
    pub replication_factor: Option<i16>,
    /// Continues with a warning after records that the source has deleted before they were copied.
    pub skip_deleted: bool,
}

impl Default for LinkSpec {
    fn default() -> LinkSpec {
        LinkSpec {
            source: String::new(),
            source_config: None,
            topics: String::new(),
            exclude_topics: String::new(),
            groups: ".*".to_owned(),
            exclude_groups: String::new(),
            settings: ".*".to_owned(),
            exclude_settings: String::new(),
            acls: String::new(),
            quotas: String::new(),
            throttle: None,
            replication_factor: None,
            skip_deleted: false,
        }
    }
}

/// The compiled filters of a [`LinkSpec`].
#[derive(Clone, Debug)]
pub struct Filters {
    topics: [Regex; 2],
    /// The prefixes in [`VENDOR_TOPICS`] that the filter does not name.
    vendor_topics: Vec<&'static str>,
    groups: [Regex; 2],
    settings: [Regex; 2],
    has_acls: bool,
    acls: Regex,
    quotas: Regex,
}

/// Compiles a filter of topics.
///
/// # Errors
/// What is wrong with it, for users.
pub fn topic_filter(expression: &str) -> Result<Regex, String> {
    compile("topics", expression)
}

fn compile(what: &str, expression: &str) -> Result<Regex, String> {
    pattern::compile(expression).map_err(|why| {
        let cause = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
        let hint = if expression.starts_with('*') { " Write .* for any text." } else { "" };
        format!("The filter of {what}, {expression:.100}, is not a regular expression: {cause}.{hint}")
    })
}

/// # Errors
/// Why a link cannot have this name.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && name.len() <= NAME_LENGTH_MAX && name.starts_with(char::is_alphanumeric) {
        return Ok(());
    }
    Err(format!(
        "The name of a link begins with a letter or digit, and has up to {NAME_LENGTH_MAX} letters, digits, '.', '_' and '-'."
    ))
}

/// Whether a setting of topics depends on the brokers, disks or store of its cluster. Links leave those alone.
pub fn is_cluster_specific(name: &str) -> bool {
    ["chronik.", "remote.", "local.retention.", "unclean."].iter().any(|prefix| name.starts_with(prefix))
        || name.ends_with(".throttled.replicas")
        || name == "min.insync.replicas"
}

impl LinkSpec {
    /// Checks all fields, and compiles the filters.
    ///
    /// # Errors
    /// What is wrong, for users.
    pub fn check(&self) -> Result<Filters, String> {
        let has_port = |address: &str| {
            address
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
        };
        let why = if serde_json::to_string(self).map_or(0, |text| text.len()) > TEXT_BYTES_MAX {
            format!("A link may have at most {TEXT_BYTES_MAX} bytes of addresses and filters.")
        } else if self.source.contains(['/', '@']) || !self.addresses().all(has_port) {
            "The source must be HOST:PORT, or several of them with commas, without protocol or password."
                .to_owned()
        } else if self.source_config.as_ref().is_some_and(|path| !path.starts_with('/')) {
            "The file with the source's properties needs an absolute path.".to_owned()
        } else if self.topics.is_empty() {
            "The link selects no topics. Write .* for all.".to_owned()
        } else if self.throttle.is_some_and(|rate| rate < THROTTLE_MIN) {
            format!("The throttle must be at least {THROTTLE_MIN} bytes per second.")
        } else if self.replication_factor.is_some_and(|factor| factor < 1) {
            "The replication factor must be at least 1.".to_owned()
        } else {
            return self.filters();
        };
        Err(why)
    }

    fn filters(&self) -> Result<Filters, String> {
        let named = self.topics.replace('\\', "");
        Ok(Filters {
            vendor_topics: VENDOR_TOPICS.into_iter().filter(|prefix| !named.contains(prefix)).collect(),
            topics: [compile("topics", &self.topics)?, compile("excluded topics", &self.exclude_topics)?],
            groups: [compile("groups", &self.groups)?, compile("excluded groups", &self.exclude_groups)?],
            settings: [
                compile("settings", &self.settings)?,
                compile("excluded settings", &self.exclude_settings)?,
            ],
            has_acls: !self.acls.is_empty(),
            acls: compile("ACLs", &self.acls)?,
            quotas: compile("quotas", &self.quotas)?,
        })
    }

    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.source.split(',').map(str::trim)
    }

    /// Whether both specs have the same source addresses and client properties.
    pub fn connects_like(&self, other: &LinkSpec) -> bool {
        (&self.source, &self.source_config) == (&other.source, &other.source_config)
    }
}

fn selects([included, excluded]: &[Regex; 2], name: &str) -> bool {
    !name.is_empty() && included.is_match(name) && !excluded.is_match(name)
}

impl Filters {
    pub fn has_topic(&self, name: &str) -> bool {
        !INTERNAL_TOPICS.contains(&name) && selects(&self.topics, name) && !self.skips_vendor_topic(name)
    }

    /// Whether a topic is left out only because it is a vendor's own.
    pub fn skips_vendor_topic(&self, name: &str) -> bool {
        self.vendor_topics.iter().any(|prefix| name.starts_with(prefix)) && selects(&self.topics, name)
    }

    pub fn has_group(&self, id: &str) -> bool {
        selects(&self.groups, id)
    }

    /// Whether the filter selects a setting, even if that is [specific to a cluster](is_cluster_specific).
    pub fn has_setting(&self, name: &str) -> bool {
        selects(&self.settings, name)
    }

    /// Whether the source determines this setting.
    pub fn follows_setting(&self, name: &str) -> bool {
        self.has_setting(name) && !is_cluster_specific(name)
    }

    /// Whether the link copies this ACL. ACLs that deny `User:*` are always included: without them, the selected ACLs
    /// would allow more than on the source.
    pub fn has_acl(&self, acl: &Acl) -> bool {
        let denies_all = acl.permission == Permission::Deny && acl.principal == "User:*";
        self.has_acls && (denies_all || self.acls.is_match(&acl.principal))
    }

    pub fn has_quotas_of(&self, entity: &crate::security::quota::Entity) -> bool {
        entity.parts().any(|(_, name)| self.quotas.is_match(&name.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> LinkSpec {
        LinkSpec { source: "a:1, [::1]:2".into(), topics: ".*".into(), ..LinkSpec::default() }
    }

    #[test]
    fn filters_match_whole_names() {
        let filters =
            LinkSpec { topics: "a.*|__.*".into(), exclude_topics: "ab".into(), ..spec() }.check().unwrap();
        let names = ["a", "ab", "abc", "ba", "__consumer_offsets"];
        assert_eq!(names.map(|name| filters.has_topic(name)), [true, false, true, false, false]);
        assert!(filters.has_group("g"));
        assert!(filters.follows_setting("retention.ms") && !filters.follows_setting("min.insync.replicas"));
    }

    #[test]
    fn topics_of_vendors_are_copied_only_by_name() {
        let filters = LinkSpec { topics: r".*|_redpanda\.audit_log".into(), ..spec() }.check().unwrap();
        let names = [
            "__amazon_msk_canary",
            "_confluent-metrics",
            "_redpanda.audit_log",
            "_schemas",
            "_confluent-ksql-x",
        ];
        assert_eq!(names.map(|name| filters.has_topic(name)), [false, false, true, true, true]);
    }

    #[test]
    fn mistakes_are_named() {
        for (spec, expected) in [
            (LinkSpec { topics: "*".into(), ..spec() }, "Write .* for any text"),
            (LinkSpec { groups: "(".into(), ..spec() }, "filter of groups"),
            (LinkSpec { topics: String::new(), ..spec() }, "selects no topics"),
            (LinkSpec { source: "host".into(), ..spec() }, "HOST:PORT"),
            (LinkSpec { source: "SSL://host:1".into(), ..spec() }, "without protocol"),
            (LinkSpec { source_config: Some("file".into()), ..spec() }, "absolute path"),
            (LinkSpec { throttle: Some(0), ..spec() }, "throttle"),
        ] {
            let why = spec.check().unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
        assert!(["", "..", "a/b", "ü"].iter().all(|name| check_name(name).is_err()));
    }
}
