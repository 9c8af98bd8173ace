//! The first start after `chronik quorum recover` takes the tier's state from the newest backup.

use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::{ControllerError, catch_up_with_backup};
use chronik_logic_data::metadata::tier::TierOwner;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_store_tier::Store;
use tokio::time::sleep;

use super::history::next_history;

const TICK: Duration = Duration::from_millis(50);
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// Returns once the metadata has caught up with the newest backup. Must be called before any partition can get a leader.
pub async fn finish_recovery(store: &Store, metadata: &MetadataStore) {
    while let Some(owner) = metadata.image().tier().owner.filter(|owner| owner.recovered_from.is_some()) {
        if !metadata.leads() {
            sleep(TICK).await;
        } else if let Err(e) = catch_up(store, metadata, owner).await {
            tracing::error!(
                "the recovery waits for the tier, which may have newer records than this disk: {e}. To \
                 continue without them, start once without chronik.tier.url and the settings that need it"
            );
            sleep(RETRY_EVERY).await;
        }
    }
}

/// Takes over what the newest backup has beyond the recovered metadata, and marks the recovery as finished in the same change.
async fn catch_up(store: &Store, metadata: &MetadataStore, owner: TierOwner) -> Result<()> {
    let image = metadata.image();
    let has_store = store.settings().location.is_some();
    let newer = if has_store { newer_metadata(store, &image, owner).await? } else { None };

    let decide = |image: &MetadataImage| -> Result<_, ControllerError> {
        let mut records = match &newer {
            Some(newer) => catch_up_with_backup(image, newer, image.local().broker_id)?,
            None => Vec::new(),
        };

        // The backups of the lost voters are either adopted or abandoned.
        let history =
            if newer.is_some() || !has_store { Some(next_history(image.offset())) } else { owner.history };
        records.push(MetadataRecord::TierOwner(TierOwner { recovered_from: None, history, ..owner }));
        Ok((records, ()))
    };
    metadata.change(decide).await?;

    if let Some(backup) = newer {
        tracing::warn!(
            "the tier has newer metadata than this disk: tiered topics continue as of metadata offset {}",
            backup.offset()
        );
    }
    Ok(())
}

/// The metadata of the newest backup, if the lost voters have written it after what this disk has.
async fn newer_metadata(
    store: &Store,
    image: &MetadataImage,
    owner: TierOwner,
) -> Result<Option<MetadataImage>> {
    ensure!(store.owners(image.cluster_id()).await?.contains(owner.id), "it lacks this cluster's objects");
    let Some((backup, _)) = store.newest_backup(image.cluster_id()).await? else { return Ok(None) };

    // A backup beyond the skipped offsets is from another recovery of these disks, which has used the same epochs. It fences
    // this recovery.
    let is_newer = Some(backup.offset) > owner.recovered_from && backup.offset <= image.offset();
    Ok(if is_newer { Some(backup.image()?) } else { None })
}
