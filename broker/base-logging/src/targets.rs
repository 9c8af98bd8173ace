//! Translates the names of loggers into the modules that they stand for.
//!
//! Log lines begin with the real name of their module, which changes when code moves. The loggers below `chronik_broker` are
//! what users write in filters, so their names stay.

/// Each logger, and the beginning of the names of its modules. Children come after their parents.
pub(super) const LOGGER_MODULES: [(&str, &str); 14] = [
    ("chronik_broker", "chronik"),
    ("chronik_broker::admin", "chronik_server_admin"),
    ("chronik_broker::api", "chronik_server_kafka::api"),
    ("chronik_broker::config", "chronik_node_config"),
    ("chronik_broker::coordinator", "chronik_cluster_coordinators::coordinator"),
    ("chronik_broker::group", "chronik_cluster_coordinators::group"),
    ("chronik_broker::net", "chronik_server_kafka::net"),
    ("chronik_broker::placement", "chronik_server_startup::placement"),
    ("chronik_broker::quorum", "chronik_cluster_quorum"),
    ("chronik_broker::run", "chronik_server_startup"),
    ("chronik_broker::storage", "chronik_store_disk"),
    ("chronik_broker::storage::wal", "chronik_store_disk::wal"),
    ("chronik_broker::txn", "chronik_cluster_coordinators::txn"),
    ("openraft", "openraft"),
];

/// The modules that a name in a filter selects. A name that is no logger, and not below one, is the name of a module itself.
pub(super) fn target_of(name: &str) -> String {
    let below = |(logger, module): &(&str, &str)| {
        let rest = name.strip_prefix(logger)?;
        // `chronik` is only the beginning of the names of all crates, and has no modules.
        (rest.is_empty() || rest.starts_with("::") && *module != "chronik").then(|| format!("{module}{rest}"))
    };
    LOGGER_MODULES.iter().rev().find_map(below).unwrap_or_else(|| name.to_string())
}
