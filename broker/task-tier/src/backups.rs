//! The active controller backs up the metadata, with the recovery points that the leaders report.

use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::tier::{Backup, BackupDetails, RecoveryPoints};
use chronik_store_tier::{BackupKey, backups_key, expired_backups};
use tokio::time::{Instant, sleep};

use super::deletions::PendingDeletions;
use super::survey::{Flush, Survey};
use super::{Failure, Retry, Tier, lock, millis};

const TICK: Duration = Duration::from_millis(200);
/// A changed metadata is backed up this often within the upload interval, and at least once a minute.
const BACKUPS_PER_INTERVAL: u32 = 4;
const BACKUP_EVERY_MAX: Duration = Duration::from_secs(60);

/// What the active controller knows of the newest backup in the store.
#[derive(Clone)]
pub(super) struct NewestBackup {
    /// The recovery point in milliseconds since 1970, or since when none has been known.
    pub recovery_point: Result<i64, Instant>,
    pub topics_behind: Option<String>,
    /// See [`chronik_logic_data::metadata::tier::TierImage::uncopied_partitions`].
    pub uncopied_partitions: Option<usize>,
}

impl NewestBackup {
    pub fn age(&self) -> Duration {
        self.recovery_point
            .map_or_else(|since| since.elapsed(), |ms| Duration::from_millis(now_ms().abs_diff(ms)))
    }
}

/// What one backup passes on to the next.
#[derive(Default)]
struct BackupChain {
    points: Option<RecoveryPoints>,
    /// The offset of the backup that has these points.
    offset: u64,
    survey: Option<Survey>,
    deletions: PendingDeletions,
    can_delete: bool,
}

impl BackupChain {
    fn has_unknown_lags(&self) -> bool {
        self.survey.as_ref().is_some_and(|survey| survey.lags_ms.values().any(Option::is_none))
    }
}

impl Tier {
    /// What is known of the newest backup; `None` unless this broker is the active controller.
    pub(super) fn newest_backup(&self) -> Option<NewestBackup> {
        lock(&self.newest_backup).clone().filter(|_| self.metadata.leads())
    }

    /// Backs up the metadata whenever this broker is the active controller. Runs until it is dropped.
    pub(super) async fn back_up_regularly(&self) {
        let mut retry = Retry::new();
        let mut last: Option<Instant> = None;
        let mut chain = BackupChain::default();
        loop {
            sleep(TICK).await;
            if !self.metadata.leads() {
                *lock(&self.newest_backup) = None;
                last = None;
                continue;
            }
            lock(&self.newest_backup).get_or_insert(NewestBackup {
                recovery_point: Err(Instant::now()),
                topics_behind: None,
                uncopied_partitions: None,
            });

            let has_changed = self.metadata.applied_offset() > self.backed_up.load(Ordering::SeqCst);
            // Without a change, only the recovery point advances.
            let pause = if has_changed || chain.has_unknown_lags() {
                (self.current_interval() / BACKUPS_PER_INTERVAL).min(BACKUP_EVERY_MAX)
            } else {
                self.current_interval()
            };
            if self.may_write() && last.is_none_or(|at| at.elapsed() >= pause) {
                let result = self.back_up(&mut chain).await;
                last = retry.check(self, "back up the metadata", result).await.map(|()| Instant::now());
            }
        }
    }

    async fn advance_recovery_points(
        &self,
        chain: &mut BackupChain,
        newest: Option<&BackupKey>,
    ) -> Result<(), Failure> {
        if let Some(newest) = newest.filter(|backup| backup.offset > chain.offset) {
            // Another controller has written it.
            chain.points = match self.store.backup(&newest.key).await {
                Err(e) if e.is_lost_object() => None,
                backup => backup?.recovery_points().cloned(),
            };
            chain.offset = newest.offset;
        }

        chain.deletions.observe(&self.metadata.image());
        let survey = self.survey(Flush::WhenDue).await?;
        self.complete_deletions(&mut chain.deletions, &survey).await?;

        let Survey { started_ms, image, lags_ms, .. } = chain.survey.insert(survey);
        chain.points = Some(RecoveryPoints::new(
            image,
            *started_ms,
            lags_ms,
            millis(self.lag_max()),
            chain.points.as_ref(),
        ));
        Ok(())
    }

    /// Writes one backup, and deletes the expired ones.
    async fn back_up(&self, chain: &mut BackupChain) -> Result<(), Failure> {
        let earlier = self.own_backups().await?;
        // Before the image is taken, which then has all commits that the brokers know.
        self.advance_recovery_points(chain, earlier.last()).await?;
        self.renew_history().await?;

        let image = self.metadata.image();
        let points = chain.points.as_ref();
        let mut backup = Backup::of(&image, now_ms(), points.and_then(|points| points.oldest_ms(&image)));
        backup.details = Some(BackupDetails { recovery_points: points.cloned(), name: self.name() });
        let token = image.backup_history().map(|history| history.token);
        self.store.add_backup(&self.cluster_id, &backup, token).await?;

        self.backed_up.store(backup.offset, Ordering::SeqCst);
        chain.offset = backup.offset;
        if let Some(newest) = lock(&self.newest_backup).as_mut() {
            let unknown_since = newest.recovery_point.err().unwrap_or_else(Instant::now);
            newest.recovery_point = backup.recovery_point_ms.ok_or(unknown_since);
            newest.topics_behind =
                points.map(|points| some_of(points.topics_behind(&image))).filter(|names| !names.is_empty());
            newest.uncopied_partitions = image.tier().uncopied_partitions(&self.cluster_id);
        }

        self.delete_expired_backups(chain, &earlier).await;
        Ok(())
    }

    /// A failure is only reported: the new backup counts nevertheless.
    async fn delete_expired_backups(&self, chain: &mut BackupChain, earlier: &[BackupKey]) {
        let mut expired = expired_backups(earlier, |taken_ms| self.is_grace_over(taken_ms));
        if !chain.can_delete {
            // Otherwise a missing permission would show only after the grace period.
            expired.push(format!("{}/none", backups_key(&self.cluster_id)));
        }

        match self.store.delete(&expired).await {
            Ok(()) => chain.can_delete = true,
            Err(e) => self.failed("delete old backups", &e.into()),
        }
    }
}
