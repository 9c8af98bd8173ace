//! After a restore to an earlier time, leaders copy their objects before the source deletes them.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::tier::{CopiedObjects, Entry, TierOp, TierState};
use chronik_store_tier::{Directory, TierError, copies_key};
use futures::{StreamExt, future};

use super::leaders::PartitionLeader;
use super::{Failure, Retry};

const COPIES_AHEAD: usize = 8;

/// An object that is missing or damaged at the source.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LostObject {
    end: Offset,
    why: String,
}

impl PartitionLeader {
    /// Copies the partition's objects from the restored cluster's prefix. Returns when there is nothing left to copy.
    pub(super) async fn copy_objects(&self) {
        let mut retry = Retry::new();
        let what = format!("copy the objects of {}", self.partition.name());
        while retry.check(&self.tier, &what, self.copy_missing().await).await.is_none() {}
    }

    /// One attempt: copies the objects that have no copy yet, and commits that the copies are read from now on.
    async fn copy_missing(&self) -> Result<(), Failure> {
        let tier = &self.tier;
        let Some(state) = self.partition.tier() else { return Ok(()) };
        let Some((page, end)) = state.readable().zip(state.copy_until) else { return Ok(()) };
        if !tier.may_write() {
            return Err(Failure::Stale("the store is not verified yet".to_string()));
        }

        let _permit = tier.sweeps.acquire().await;
        tier.check_mounted().await?;
        let objects = CopiedObjects { cluster: tier.cluster_id.clone(), end };
        let lost = self.copy_page(&state, page, &objects).await?;
        tier.check_mounted().await?;

        // Even an incomplete copy is committed, once, so that the objects that it has are read from there.
        if lost.is_none() || state.copied.as_ref() != Some(&objects) {
            self.commit(TierOp::Copied { objects, is_complete: lost.is_none() }).await?;
        }
        match lost {
            None => Ok(()),
            Some(LostObject { end, why }) => {
                Err(Failure::Other(format!("{why}. Put it back, or delete the records before offset {end}")))
            }
        }
    }

    /// Copies the objects that `page` lists, up to `objects.end`, to this cluster's prefix for copies. Returns the lost
    /// object with the highest offsets, or `None` if the copy is complete.
    async fn copy_page(
        &self,
        state: &TierState,
        page: &Entry,
        objects: &CopiedObjects,
    ) -> Result<Option<LostObject>, Failure> {
        let tier = &self.tier;
        let current = &self.directory(state);
        // A `Directory` maps objects to their keys, and its `copied` selects the keys of copies. After an incomplete
        // attempt, the state already points to the new copies, so `from` leaves that out to find the originals.
        let from = &Directory { copied: state.copied.clone().filter(|copied| copied != objects), ..*current };
        let to = &Directory { copied: Some(objects.clone()), ..*current };

        // The copies that earlier attempts have made are recognized by their end offsets and sizes.
        let mut done = BTreeSet::new();
        tier.store
            .visit_objects(&copies_key(&tier.cluster_id), to, |id| _ = done.insert((id.end, id.size)))
            .await?;
        let done = &done;

        // `listed` is an error for a page that cannot be read, which then comes in place of its objects.
        let copy = |(Entry { object, extent, .. }, listed): (Entry, Result<(), TierError>)| async move {
            if done.contains(&(object.end, object.size)) {
                return (extent, listed);
            }
            let _permit = tier.uploads.acquire().await;
            let copied =
                tier.store.copy(&from.object_key(&object), &to.object_key(&object), object.size).await;
            (extent, copied.and(listed))
        };
        let entries = tier.reader.entries(current, page, state.start);
        let entries = entries.take_while(|(entry, _)| future::ready(entry.extent.base < objects.end));
        let mut copies = entries.map(copy).buffer_unordered(COPIES_AHEAD).boxed();

        let mut lost = None;
        while let Some((extent, result)) = copies.next().await {
            match result {
                // The other objects are still copied, so that they are not lost as well.
                Err(e) if e.is_lost_object() => {
                    lost = lost.max(Some(LostObject { end: extent.end, why: e.to_string() }))
                }
                result => result?,
            }
        }
        Ok(lost)
    }
}
