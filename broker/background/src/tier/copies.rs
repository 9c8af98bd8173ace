//! After a restore to an earlier time, leaders copy their objects before the source deletes them.

use std::collections::BTreeSet;

use chronik_core::tier::{CopiedObjects, Entry, TierOp};
use chronik_tier::{Directory, TierError, copies_key};
use futures::{StreamExt, future};

use super::leaders::PartitionLeader;
use super::{Failure, Retry};

const COPIES_AHEAD: usize = 8;

impl PartitionLeader {
    /// Copies the partition's objects from the restored cluster's prefix. Returns when there is nothing left to copy.
    pub(super) async fn copy_objects(&self) {
        let (mut retry, what) = (Retry::new(), format!("copy the objects of {}", self.partition.name()));
        while retry.check(&self.tier, &what, self.copy_missing().await).await.is_none() {}
    }

    async fn copy_missing(&self) -> Result<(), Failure> {
        let (tier, Some(state)) = (&self.tier, self.partition.tier()) else { return Ok(()) };
        let Some((page, end)) = state.readable().zip(state.copy_until) else { return Ok(()) };
        if !tier.may_write() {
            return Err(Failure::Stale("the store is not verified yet".to_string()));
        }
        let _permit = tier.sweeps.acquire().await;
        tier.check_mounted().await?;
        let (current, objects) =
            (&self.directory(&state), CopiedObjects { cluster: tier.cluster_id.clone(), end });
        let from = &Directory { copied: state.copied.clone().filter(|it| *it != objects), ..*current };
        let (to, mut done) = (&Directory { copied: Some(objects.clone()), ..*current }, BTreeSet::new());
        // This may not be the first attempt.
        tier.store
            .visit_objects(&copies_key(&tier.cluster_id), to, |id| _ = done.insert((id.end, id.size)))
            .await?;
        let done = &done;
        let copy = |(Entry { object, extent, .. }, listed): (Entry, Result<(), TierError>)| async move {
            if done.contains(&(object.end, object.size)) {
                return (extent, listed);
            }
            let _permit = tier.uploads.acquire().await;
            (
                extent,
                tier.store
                    .copy(&from.object_key(&object), &to.object_key(&object), object.size)
                    .await
                    .and(listed),
            )
        };
        let entries = tier
            .reader
            .entries(current, page, state.start)
            .take_while(|(it, _)| future::ready(it.extent.base < end));
        let (mut copies, mut lost) = (entries.map(copy).buffer_unordered(COPIES_AHEAD).boxed(), None);
        while let Some((extent, result)) = copies.next().await {
            match result {
                // The other objects are still copied, so that they are not lost as well.
                Err(e) if e.is_lost_object() => lost = lost.max(Some((extent.end, e.to_string()))),
                result => result?,
            }
        }
        tier.check_mounted().await?;
        if lost.is_none() || state.copied.as_ref() != Some(&objects) {
            self.commit(TierOp::Copied { objects, is_complete: lost.is_none() }).await?;
        }
        lost.map_or(Ok(()), |(end, why)| {
            Err(Failure::Other(format!("{why}. Put it back, or delete the records before offset {end}")))
        })
    }
}
