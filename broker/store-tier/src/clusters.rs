//! The clusters in a store, and which of them is the newest of a name.

use crate::{Store, TierError};

/// A cluster, as its newest backup describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCluster {
    pub id: String,
    /// `chronik.restore.name`
    pub name: Option<String>,
    /// The clusters that it descends from by restores, the nearest first.
    pub ancestors: Vec<String>,
    /// The key of the backup from which it was restored.
    pub source_backup: Option<String>,
    /// When it began to use the store.
    pub founded_ms: i64,
    /// The key and the time of its newest intact backup.
    pub last_backup: String,
    pub last_backup_ms: i64,
}

impl Store {
    /// `None` if the cluster has no backup.
    pub async fn cluster(&self, id: &str) -> Result<Option<StoredCluster>, TierError> {
        let backups = self.backups(id).await?;
        let Some(first_backup_ms) = backups.first().map(|first| first.taken_ms) else { return Ok(None) };
        let Some((backup, key)) = self.last_intact(backups).await? else { return Ok(None) };

        // In a store that was copied, the owner object has the time of the copy.
        let claimed_ms = self.owners(id).await?.claimed_ms.unwrap_or(i64::MAX);
        Ok(Some(StoredCluster {
            id: id.to_string(),
            ancestors: backup.ancestors(),
            source_backup: backup.origin().and_then(|restore| restore.backup.clone()),
            founded_ms: claimed_ms.min(first_backup_ms),
            last_backup: key,
            last_backup_ms: backup.taken_ms,
            name: backup.details.and_then(|details| details.name),
        }))
    }
}

/// The candidates that may have the current records, the one with the newest backup first. There are several if they
/// have run side by side, and only a person knows which one the applications have used.
pub fn latest_clusters<'a>(candidates: &[&'a StoredCluster]) -> Vec<&'a StoredCluster> {
    // This is the usual case, and does not depend on clocks.
    let is_continued = |cluster: &StoredCluster| {
        candidates.iter().any(|other| other.source_backup.as_ref() == Some(&cluster.last_backup))
    };
    let mut latest: Vec<&StoredCluster> =
        candidates.iter().copied().filter(|cluster| !is_continued(cluster)).collect();
    latest.sort_by_key(|cluster| std::cmp::Reverse(cluster.last_backup_ms));

    // Whoever founded the newest one has decided against those that had ended by then.
    if let Some(&newest) = latest.first() {
        latest.retain(|cluster| {
            cluster.id == newest.id
                || cluster.last_backup_ms > newest.founded_ms
                || cluster.ancestors.contains(&newest.id)
        });
    }
    latest
}
