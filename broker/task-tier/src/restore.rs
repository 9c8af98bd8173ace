//! Gives a cluster that was founded with `chronik.restore.from` the metadata of its source.

use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_logic_controller::{brokers_awaited, restore_steps, resume_cleanup};
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::tier::{Backup, losses};
use chronik_node_config::time::show;
use chronik_store_disk::handle::Logs;
use tokio::time::{Instant, sleep};

use super::{Failure, Retry, Tier};

const TICK: Duration = Duration::from_millis(50);
const PAUSE_CHECKED_EVERY: Duration = Duration::from_secs(1);
const FULL_DISK_LOGGED_EVERY: Duration = Duration::from_secs(60);
/// The maximum number of steps in one entry of the metadata log.
const STEPS_MAX: usize = 100;

fn chosen_key(image: &MetadataImage) -> Option<String> {
    image.tier().restore.as_ref()?.backup.clone()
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

    /// Carries out a restore, if this broker is the active controller. Returns when none is in progress.
    pub(super) async fn restore(&self) {
        let mut retry = Retry::new();
        loop {
            let image = self.metadata.image();
            let Some(source) = image.tier().restoring_from() else { return };
            if self.metadata.leads() && brokers_awaited(&image) == 0 {
                retry
                    .check(self, format!("restore cluster {source}"), self.restore_metadata(source).await)
                    .await;
            }
            sleep(TICK).await;
        }
    }

    /// Ends the [pause of retention and compaction](Restore::cleanup_paused_ms) after the grace period. Returns when
    /// there is none.
    pub(super) async fn resume_cleanup_when_due(&self) {
        let mut retry = Retry::new();
        let mut warned: Option<Instant> = None;
        while let Some(since_ms) = self.metadata.image().tier().cleanup_paused_ms() {
            if self.metadata.leads() && self.is_grace_over(since_ms) {
                let result = self.metadata.change(|image| Ok((resume_cleanup(image), ()))).await;
                if retry
                    .check(self, "resume retention and compaction", result.map_err(Failure::from))
                    .await
                    .is_some()
                {
                    tracing::info!(
                        "the grace period is over: retention and compaction apply to the restored records"
                    );
                }
            }
            if self.logs.refuses_produce().is_some()
                && warned.is_none_or(|at| at.elapsed() >= FULL_DISK_LOGGED_EVERY)
            {
                warned = Some(Instant::now());
                tracing::warn!(
                    "the disk is full, and retention and compaction are still paused for the restored records. Add \
                     space, or check the topics' settings and run `chronik tier resume-cleanup`"
                );
            }
            sleep(PAUSE_CHECKED_EVERY).await;
        }
    }

    /// The backup with which the restore has begun, or else the newest.
    async fn chosen_backup(&self, source: &str) -> Result<Backup, Failure> {
        let key = match chosen_key(&self.metadata.image()) {
            Some(key) => key,
            None => self.choose_newest_backup(source).await?,
        };

        match self.store.backup(&key).await {
            Err(e) if e.is_lost_object() => Err(Failure::Other(format!(
                "{e}. The restore has begun with this backup: start again with empty disks"
            ))),
            read => Ok(read?),
        }
    }

    /// Commits the key of the newest backup, so that all controllers restore the same one. An earlier choice stands.
    async fn choose_newest_backup(&self, source: &str) -> Result<String, Failure> {
        let Some((_, key)) = self.store.newest_backup(source).await? else {
            return Err(Failure::Other("the store has no backup of it".to_string()));
        };

        let choose = |image: &MetadataImage| {
            if let Some(earlier) = chosen_key(image) {
                return Ok((Vec::new(), earlier));
            }
            let restore =
                image.tier().restore.clone().map(|restore| Restore { backup: Some(key.clone()), ..restore });
            Ok((restore.into_iter().map(MetadataRecord::Restore).collect(), key.clone()))
        };
        Ok(self.metadata.change(choose).await?)
    }

    async fn restore_metadata(&self, source: &str) -> Result<(), Failure> {
        let other = |why: &dyn std::fmt::Display| Failure::Other(why.to_string());
        let backup = self.chosen_backup(source).await?;
        let source = backup.image().map_err(|e| other(&e))?;

        let steps = restore_steps(&self.metadata.image(), &source, now_ms()).map_err(|e| other(&e))?;
        for steps in steps.chunks(STEPS_MAX) {
            // Another controller may have completed it meanwhile.
            let records = |image: &MetadataImage| image.tier().restoring_from().map(|_| steps.concat());
            self.metadata.change(|image| Ok((records(image).unwrap_or_default(), ()))).await?;
        }

        self.log_restored(&backup, &source);
        Ok(())
    }

    /// Says what was restored, and what a person should check. `source` is the metadata in the backup.
    fn log_restored(&self, backup: &Backup, source: &MetadataImage) {
        tracing::info!(
            "restored {} topics of cluster {} from the backup of {}, with the recovery point {}",
            source.topics().filter(|topic| !topic.is_internal).count(),
            source.cluster_id(),
            show(backup.taken_ms),
            backup.recovery_point_ms.map_or("unknown".to_string(), show),
        );

        if self.metadata.image().tier().cleanup_paused_ms().is_some() {
            tracing::warn!(
                "retention and compaction spare the restored records for the grace period. Check the \
                 topics' settings, and then run `chronik tier resume-cleanup`"
            );
        }

        for loss in losses(&self.metadata.image()) {
            tracing::warn!("{loss}");
        }
        let behind = backup.recovery_points().map(|points| points.topics_behind(source)).unwrap_or_default();
        if !behind.is_empty() {
            tracing::warn!(
                "the uploads of {} were behind, so groups may be ahead of what they wrote there. `chronik \
                 tier topics` shows each recovery point",
                some_of(behind)
            );
        }
    }
}
