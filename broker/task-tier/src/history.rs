//! Keeps an old copy of the disks from changing the store (invariant 33).
//!
//! Such a cluster has the right id and owner, but would delete all later objects as garbage. It is recognized by a
//! backup that its metadata cannot have written. Only an adopter deletes that backup, and it takes the owner object
//! away first.

use std::sync::Arc;

use chronik_base_protocol::ids::Uuid;
use chronik_logic_controller::BrokerRequest;
use chronik_logic_data::metadata::tier::{BackupHistory, TierOwner};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_store_tier::BackupKey;
use tokio::time::Instant;

use super::{Failure, Tier, lock};

/// What a broker has found when it last listed the backups.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum HistoryCheck {
    #[default]
    Pending,
    Passed,
    /// A backup that this cluster has not written. It is remembered: without tokens, only its offset shows that, and the metadata
    /// may reach that offset later.
    Foreign(BackupKey),
}

/// The history that accepts all backups so far.
pub(super) fn next_history(offset: u64) -> BackupHistory {
    BackupHistory { verified_offset: offset, token: Uuid::new_v4() }
}

impl Tier {
    /// The image with all that was committed before this call.
    pub(super) async fn current_image(&self) -> Result<Arc<MetadataImage>, Failure> {
        self.metadata.request(BrokerRequest::CatchUp).await?;
        Ok(self.metadata.image())
    }

    /// Lists this cluster's backups, oldest first. If the cluster is fenced, it fails, and this broker stops changing the store.
    pub(super) async fn own_backups(&self) -> Result<Vec<BackupKey>, Failure> {
        let backups = self.store.backups(&self.cluster_id).await?;
        let mut image = self.metadata.image();
        // The listing proves nothing if an adopter has emptied it, or a directory is not mounted.
        self.check_owner().await?;

        // This broker's metadata may only be behind.
        if !backups.iter().all(|backup| image.is_own_backup(backup.offset, backup.token)) {
            image = self.current_image().await?;
        }

        let mut check = lock(&self.history_check);
        let is_foreign = |backup: &&BackupKey| {
            !image.is_own_backup(backup.offset, backup.token)
                || matches!(&*check, HistoryCheck::Foreign(known) if known == *backup)
        };
        let Some(foreign) = backups.iter().rfind(is_foreign) else {
            *check = HistoryCheck::Passed;
            return Ok(backups);
        };

        *check = HistoryCheck::Foreign(foreign.clone());
        Err(Failure::Other(format!(
            "it has a newer backup than this cluster has written, so the disks are an old copy. Nothing \
             is uploaded or deleted. Restore a new cluster from the store. Or, to keep these disks, copy \
             the store without {}/metadata, and set chronik.tier.url to the copy. That backup is {}",
            self.cluster_id, foreign.key
        )))
    }

    /// Whether all backups have the metadata up to at least this offset. Sweeps that follow each other share a listing.
    /// It fails if this cluster must delete nothing.
    pub(super) async fn are_all_backups_since(&self, offset: u64) -> Result<bool, Failure> {
        let mut oldest = self.oldest_backup.lock().await;
        if oldest.is_none_or(|(listed, _)| listed.elapsed() >= self.survey_pause()) {
            *oldest = self.own_backups().await?.first().map(|backup| (Instant::now(), backup.offset));
        }
        self.check_objects_unused().await?;
        Ok(self.may_write() && oldest.is_some_and(|(_, oldest)| oldest >= offset))
    }

    /// As the active controller, records the token of the next backup. To be called after [`Tier::own_backups`].
    pub(super) async fn renew_history(&self) -> Result<(), Failure> {
        let record = |image: &MetadataImage| {
            let history = Some(next_history(image.offset()));
            Some(MetadataRecord::TierOwner(TierOwner { history, ..image.tier().owner? }))
        };
        Ok(self.metadata.change(|image| Ok((record(image).into_iter().collect(), ()))).await?)
    }
}
