//! The options that define a link.

use std::path::PathBuf;

use anyhow::{Context, Result};
use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::units;
use clap::Args;

use crate::cli::server::with_ports;

#[derive(Debug, Args)]
pub struct Definition {
    /// Brokers of the cluster to copy from; separate several with commas
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| anyhow::Ok(with_ports(text)))]
    source: Option<String>,
    /// Client properties file for the source, with security.protocol, ssl.* and sasl.* keys; must exist at this path on
    /// every broker
    #[arg(long, value_name = "FILE", value_parser = |path: &str| anyhow::Ok(PathBuf::from(path)))]
    source_config: Option<PathBuf>,
    /// The topics to copy, as a regular expression for the whole name; '.*' for all
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Do not copy these topics
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// The groups whose offsets are copied; '' for none [default: all]
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Do not copy the offsets of these groups
    #[arg(long, value_name = "REGEX")]
    exclude_groups: Option<String>,
    /// The topic settings to copy [default: all that do not depend on the cluster]
    #[arg(long, value_name = "REGEX")]
    settings: Option<String>,
    /// Do not copy these settings. If retention.ms is not copied, only this cluster's retention deletes records
    #[arg(long, value_name = "REGEX")]
    exclude_settings: Option<String>,
    /// Copy the ACLs of these principals, such as 'User:.*' [default: none]
    #[arg(long, value_name = "REGEX")]
    acls: Option<String>,
    /// Copy the quotas of these users, client ids and addresses [default: none]
    #[arg(long, value_name = "REGEX")]
    quotas: Option<String>,
    /// Bytes per second that each broker may fetch, such as 50MiB; 0 for no limit
    #[arg(long, value_name = "RATE", value_parser = units::rate_or_zero)]
    throttle: Option<u64>,
    /// Replication factor of new linked topics [default: this cluster's default]
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<i16>,
    /// If the source deletes records before they are copied, continue with a warning instead of stopping
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_deleted: Option<bool>,
    /// Only show what would be copied, its size, and what would be left out
    #[arg(long)]
    pub dry_run: bool,
}

impl Definition {
    /// Returns `spec` with the given options applied.
    pub fn apply(&self, mut spec: LinkSpec) -> Result<LinkSpec> {
        for (field, option) in [
            (&mut spec.source, &self.source),
            (&mut spec.topics, &self.topics),
            (&mut spec.exclude_topics, &self.exclude_topics),
            (&mut spec.groups, &self.groups),
            (&mut spec.exclude_groups, &self.exclude_groups),
            (&mut spec.settings, &self.settings),
            (&mut spec.exclude_settings, &self.exclude_settings),
            (&mut spec.acls, &self.acls),
            (&mut spec.quotas, &self.quotas),
        ] {
            if let Some(value) = option {
                field.clone_from(value);
            }
        }

        // An empty path removes the file, and a rate of 0 the throttle.
        match &self.source_config {
            Some(path) if path.as_os_str().is_empty() => spec.source_config = None,
            Some(path) => {
                spec.source_config =
                    Some(std::path::absolute(path).context("--source-config")?.display().to_string())
            }
            None => {}
        }
        spec.throttle = self.throttle.or(spec.throttle).filter(|rate| *rate > 0);
        spec.replication_factor = self.replication_factor.or(spec.replication_factor);
        spec.skip_deleted = self.skip_deleted.unwrap_or(spec.skip_deleted);

        spec.check().map_err(anyhow::Error::msg)?;
        Ok(spec)
    }
}
