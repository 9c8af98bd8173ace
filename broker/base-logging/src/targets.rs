//! Translates the short names in log filters into the [names in log lines](crate::names) that they stand for.
//!
//! Users name modules below `chronik_broker` or `chronik_server`, whichever name their lines begin with.

/// The names that lines begin with, except `chronik_storage`, and their modules that filters name.
const CRATES: [(&str, &str); 9] = [
    ("chronik_background", "balance link placement tier"),
    ("chronik_common", "audit control health logging metrics"),
    ("chronik_config", "sasl"),
    ("chronik_coordination", "coordinator group share txn"),
    ("chronik_peer", ""),
    ("chronik_quorum", "controller"),
    ("chronik_replication", ""),
    ("chronik_runtime", "admin run"),
    ("chronik_server", "api broker monitoring net"),
];

/// The folders of the modules that filters name directly below `chronik_broker::storage`.
const STORAGE_FOLDERS: [(&str, &str); 6] = [
    ("::directory", "durable identity starts"),
    ("::partition", "disk read replica tier"),
    ("::partition::disk", "admission free_space profiles trash"),
    ("::threads", "priority"),
    ("::upkeep", "checkpoints cleaner repair scrub segment_writer"),
    ("::upkeep::segment_writer", "writing"),
];

/// The folders of the handlers, which filters name directly below `chronik_broker::api`.
const API_FOLDERS: [&str; 6] = ["", "::admin", "::data", "::groups", "::security", "::transactions"];

/// The modules that a name in a filter stands for, beside the module with that very name.
pub(super) fn targets_of(name: &str) -> Vec<String> {
    let crates = CRATES.iter().map(|(name, _)| name.to_string());
    let Some((program, path)) = name.split_once("::") else {
        return match name {
            "chronik_broker" => crates.chain(["chronik_storage".to_string()]).collect(),
            "chronik_server" => crates.collect(),
            _ => Vec::new(),
        };
    };

    let (module, rest) = split_first(path);
    match (program, module) {
        ("chronik_broker", "storage") => vec![in_storage(rest)],
        ("chronik_broker", "clock") => vec![format!("chronik_storage::{path}")],
        ("chronik_broker", "api") if !rest.is_empty() => {
            API_FOLDERS.map(|folder| format!("chronik_server::api{folder}{rest}")).into()
        }
        ("chronik_broker" | "chronik_server", _) => match owner_of(&CRATES, module) {
            Some(owner) => vec![format!("{owner}::{path}")],
            // Lines begin with the name of this module.
            None => {
                crates.filter(|name| *name == format!("chronik_{module}")).map(|name| name + rest).collect()
            }
        },
        _ => Vec::new(),
    }
}

/// `path` is empty, or begins with `::`.
fn in_storage(path: &str) -> String {
    let (module, _) = split_first(path.trim_start_matches("::"));
    let folder = owner_of(&STORAGE_FOLDERS, module).unwrap_or_default();
    format!("chronik_storage{folder}{path}")
}

/// Splits `a::b::c` into `a` and `::b::c`.
fn split_first(path: &str) -> (&str, &str) {
    path.split_at(path.find("::").unwrap_or(path.len()))
}

fn owner_of(table: &[(&'static str, &str)], module: &str) -> Option<&'static str> {
    let row = table.iter().find(|(_, modules)| modules.split_whitespace().any(|listed| listed == module));
    row.map(|(owner, _)| *owner)
}
