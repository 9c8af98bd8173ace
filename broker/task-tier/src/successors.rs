//! Keeps a cluster that was given up for lost from deleting the objects that its replacement reads.
//!
//! A *successor* is a cluster that was restored from this one under the same `chronik.restore.name`. It reads this cluster's
//! objects in place. Drills have other names, and must not keep production from deleting anything.

use std::time::Duration;

use chronik_store_tier::TierError;
use tokio::time::Instant;

use super::{Failure, Tier};

/// The search reads a backup of each cluster in the store. Objects stay for a grace period before they are deleted, so a
/// result of this age is recent enough.
const SEARCH_EVERY: Duration = Duration::from_secs(600);

/// The result of the last search.
pub(super) struct SuccessorSearch {
    ended: Instant,
    successor: Option<String>,
}

impl Tier {
    /// Fails if another cluster relies on this one's objects. To be called after [`Tier::own_backups`], before objects
    /// are deleted.
    pub(super) async fn check_objects_unused(&self) -> Result<(), Failure> {
        self.check_not_adopted()?;

        let mut last = self.successor_search.lock().await;
        // The removal of a successor has to take effect soon.
        let is_outdated = |search: &SuccessorSearch| {
            search.ended.elapsed()
                >= if search.successor.is_some() { self.survey_pause() } else { SEARCH_EVERY }
        };
        if last.as_ref().is_none_or(is_outdated) {
            *last = Some(SuccessorSearch { successor: self.find_successor().await?, ended: Instant::now() });
        }

        let Some(successor) = last.as_ref().and_then(|search| search.successor.as_ref()) else {
            return Ok(());
        };
        Err(Failure::Other(format!(
            "cluster {successor} was restored from this one to replace it, and may read its objects. Stop this cluster. \
             Or, if that one is only a drill, give it another chronik.restore.name, or delete everything below \
             {successor}/ in the store"
        )))
    }

    async fn find_successor(&self) -> Result<Option<String>, TierError> {
        let (own_id, own_name) = (self.cluster_id.to_string(), self.name());
        let ids = match self.store.clusters().await {
            Err(TierError::Denied(_)) => Vec::new(),
            ids => ids?,
        };
        for id in ids.into_iter().filter(|id| *id != own_id) {
            match self.store.cluster(&id).await {
                Ok(Some(other)) if other.name == own_name && other.ancestors.contains(&own_id) => {
                    return Ok(Some(id));
                }
                Err(e @ TierError::Unavailable(_)) => return Err(e),
                // Unrelated clusters may share the store, with other credentials or a newer format.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }
}
