//! Gives a cluster that was founded with `chronik.restore.from` the metadata of its source.

use std::time::Duration;

use anyhow::{Context, bail};
use chronik_controller::{brokers_awaited, restore_steps};
use chronik_core::metadata::tier::Restore;
use chronik_core::metadata::{MetadataImage, MetadataRecord};
use chronik_core::tier::Backup;
use chronik_tier::Store;
use tokio::time::sleep;

use super::{Failure, Retry, Tier};

const TICK: Duration = Duration::from_millis(50);
/// In one entry of the metadata log.
const STEPS_MAX: usize = 100;

/// Checks that the store has a backup of a cluster. To be called before another one is founded from it.
///
/// # Errors
/// If it has none, or cannot be read.
pub async fn check_source(store: &Store, cluster_id: &str) -> anyhow::Result<()> {
    let context = || format!("cannot restore cluster {cluster_id} (chronik.restore.from)");
    let Some((backup, _)) = store.newest_backup(cluster_id).await.with_context(context)? else {
        let others = store.clusters().await.with_context(context)?.join(", ");
        let others = if others.is_empty() { "It is empty".to_string() } else { format!("It has: {others}") };
        bail!("{}: the store has no backup of it. {others}", context());
    };
    backup.image().map(drop).with_context(context)
}

impl Tier {
    /// What a restore is waiting for; `None` if none is in progress.
    pub fn restore_progress(&self) -> Option<String> {
        let image = self.metadata.image();
        let source = image.tier().restoring_from()?;
        let failure = self.report().and_then(|report| report.error);
        Some(match brokers_awaited(&image) {
            0 => failure.unwrap_or_else(|| format!("creating the topics of cluster {source}")),
            count => format!(
                "{count} more of the {} brokers of chronik.expected.brokers have to start",
                image.expected_brokers()
            ),
        })
    }

    /// Returns when the cluster is not being restored.
    pub(super) async fn restore(&self) {
        let mut retry = Retry::new();
        loop {
            let image = self.metadata.image();
            let Some(source) = image.tier().restoring_from() else { return };
            if self.metadata.leads() && brokers_awaited(&image) == 0 {
                retry
                    .check(self, format!("restore cluster {source}"), self.copy_metadata(source).await)
                    .await;
            }
            sleep(TICK).await;
        }
    }

    /// The backup with which the restore has begun, or else the newest.
    async fn chosen_backup(&self, source: &str) -> Result<Backup, Failure> {
        let chosen = |image: &MetadataImage| image.tier().restore.as_ref()?.backup.clone();
        let key = match chosen(&self.metadata.image()) {
            Some(key) => key,
            None => {
                let newest = self.store.newest_backup(source).await?;
                let (_, key) =
                    newest.ok_or_else(|| Failure::Other("the store has no backup of it".to_string()))?;
                let restore =
                    Restore { cluster_id: source.to_string(), backup: Some(key.clone()), is_complete: false };
                let choose = |image: &MetadataImage| match chosen(image) {
                    Some(earlier) => Ok((Vec::new(), earlier)),
                    None => Ok((vec![MetadataRecord::Restore(restore.clone())], key.clone())),
                };
                self.metadata.change(choose).await?
            }
        };
        self.store.backup(&key).await.map_err(|e| match e.is_lost_object() {
            true => {
                Failure::Other(format!("{e}. The restore has begun with it: start again with empty disks"))
            }
            false => e.into(),
        })
    }

    async fn copy_metadata(&self, source: &str) -> Result<(), Failure> {
        let other = |why: &dyn std::fmt::Display| Failure::Other(why.to_string());
        let backup = self.chosen_backup(source).await?;
        let source = backup.image().map_err(|e| other(&e))?;
        let steps = restore_steps(&self.metadata.image(), &source).map_err(|e| other(&e))?;
        for steps in steps.chunks(STEPS_MAX) {
            // Another controller may have completed it meanwhile.
            let records = |image: &MetadataImage| image.tier().restoring_from().map(|_| steps.concat());
            self.metadata.change(|image| Ok((records(image).unwrap_or_default(), ()))).await?;
        }
        let time = |ms: i64| {
            jiff::Timestamp::from_millisecond(ms).map_or(ms.to_string(), |time| format!("{time:.0}"))
        };
        tracing::info!(
            "restored {} topics of cluster {} from the backup of {}, with the recovery point {}",
            source.topics().filter(|topic| !topic.is_internal).count(),
            source.cluster_id(),
            time(backup.taken_ms),
            backup.recovery_point_ms.map_or("unknown".to_string(), time),
        );
        Ok(())
    }
}
