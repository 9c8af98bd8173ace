//! What a broker logs about its setup when it starts.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use chronik_cluster_monitoring::version;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::health::FeatureLevels;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::overruled_settings;
use chronik_logic_data::metadata::config::settings;
use chronik_node_config::Config;
use chronik_server_kafka::build_info;
use chronik_store_disk::directory::filesystem::needs_space_to_overwrite;

use super::open::Open;
use super::wal_setup::WalSetup;

pub(super) fn log_config_warnings(config: &Config) {
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if !config.without_effect.is_empty() {
        let keys: Vec<&str> = config.without_effect.keys().map(String::as_str).collect();
        tracing::info!("settings of Kafka that have no effect here: {}", keys.join(", "));
    }
}

/// Logs that the broker is ready, with the addresses, directories and WAL settings in use.
pub(super) fn log_ready(open: &Open, addresses: &[String], admin: Option<SocketAddr>, started: Instant) {
    let config = &open.broker.config;
    let image = open.broker.metadata.image();
    tracing::info!(
        "Chronik {} is ready after {} ms: broker {} of cluster {}",
        version::with_commit(),
        started.elapsed().as_millis(),
        config.broker_id,
        image.cluster_id(),
    );
    if build_info::IS_UNOPTIMISED {
        tracing::warn!("{}", build_info::unoptimised_warning("this broker"));
    }

    log_addresses(config, &image, addresses, admin);
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    tracing::info!("{workers} worker thread{}", if workers == 1 { "" } else { "s" });
    log_storage(config, &image, &open.wal_setup);
    log_advice(config, &image);

    if open.recovered_bytes > 0 {
        tracing::info!("recovered {} KiB from the write-ahead log", open.recovered_bytes.div_ceil(1024));
    }
}

fn log_addresses(config: &Config, image: &MetadataImage, addresses: &[String], admin: Option<SocketAddr>) {
    tracing::info!("listening for Kafka clients on {}", addresses.join(", "));
    if config.authentication.has_stored_users() && image.users().iter().next().is_none() {
        tracing::info!(
            "SCRAM has no users yet. For the first one, run `chronik users set NAME --data-dir {}` and restart",
            absolute(&config.data_dir)
        );
    }

    let scheme = if config.tls.admin.is_some() { "https" } else { "http" };
    match admin {
        Some(address) => tracing::info!(
            "health and metrics on {scheme}://{address}/metrics, status page on {scheme}://{address}/"
        ),
        None => tracing::info!("no admin server (chronik.admin.listen=none)"),
    }
}

fn log_storage(config: &Config, image: &MetadataImage, wal: &WalSetup) {
    tracing::info!(
        "segments and metadata in {}, write-ahead log in {}",
        absolute(&config.data_dir),
        absolute(&config.wal_dir)
    );
    if let Some(location) = &config.tier.location {
        tracing::info!("tier in {location}");
    }

    tracing::info!("WAL engine {}: {}", wal.engine, wal.engine_reason);
    if let Some(name) = needs_space_to_overwrite(&config.wal_dir) {
        tracing::warn!(
            "the write-ahead log is on {name}, which needs free space even to overwrite a file: if the disk \
             is full, the broker stops. Reserve space for it, for example with a quota on other directories"
        );
    }
    let current = wal.mode.load();
    tracing::info!("WAL flush mode {} ({})", current.mode, current.reason);
    tracing::info!("default WAL profile {}", settings::WAL_PROFILE.get(image));
}

/// What an administrator should change.
fn log_advice(config: &Config, image: &MetadataImage) {
    if let Some(notice) =
        (FeatureLevels { current: image.feature_level(), supported: FEATURE_LEVEL }).notice()
    {
        tracing::info!("{}", notice.message);
    }
    if image.brokers().len() > 1 && config.seeds.is_empty() && config.placement_dir.is_none() {
        tracing::warn!(
            "add the other brokers to controller.quorum.bootstrap.servers: otherwise, if this broker lost \
             its disk while all others are stopped, it would create a second cluster"
        );
    }
    for warning in overruled_settings(image) {
        tracing::warn!("{warning}");
    }
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf()).display().to_string()
}
