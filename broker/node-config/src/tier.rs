//! The keys of the tier, and the rules between them.

use std::path::PathBuf;

use chronik_logic_data::metadata::config::tier::{ALL_TOPICS, RESTORE_FROM, RESTORE_NAME, URL};
use chronik_store_tier::{Credentials, Location, Settings};

use super::Choice;
use super::keys::{Field, GIB, Key, MIB, NAME_RULE, int, key, optional, optional_name, text};
use super::values::Values;
use super::{Config, ConfigError, Source};
use crate::time;

const RESTORE_AT: &str = "chronik.restore.at";
const RESTORE_CHOICE: &str = "chronik.restore.choice";
const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";
/// The keys with URLs. An invalid value may contain a password, so errors hide it.
const URLS: [&str; 2] = [URL, "chronik.tier.endpoint"];

fn parsed<T>(value: &str, parse: fn(&str) -> Option<T>, rule: &str) -> Result<Option<T>, String> {
    optional(value).map(|value| parse(&value).ok_or_else(|| rule.to_string())).transpose()
}

pub(super) static KEYS: &[Key] = &[
    key(
        URL,
        "",
        text(Location::RULE, |c, v| {
            parsed(v, Location::parse, Location::RULE).map(|location| c.tier.location = location)
        }),
        "The object store of the tier. It must be the same on all brokers, and a directory must be shared \
         by them.",
    ),
    key(
        "chronik.tier.credentials",
        "",
        text(Credentials::RULE, |c, v| {
            parsed(v, Credentials::parse, Credentials::RULE)
                .map(|credentials| c.tier.credentials = credentials)
        }),
        "Where the credentials for the store come from. A directory has a file for each variable, such as \
         AWS_ACCESS_KEY_ID; a change takes effect within seconds.",
    ),
    key(
        URLS[1],
        "",
        text(Settings::ENDPOINT_RULE, |c, v| {
            parsed(v, Settings::parse_endpoint, Settings::ENDPOINT_RULE)
                .map(|endpoint| c.tier.endpoint = endpoint)
        }),
        "The address of the object store, if it is not the cloud provider's default endpoint.",
    ),
    key(
        "chronik.tier.region",
        "",
        text(NAME_RULE, |c, v| optional_name(v).map(|region| c.tier.region = region)),
        "The region of an S3 bucket. If not set, AWS_REGION of the environment is used, or else us-east-1.",
    ),
    key(
        "chronik.tier.path.style",
        "auto",
        Field::OneOf { names: &["auto", "true", "false"], set: |c, v| c.tier.path_style = v.parse().ok() },
        "Whether requests to S3 have the bucket in their path instead of their host name. auto: if \
         chronik.tier.endpoint is set, or the bucket's name has dots.",
    ),
    key(
        "chronik.tier.azure.account",
        "",
        text(NAME_RULE, |c, v| optional_name(v).map(|account| c.tier.azure_account = account)),
        "The storage account of an Azure container.",
    ),
    key(
        "chronik.tier.ca.file",
        "",
        text("a file", |c, v| {
            c.tier.ca_file = optional(v).map(PathBuf::from);
            Ok(())
        }),
        "The certificates of the authorities that are trusted for the store, instead of the system's.",
    ),
    key(
        "chronik.tier.memory.bytes",
        "536870912",
        // With less, the footers that one read needs can evict each other.
        int(8 * MIB, 1024 * GIB, |c, n| c.tier.memory_bytes = n as usize),
        "The memory for the tier, in bytes: half for uploads, and half for downloads. An object has at \
         most an eighth of it, or 64 MiB.",
    ),
    key(
        SYSTEM_ENABLE,
        "false",
        Field::OneOf { names: &["true", "false"], set: |_, _| {} },
        "Kafka's switch for tiered storage. It follows chronik.tier.url, and must agree with it if it is \
         set.",
    ),
    key(
        RESTORE_FROM,
        "",
        text(NAME_RULE, |c, v| optional_name(v).map(|cluster| c.restore.from = cluster)),
        "The id of a cluster in the tier. A new cluster gets its topics, records, settings, users, ACLs \
         and committed offsets. It has no effect on a cluster that exists.",
    ),
    key(
        RESTORE_AT,
        "",
        text("a time such as 2026-11-23T15:04:05Z", |c, v| {
            let at_ms = optional(v).map(|v| time::parse(&v)).transpose();
            at_ms.map(|at_ms| c.restore.at_ms = at_ms).map_err(|why| format!("a time ({why})"))
        }),
        "Restores the newest backup at or before this time, which must be within the grace period. The \
         new cluster copies the objects that it needs.",
    ),
    key(
        RESTORE_NAME,
        "",
        text("any text", |c, v| {
            c.restore.name = optional(v);
            Ok(())
        }),
        "The name of the installation, which its backups record. If chronik.restore.from was already \
         restored under it, chronik.restore.choice is needed. The operator sets it.",
    ),
    key(
        RESTORE_CHOICE,
        "ask",
        Field::OneOf {
            names: &["ask", "newest", "exact"],
            set: |c, v| {
                c.restore.choice =
                    (v != "ask").then_some(if v == "newest" { Choice::Newest } else { Choice::Exact })
            },
        },
        "If chronik.restore.from was already restored under the same name: refuse to start, restore its \
         newest successor, or restore exactly that cluster. Without chronik.restore.from, newest restores \
         the newest backup of that name, if there is one.",
    ),
];

/// Takes what may be a secret out of the errors about keys of the tier. Returns whether there are any such errors.
fn hide_secrets(errors: &mut [ConfigError]) -> bool {
    let mut has_wrong_value = false;
    for error in errors {
        if let ConfigError::BadValue { key, value, .. } = error
            && key.starts_with("chronik.tier.")
        {
            has_wrong_value = true;
            if URLS.contains(&key.as_str()) && value.contains(['@', '?']) || key.ends_with(".credentials") {
                *value = "…".to_string();
            }
        }
    }
    has_wrong_value
}

/// Checks the keys against each other, and hides secrets in the `errors` so far. With a store, it also turns
/// `SYSTEM_ENABLE` on, unless that is set.
pub(super) fn check(config: &Config, values: &mut Values, errors: &mut Vec<ConfigError>) {
    let has_wrong_value = hide_secrets(errors);

    let has_store = config.tier.location.is_some();
    if has_store {
        values.set.entry(SYSTEM_ENABLE.to_string()).or_insert(("true".to_string(), Source::Raised(URL)));
    }

    // A key with a wrong value counts as not set, which would break rules that the user has kept.
    if has_wrong_value {
        return;
    }

    let is_true = |key: &str| values.get(key).0.trim().eq_ignore_ascii_case("true");
    let is_newest = config.restore.choice == Some(Choice::Newest);
    let has_source = config.restore.from.is_some() || is_newest;
    let needs_url = "needs chronik.tier.url";
    // Each rule has: whether it is broken, the key to blame, and the message.
    let rules = [
        (
            !has_store && is_true(SYSTEM_ENABLE),
            SYSTEM_ENABLE,
            "needs chronik.tier.url, which replaces Kafka's plugins",
        ),
        (has_store && !is_true(SYSTEM_ENABLE), SYSTEM_ENABLE, "contradicts chronik.tier.url; remove the key"),
        (!has_store && is_true(ALL_TOPICS), ALL_TOPICS, needs_url),
        (!has_store && config.restore.from.is_some(), RESTORE_FROM, needs_url),
        (!has_store && is_newest, RESTORE_CHOICE, needs_url),
        (!has_source && config.restore.at_ms.is_some(), RESTORE_AT, "needs chronik.restore.from"),
        (!has_source && config.restore.choice.is_some(), RESTORE_CHOICE, "needs chronik.restore.from"),
        (
            config.restore.from.is_some() && config.restore.from == config.cluster_id,
            RESTORE_FROM,
            "must differ from chronik.cluster.id: a restored cluster writes under an id of its own",
        ),
    ];

    let broken = rules.into_iter().filter(|(is_wrong, ..)| *is_wrong).map(|(_, key, why)| (key, why));
    for (key, why) in broken.chain(config.tier.contradiction()) {
        let (value, origin) = values.get(key);
        errors.push(ConfigError::BadValue { key: key.to_string(), value, origin, allowed: why.to_string() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_the_newest_backup_is_valid_without_the_name_from_the_environment() {
        let running = Config::of(&[("chronik.data.dir", "/data")]).unwrap();
        let errors = |more: &str| running.check(&format!("{URL}: file:///store\n{more}"), "id");
        assert_eq!(
            errors("chronik.restore.choice: newest\nchronik.restore.at: 2026-11-23T15:04:05Z"),
            [""; 0]
        );
        assert!(errors("chronik.restore.choice: exact").concat().contains("needs chronik.restore.from"));
    }
}
