//! Direct access to a store, which needs no running broker, and `chronik tier clusters` and `topics`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use chronik_client::readable;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::tier::{Backup, losses};
use chronik_node_config::{BrokerArgs, Config, ProcessContext};
use chronik_store_tier::{Store, StoreMetrics};
use chronik_task_tier::backup_at;
use clap::Args;
use serde_json::{Value, json};

use crate::cli::{Table, note, time};

/// The settings `chronik.tier.*`, from the same sources as a broker's.
#[derive(Debug, Args)]
pub struct StoreOptions {
    /// URL of the object store, as in chronik.tier.url
    #[arg(long)]
    url: Option<String>,
    /// Configuration file of a broker, from which chronik.tier.url and the other keys of the store are taken
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set a configuration key, such as chronik.tier.credentials=environment; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    set: Vec<String>,
}

impl StoreOptions {
    pub fn open(&self) -> Result<Arc<Store>> {
        let set =
            self.set.iter().cloned().chain(self.url.iter().map(|url| format!("chronik.tier.url={url}")));
        let args = BrokerArgs { config: self.config.clone(), set: set.collect(), ..BrokerArgs::default() };
        let settings = Config::load(&args, &ProcessContext::current())?.tier;
        ensure!(
            settings.location.is_some(),
            "name the store with --url, or a broker's configuration with --config"
        );
        Ok(Arc::new(Store::open(settings, StoreMetrics::default())))
    }
}

/// One backup in a store.
#[derive(Debug, Args)]
pub struct BackupOptions {
    /// Id of the cluster, as `chronik tier clusters` shows it
    cluster: String,
    /// Use the backup that chronik.restore.at selects for this time, such as 2026-11-23T15:04:05Z or '2h ago' [default:
    /// the newest]
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    at: Option<i64>,
    #[command(flatten)]
    store: StoreOptions,
}

impl BackupOptions {
    pub async fn open(&self) -> Result<(Arc<Store>, Backup)> {
        let store = self.store.open()?;
        let (backup, _) = backup_at(&store, &self.cluster, self.at).await?;
        Ok((store, backup))
    }
}

pub fn list_topics(backup: &Backup, json: bool, out: &mut impl Write) -> Result<()> {
    let image = backup.image()?;
    for loss in losses(&image) {
        note(loss.to_string());
    }

    // A backup without recovery points by topic has only the one of the cluster.
    let points: Option<BTreeMap<_, _>> = backup
        .recovery_points()
        .map(|points| points.of_topics(&image).map(|(topic, ms)| (topic.id, ms)).collect());
    let mut rows = Vec::new();
    for topic in image.topics() {
        let bytes = image.tier().bytes_of(topic.id);
        if topic.is_internal && bytes.is_none() {
            continue;
        }

        let point_ms = match &points {
            Some(points) => points.get(&topic.id).copied().flatten(),
            None => backup.recovery_point_ms.filter(|_| topic.config.tier.has_recovery_point()),
        };
        let offsets: i64 = image.tier().states_of(topic.id).map(|(_, state)| state.end() - state.start).sum();
        rows.push([
            json!(*topic.name),
            json!(point_ms.map(time::show)),
            json!(topic.partitions.len()),
            json!(offsets),
            size(bytes.unwrap_or(0), json),
        ]);
    }

    if !json {
        writeln!(out, "Backup of {}.\n", time::show(backup.taken_ms))?;
    }
    let topics = Table::new(["TOPIC", "RECOVERY POINT", "PARTITIONS", "OFFSETS", "SIZE"], rows);
    topics.list(json, "The backup has no topics.", out)
}

pub async fn list_clusters(store: &Store, json: bool, out: &mut impl Write) -> Result<()> {
    let mut rows = Vec::new();
    for id in store.clusters().await? {
        match newest_backup(store, &id).await {
            Ok(Some((backup, image))) => rows.push(cluster_row(store, &id, &backup, &image, json).await?),
            Ok(None) => {
                if !json && store.owners(&id).await?.is_retired {
                    note(format_args!(
                        "cluster {id} was adopted. Keep its prefix, which may have its successors' records"
                    ));
                }
            }
            // One unreadable backup must not hide the other clusters.
            Err(e) => note(format_args!("cluster {id} cannot be restored: {e}")),
        }
    }

    let names = [
        "CLUSTER",
        "RECOVERY POINT",
        "LAST BACKUP",
        "TOPICS",
        "NOT TIERED",
        "SIZE",
        "FIRST BACKUP",
        "RESTORED FROM",
        "NAME",
    ];
    Table::new(names, rows).list(json, "The store has no backup of any cluster.", out)
}

/// The newest intact backup of a cluster, with its metadata.
async fn newest_backup(store: &Store, cluster: &str) -> Result<Option<(Backup, MetadataImage)>> {
    let Some((backup, _)) = store.newest_backup(cluster).await? else { return Ok(None) };
    let image = backup.image()?;
    Ok(Some((backup, image)))
}

/// The row of a cluster in [`list_clusters`]. Also tells the user if the cluster's uploads were behind.
async fn cluster_row(
    store: &Store,
    id: &str,
    backup: &Backup,
    image: &MetadataImage,
    json: bool,
) -> Result<[Value; 9]> {
    let topics = || image.topics().filter(|topic| !topic.is_internal);
    let bytes: u64 = image.tier().states.values().map(|state| state.bytes()).sum();
    let oldest_ms = store.backups(id).await?.iter().map(|listed| listed.taken_ms).min();

    let behind = backup.recovery_points().map(|points| points.topics_behind(image)).unwrap_or_default();
    if !behind.is_empty() && !json {
        note(format_args!(
            "in cluster {id}, the uploads of {} are behind: see `chronik tier topics`",
            some_of(behind)
        ));
    }

    Ok([
        json!(id),
        json!(backup.recovery_point_ms.map(time::show)),
        json!(time::show(backup.taken_ms)),
        json!(topics().count()),
        json!(topics().filter(|topic| !topic.config.tier.uploads).count()),
        size(bytes, json),
        json!(oldest_ms.map(time::show)),
        json!(backup.ancestors().first()),
        json!(backup.details.as_ref().and_then(|details| details.name.as_ref())),
    ])
}

/// A number for programs, or a text with a unit for people.
fn size(bytes: u64, json: bool) -> Value {
    if json { json!(bytes) } else { readable(bytes).into() }
}
