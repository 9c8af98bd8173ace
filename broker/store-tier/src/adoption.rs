//! A restored cluster cleans up after the clusters in `chronik.tier.adopted.clusters` (invariant 36).
//!
//! 1. When such a cluster has stopped, it records the adoption in the store. Clusters with a copy of its settings then
//!    do nothing, and the adopted one deletes no objects if it starts again.
//! 2. A grace period after the adopted cluster's last backup, it *retires* that cluster: it fences its disks, and
//!    deletes its backups.
//! 3. Once in each grace period, it deletes the retired clusters' objects that no backup in the store [needs](needs).
//!
//! Stores may lack conditional writes, so two clusters can act at once for a moment. Neither deletes what the other needs.
//!
//! A *backup* is a copy of a cluster's metadata in the object store. A cluster's *owner objects* there record that it has
//! claimed the store, who has adopted it, and whether it is retired.

mod needs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::needs::Needs;
use crate::owners::Owners;
use crate::{BackupKey, Reader, StoredCluster, TierError};

/// A cluster counts as stopped when it has written no backup for this many of its usual pauses.
const SILENT_PAUSES: i64 = 3;
/// The shortest silence, and the shortest pause between sweeps.
const WAIT_MIN_MS: i64 = 3_000;
/// A restore that has read a backup just before its deletion gets this long to write one of its own.
const FIRST_SWEEP_AFTER_MS: i64 = 600_000;

/// The cluster that adopts, at one moment. It must have a backup, and all backups under its id must be its own.
pub struct Adopter {
    pub reader: Arc<Reader>,
    pub id: String,
    pub name: Option<String>,
    /// The clusters that it descends from, the nearest first.
    pub ancestors: Vec<String>,
    /// `chronik.tier.adopted.clusters`
    pub adopted: BTreeSet<String>,
    /// A monotonic clock.
    pub steady_ms: i64,
    /// How long ago a backup with this time was taken, not counting steps of the clock.
    pub age_ms: Box<dyn Fn(i64) -> i64 + Send + Sync>,
    pub grace_ms: i64,
    pub upload_interval_ms: i64,
}

/// How far the adoption of one cluster is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// No effect: the adopter was not restored from it.
    Unrelated,
    /// No effect: it is for this other cluster to adopt.
    LeftTo(String),
    /// It has written a backup since it was adopted, and may write more.
    Running,
    /// It counts as stopped if it writes no backup until this time. The adoption is recorded only then.
    Pending {
        until_ms: i64,
    },
    /// Its backups stay at least until this time.
    Waiting {
        until_ms: i64,
    },
    Retired,
}

/// What an adopter remembers between steps. After a restart, it finds all of it in the store again.
#[derive(Default)]
pub struct Adoptions {
    pub states: BTreeMap<String, Adoption>,
    /// The bytes that the last sweep has kept only for the backups of other clusters, by their ids.
    pub kept_bytes: BTreeMap<String, u64>,
    /// The setting at the last step.
    adopted: Option<BTreeSet<String>>,
    /// The newest backup of each cluster when it was first listed.
    first_seen: BTreeMap<String, BackupKey>,
    /// When a cluster has last become retired, and the last sweep since then.
    retired_ms: i64,
    swept_ms: Option<i64>,
}

impl Adoptions {
    /// Whether [`Adoptions::step`] has anything to do.
    pub fn is_due(&self, adopter: &Adopter) -> bool {
        let is_settled = |state: &Adoption| matches!(state, Adoption::Unrelated | Adoption::Retired);
        self.adopted.as_ref() != Some(&adopter.adopted)
            || !self.states.values().all(is_settled)
            || self.is_sweep_due(adopter)
    }

    /// Advances all adoptions as far as is possible now.
    ///
    /// # Errors
    /// If the store fails, or no backup of some cluster in it can be read.
    pub async fn step(&mut self, adopter: &Adopter) -> Result<(), TierError> {
        if self.adopted.as_ref() != Some(&adopter.adopted) {
            *self = Adoptions::default();
            adopter.withdraw_unlisted().await?;
        }

        for cluster in &adopter.adopted {
            if self.states.get(cluster) == Some(&Adoption::Unrelated) {
                continue;
            }
            let state = self.advance(adopter, cluster).await?;
            if state == Adoption::Retired && self.states.get(cluster) != Some(&state) {
                self.retired_ms = adopter.steady_ms;
                self.swept_ms = None;
            }
            self.states.insert(cluster.clone(), state);
        }
        self.adopted = Some(adopter.adopted.clone());

        if self.is_sweep_due(adopter) {
            self.sweep(adopter).await?;
        }
        Ok(())
    }

    /// Takes the adoption of `cluster` through steps 1 and 2 of the module's description, as far as is possible now, and
    /// returns how far it is.
    async fn advance(&mut self, adopter: &Adopter, cluster: &str) -> Result<Adoption, TierError> {
        let store = &adopter.reader.store;
        let owners = store.owners(cluster).await?;
        let backups = store.backups(cluster).await?;

        // A cluster may adopt only one that it was restored from, directly or not. A recorded adoption is not checked again.
        if !owners.has_adopter(&adopter.id) && !adopter.descends_from(cluster).await? {
            return Ok(Adoption::Unrelated);
        }
        if let Some(other) = adopter.other_adopter(cluster, &owners).await? {
            return Ok(Adoption::LeftTo(other));
        }

        let Some(newest) = backups.last() else {
            // If only the owner objects are left, an earlier version of Chronik has deleted the backups without marking the
            // cluster as retired, so that is done now. If `owners` is empty, nothing is written, so that a prefix of the
            // store that a person has deleted stays empty.
            if !owners.is_empty() {
                adopter.record(cluster, &owners).await?;
                store.retire(cluster, &owners).await?;
            }
            return Ok(Adoption::Retired);
        };

        // The first call remembers the newest backup. Another one at a later call shows that the cluster has written since.
        let first_seen = self.first_seen.entry(cluster.to_string()).or_insert_with(|| newest.clone());
        let has_written = *first_seen != *newest;
        let silence_ms = adopter.silence_ms(&backups);
        if adopter.may_be_running(&backups) {
            let pending = Adoption::Pending { until_ms: newest.taken_ms.saturating_add(silence_ms) };
            return Ok(if has_written { Adoption::Running } else { pending });
        }

        adopter.record(cluster, &owners).await?;
        let wait_ms = silence_ms.max(adopter.grace_ms);
        if (adopter.age_ms)(newest.taken_ms) < wait_ms {
            return Ok(Adoption::Waiting { until_ms: newest.taken_ms.saturating_add(wait_ms) });
        }

        // So far, its backups have kept old copies of its disks from changing the store. The retirement takes that over, so it
        // comes before their deletion.
        store.retire(cluster, &owners).await?;
        let keys: Vec<String> = backups.into_iter().map(|backup| backup.key).collect();
        store.delete(&keys).await?;
        Ok(Adoption::Retired)
    }

    fn retired(&self) -> Vec<&str> {
        let retired = self.states.iter().filter(|(_, state)| **state == Adoption::Retired);
        retired.map(|(cluster, _)| cluster.as_str()).collect()
    }

    fn is_sweep_due(&self, adopter: &Adopter) -> bool {
        let pause_ms = adopter.grace_ms.max(WAIT_MIN_MS);
        let due_ms = match self.swept_ms {
            Some(swept_ms) => swept_ms.saturating_add(pause_ms),
            None => self.retired_ms.saturating_add(pause_ms.min(FIRST_SWEEP_AFTER_MS)),
        };
        adopter.steady_ms >= due_ms && !self.retired().is_empty()
    }

    async fn sweep(&mut self, adopter: &Adopter) -> Result<(), TierError> {
        let mut needs = Needs::of(&adopter.reader, &adopter.id).await?;
        for cluster in adopter.reader.store.clusters().await? {
            if cluster != adopter.id {
                needs.add(&cluster).await?;
            }
        }

        self.kept_bytes = needs.delete_unneeded(&self.retired()).await?;
        self.kept_bytes.remove(&adopter.id);
        self.swept_ms = Some(adopter.steady_ms);
        Ok(())
    }
}

impl Adopter {
    async fn record(&self, cluster: &str, owners: &Owners) -> Result<(), TierError> {
        if owners.has_adopter(&self.id) {
            return Ok(());
        }
        self.reader.store.add_adopter(cluster, &self.id).await
    }

    /// Lets others adopt the clusters that were removed from the setting before their retirement.
    async fn withdraw_unlisted(&self) -> Result<(), TierError> {
        let store = &self.reader.store;
        for cluster in &self.ancestors {
            if !self.adopted.contains(cluster) {
                let owners = store.owners(cluster).await?;
                if owners.has_adopter(&self.id) && !owners.is_retired {
                    store.remove_adopter(cluster, &self.id).await?;
                }
            }
        }
        Ok(())
    }

    async fn descends_from(&self, cluster: &str) -> Result<bool, TierError> {
        if self.ancestors.iter().any(|ancestor| ancestor == cluster) {
            return Ok(true);
        }
        // Restores below feature level 11 have recorded only their direct source.
        Needs::of(&self.reader, &self.id).await?.has_object_of(cluster).await
    }

    /// The cluster that comes before this one in adopting `cluster`: one that has recorded its adoption, an ancestor
    /// between the two, or its successor.
    async fn other_adopter(&self, cluster: &str, owners: &Owners) -> Result<Option<String>, TierError> {
        let store = &self.reader.store;
        let between = self.ancestors.iter().take_while(|ancestor| *ancestor != cluster);
        let mut others: Vec<String> = between.chain(&owners.adopters).cloned().collect();
        let mut seen = BTreeSet::from([self.id.clone()]);

        while let Some(id) = others.pop() {
            if !seen.insert(id.clone()) {
                continue;
            }
            let Some(other) = store.cluster(&id).await? else {
                // It is retired, and its own adopter takes its place.
                others.extend(store.owners(&id).await?.adopters);
                continue;
            };
            if self.yields_to(&other, owners).await? {
                return Ok(Some(id));
            }
        }
        if owners.has_adopter(&self.id) { Ok(None) } else { self.running_successor(cluster).await }
    }

    /// A running cluster that was restored from `cluster` under its name, unless this one has that name, too. This one
    /// is a drill then.
    async fn running_successor(&self, cluster: &str) -> Result<Option<String>, TierError> {
        let store = &self.reader.store;
        let Some(source) = store.cluster(cluster).await?.filter(|source| source.name != self.name) else {
            return Ok(None);
        };
        for id in store.clusters().await? {
            if id != self.id
                && self.may_be_running(&store.backups(&id).await?)
                && let Some(other) = store.cluster(&id).await?
                && other.name == source.name
                && other.ancestors.contains(&source.id)
            {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    async fn yields_to(&self, other: &StoredCluster, owners: &Owners) -> Result<bool, TierError> {
        if other.ancestors.contains(&self.id) {
            return Ok(false);
        }
        if self.ancestors.contains(&other.id) {
            // Only a successor takes over. A drill has another name, or runs beside its source.
            let is_successor = other.name == self.name || self.adopted.contains(&other.id);
            let backups = self.reader.store.backups(&other.id).await?;
            return Ok(!is_successor || self.may_be_running(&backups));
        }
        // If both have recorded an adoption, the lower id keeps it.
        Ok(!owners.has_adopter(&self.id) || other.id < self.id)
    }

    fn may_be_running(&self, backups: &[BackupKey]) -> bool {
        backups.last().is_some_and(|newest| (self.age_ms)(newest.taken_ms) < self.silence_ms(backups))
    }

    /// How long after the last of these backups their cluster counts as stopped.
    fn silence_ms(&self, backups: &[BackupKey]) -> i64 {
        // An idle cluster writes a backup in each upload interval, which may be longer than this one's.
        let pauses_ms =
            backups.windows(2).rev().take(3).map(|pair| pair[1].taken_ms.saturating_sub(pair[0].taken_ms));
        let pause_ms = pauses_ms.min().unwrap_or(0).max(self.upload_interval_ms);
        pause_ms.saturating_mul(SILENT_PAUSES).max(WAIT_MIN_MS)
    }
}
