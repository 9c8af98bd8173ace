//! A restored cluster deletes the objects of the clusters in `chronik.tier.adopted.clusters` like its own, once these have stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_core::metadata::config::table::BrokerSetting;
use chronik_core::metadata::config::tier::ADOPTED;
use chronik_storage::handle::Logs;
use chronik_tier::{BackupKey, Directory, Ownership, backups_key, copies_key, topics_key};
use tokio::time::sleep;

use super::{FAILURE_SHOWN, Failure, Retry, Tier};

/// A cluster counts as stopped when it has written no backup for this many of its usual pauses, and at least for `SILENT_MIN`.
const SILENT_PAUSES: i64 = 3;
const SILENT_MIN: Duration = Duration::from_secs(3);

impl Tier {
    pub(super) fn adopted(&self) -> Vec<String> {
        let image = self.metadata.image();
        let ids = BrokerSetting::named(ADOPTED).value(&image).split(',');
        ids.filter(|id| !id.is_empty() && **id != *self.cluster_id).map(str::to_string).collect()
    }

    fn may_be_running(&self, backups: &[BackupKey]) -> bool {
        // An idle cluster writes a backup in each upload interval, which may be longer than this one's.
        let pauses_ms =
            backups.windows(2).rev().take(3).map(|pair| pair[1].taken_ms.saturating_sub(pair[0].taken_ms));
        let pause_ms = pauses_ms
            .min()
            .unwrap_or(0)
            .max(self.upload_interval().as_millis().try_into().unwrap_or(i64::MAX));
        let silent_ms = pause_ms.saturating_mul(SILENT_PAUSES).max(SILENT_MIN.as_millis() as i64);
        backups.last().is_some_and(|newest| self.logs.clock().now().age_ms(newest.taken_ms) < silent_ms)
    }

    /// The prefixes below which this cluster deletes objects.
    pub(super) async fn owned_prefixes(&self) -> Result<Vec<(String, Ownership)>, Failure> {
        let mut prefixes = vec![(self.cluster_id.to_string(), Ownership::Own)];
        if self.metadata.image().tier().restore.is_some() {
            prefixes.push((copies_key(&self.cluster_id), Ownership::Copied));
        }
        for cluster in self.adopted() {
            if self.may_be_running(&self.store.backups(&cluster).await?) {
                return Err(Failure::Stale(format!("the adopted cluster {cluster} may still be running")));
            }
            prefixes.extend([copies_key(&cluster), cluster].map(|prefix| (prefix, Ownership::Adopted)));
        }
        Ok(prefixes)
    }

    /// As the active controller, deletes the objects of adopted clusters that no partition's sweep covers. Runs until it is dropped.
    pub(super) async fn clean_up_adopted(&self) {
        let (mut retry, mut first_seen, mut done) = (Retry::new(), BTreeMap::new(), BTreeSet::new());
        loop {
            self.wait_until_active().await;
            for cluster in self.adopted() {
                if !done.contains(&cluster) {
                    let result =
                        self.delete_leftovers(&cluster, first_seen.entry(cluster.clone()).or_default()).await;
                    if retry.check(self, format!("adopt cluster {cluster}"), result).await == Some(true) {
                        done.insert(cluster);
                    }
                }
            }
            sleep(self.upload_interval().min(FAILURE_SHOWN / 2)).await;
        }
    }

    /// Deletes a cluster's backups, and its objects of partitions that this cluster does not have. Returns whether that is done.
    async fn delete_leftovers(
        &self,
        cluster: &str,
        first_seen: &mut Option<BackupKey>,
    ) -> Result<bool, Failure> {
        self.check_mounted().await?;
        let backups = self.store.backups(cluster).await?;
        if let Some(newest) = backups.last() {
            let has_written = first_seen.get_or_insert_with(|| newest.clone()) != newest;
            match self.may_be_running(&backups) {
                true if has_written => {
                    return Err(Failure::Other(format!(
                        "it is still running, so no objects are deleted. Stop it, or remove it from {ADOPTED}"
                    )));
                }
                may_be_running if may_be_running || !self.is_grace_over(newest.taken_ms) => return Ok(false),
                _ => {}
            }
        }
        let image = self.current_image().await?;
        // A wrong id must not erase an unrelated cluster.
        if !image.tier().restore.iter().flat_map(|it| it.ancestors()).any(|id| id == cluster) {
            return Ok(true);
        }
        if self.own_backups().await?.is_empty() {
            return Ok(false);
        }
        let _permit = self.sweeps.acquire().await;
        self.store.delete_where(&backups_key(cluster), |_| true).await?;
        for prefix in [cluster, &copies_key(cluster)] {
            let used = BTreeSet::from_iter(
                image.tier().states.iter().map(|(id, it)| Directory::of(it, id.partition).key(prefix)),
            );
            let is_unused = |key: &str| key.rsplit_once('/').is_some_and(|(dir, _)| !used.contains(dir));
            self.store.delete_where(&topics_key(prefix), is_unused).await?;
        }
        Ok(true)
    }
}
