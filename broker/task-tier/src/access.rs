//! Makes sure that the store is this cluster's, before anything is written to it.
//!
//! A cluster claims the store with an empty *owner object*, whose random name is in its metadata. A second one means that another
//! cluster with the same id has used the store. If the object is missing, this is not the store that has the cluster's records.
//!
//! A cluster that was restored from this one may *adopt* it, to clean up its objects. The adopter *retires* this cluster
//! before it deletes this cluster's backups. From then on, this cluster must never change the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_protocol::ids::Uuid;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::tier::TierOwner;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_store_tier::{Location, adopter_key, owners_key};
use tokio::time::{Instant, sleep};

use super::history::HistoryCheck;
use super::{Failure, Retry, Tier, lock};

const TICK: Duration = Duration::from_millis(250);
const CREDENTIALS_READ_EVERY: Duration = Duration::from_secs(10);
const OWNER_CHECKED_EVERY: Duration = Duration::from_secs(600);

/// What a check of the owner has found, unless it has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The store is this cluster's.
    Confirmed,
    /// The active controller has not finished claiming the store.
    Pending,
}

/// Keeps credentials and rate limits current, and checks the store. Runs until it is aborted.
pub(super) async fn watch(tier: Arc<Tier>) {
    let mut retry = Retry::new();
    let mut read = Instant::now();
    let mut checked = Instant::now();
    loop {
        tier.upload_rate.set(tier.setting(settings::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND));
        tier.reader.rate.set(tier.setting(settings::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND));

        if read.elapsed() >= CREDENTIALS_READ_EVERY {
            let store = tier.store.clone();
            let _ = tokio::task::spawn_blocking(move || store.refresh()).await;
            read = Instant::now();
        }

        let is_due = !tier.may_write() || checked.elapsed() >= OWNER_CHECKED_EVERY;
        if is_due && retry.check(&tier, "use the store", tier.check_store().await).await.is_some() {
            checked = Instant::now();
        }
        sleep(TICK).await;
    }
}

impl Tier {
    /// Whether the store is known to be this cluster's, and not ahead of it. Nothing is written or deleted otherwise.
    pub(super) fn may_write(&self) -> bool {
        self.is_owner.load(Ordering::Relaxed) && *lock(&self.history_check) == HistoryCheck::Passed
    }

    async fn check_store(&self) -> Result<(), Failure> {
        if self.check_owner().await? == Claim::Confirmed {
            self.own_backups().await?;
        }
        Ok(())
    }

    /// Looks for this cluster's owner object, and remembers the result for [`Tier::may_write`]. While the store is not
    /// claimed yet, the active controller takes the next step of claiming it instead.
    ///
    /// # Errors
    /// If the store or the claim fails, the object is missing, or another cluster has
    /// retired this one.
    pub(super) async fn check_owner(&self) -> Result<Claim, Failure> {
        let image = self.metadata.image();
        let Some(owner) = image.tier().owner.filter(|owner| owner.is_stored) else {
            if self.metadata.leads() {
                self.claim(&image).await?;
            }
            return Ok(Claim::Pending);
        };

        let owners = self.store.owners(&self.cluster_id).await?;
        *lock(&self.adopted_by) = owners.adopters.first().cloned();
        let is_owner = owners.contains(owner.id);
        self.is_owner.store(is_owner, Ordering::Relaxed);

        let retirement = owners.is_retired.then(|| {
            format!(
                "cluster {} has adopted this one, so the disks are an old copy. Nothing is uploaded or \
                 deleted, and uploaded records may be gone",
                owners.adopters.join(" or ")
            )
        });
        // While this cluster is retired, that is reported as the cause of the tier's other failures, too.
        lock(&self.failures).lasting_cause.clone_from(&retirement);
        if let Some(retirement) = retirement {
            return Err(Failure::Other(retirement));
        }

        if !is_owner {
            return Err(Failure::Other(format!(
                "it lacks this cluster's objects. Correct chronik.tier.url, mount its volume, or copy \
                 them there. If they are lost, create the empty object {}/{} to continue without them",
                owners_key(&self.cluster_id),
                owner.id
            )));
        }
        Ok(Claim::Confirmed)
    }

    /// Fails if the last check of the owner has found that another cluster has adopted this one.
    pub(super) fn check_not_adopted(&self) -> Result<(), Failure> {
        let Some(adopter) = lock(&self.adopted_by).clone() else { return Ok(()) };
        Err(Failure::Other(format!(
            "cluster {adopter} has adopted this one, and may read its objects. Stop this cluster or, if \
             that one is gone, delete the object {}",
            adopter_key(&self.cluster_id, &adopter)
        )))
    }

    /// Checks the owner if the store is a directory. While its volume is not mounted, a directory lacks all objects, and accepts
    /// new ones that the mount will hide later.
    pub(super) async fn check_mounted(&self) -> Result<(), Failure> {
        if matches!(self.store.settings().location, Some(Location::Directory(_))) {
            self.check_owner().await?;
        }
        Ok(())
    }

    /// As the active controller, takes the next step of claiming the store: first the owner's name is committed, then its object
    /// is written.
    async fn claim(&self, image: &MetadataImage) -> Result<(), Failure> {
        let known = image.tier().owner;
        let owner = match known {
            None => TierOwner { id: Uuid::new_v4(), is_stored: false, recovered_from: None, history: None },
            Some(TierOwner { id, .. }) => {
                self.check_no_other_owner(id).await?;
                self.store.add_owner(&self.cluster_id, id).await?;
                // Two clusters may have begun at the same time.
                self.check_no_other_owner(id).await?;
                TierOwner { id, is_stored: true, recovered_from: None, history: None }
            }
        };

        // Another controller may have taken this step meanwhile.
        let record =
            |image: &MetadataImage| (image.tier().owner == known).then_some(MetadataRecord::TierOwner(owner));
        Ok(self.metadata.change(|image| Ok((record(image).into_iter().collect(), ()))).await?)
    }

    async fn check_no_other_owner(&self, id: Uuid) -> Result<(), Failure> {
        if self.store.owners(&self.cluster_id).await?.is_free_for(id) {
            return Ok(());
        }
        Err(Failure::Other(format!(
            "another cluster with the id {} has used it. Give this cluster another prefix in \
             chronik.tier.url",
            self.cluster_id
        )))
    }
}
