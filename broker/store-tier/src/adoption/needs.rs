//! Which objects of a retired cluster the other clusters still need.
//!
//! A cluster gets objects of others only when it is restored, and needs fewer of them as time passes. So its oldest
//! backup refers to all that its later backups and its brokers need.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use chronik_logic_data::tier::{ObjectId, TierState};
use futures::future::try_join_all;

use crate::store::Listed;
use crate::{Directory, Reader, TierError, backups_key, copies_key, topics_key};

/// How many objects are looked up in manifests at the same time.
const LOOKUPS_MAX: usize = 64;

/// A partition in the oldest backup of a cluster.
struct BackedUpPartition {
    cluster: String,
    dir: Directory,
    state: Arc<TierState>,
}

pub struct Needs {
    reader: Arc<Reader>,
    /// By the key of their directory without a cluster's prefix, in the order in which the clusters were added.
    partitions: HashMap<String, Vec<BackedUpPartition>>,
}

fn prefixes(cluster: &str) -> [String; 2] {
    [cluster.to_string(), copies_key(cluster)]
}

impl Needs {
    /// The needs of a cluster that must have a backup.
    pub async fn of(reader: &Arc<Reader>, cluster: &str) -> Result<Needs, TierError> {
        let mut needs = Needs { reader: reader.clone(), partitions: HashMap::new() };
        if needs.add(cluster).await? { Ok(needs) } else { Err(TierError::Missing(backups_key(cluster))) }
    }

    /// Adds the needs of a cluster. Returns whether it has a backup.
    pub async fn add(&mut self, cluster: &str) -> Result<bool, TierError> {
        let Some((backup, key)) = self.reader.store.oldest_backup(cluster).await? else { return Ok(false) };
        let image = backup.image().map_err(|e| TierError::Damaged(key, e))?;

        for (id, state) in &image.tier().states {
            let is_expired =
                image.tier().deleted_topics.get(&id.topic_id).is_some_and(|topic| topic.is_expired);
            if !is_expired {
                let dir = Directory::of(state, id.partition);
                let partitions = self.partitions.entry(dir.key("")).or_default();
                partitions.push(BackedUpPartition {
                    cluster: cluster.to_string(),
                    dir,
                    state: state.clone(),
                });
            }
        }
        Ok(true)
    }

    /// Whether a manifest shows that an object of this cluster is needed.
    pub async fn has_object_of(&self, cluster: &str) -> Result<bool, TierError> {
        let mut listing = self.reader.store.listing(&topics_key(cluster))?;
        while let Some(page) = listing.next_page().await? {
            for object in &page {
                for partition in self.partitions_of(cluster, object) {
                    if self.refers_to(partition, object).await? == Some(true) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Deletes the objects of `retired` clusters that nobody needs. Returns the bytes of the others, by the first
    /// cluster that needs them.
    pub async fn delete_unneeded(&self, retired: &[&str]) -> Result<BTreeMap<String, u64>, TierError> {
        let mut kept_bytes = BTreeMap::new();
        for cluster in retired {
            for prefix in prefixes(cluster) {
                let mut listing = self.reader.store.listing(&topics_key(&prefix))?;
                while let Some(page) = listing.next_page().await? {
                    self.delete_from_page(&prefix, &page, &mut kept_bytes).await?;
                }
            }
        }
        Ok(kept_bytes)
    }

    async fn delete_from_page(
        &self,
        prefix: &str,
        page: &[Listed],
        kept_bytes: &mut BTreeMap<String, u64>,
    ) -> Result<(), TierError> {
        let mut unneeded = Vec::new();
        for objects in page.chunks(LOOKUPS_MAX) {
            let clusters = try_join_all(objects.iter().map(|object| self.needed_by(prefix, object))).await?;
            for (object, cluster) in objects.iter().zip(clusters) {
                match cluster {
                    Some(cluster) => *kept_bytes.entry(cluster.to_string()).or_default() += object.size,
                    None => unneeded.push(object.key.clone()),
                }
            }
        }
        self.reader.store.delete(&unneeded).await
    }

    /// The first cluster that may need an object. A lost manifest can be put back, so what it may list stays.
    async fn needed_by(&self, prefix: &str, object: &Listed) -> Result<Option<&str>, TierError> {
        for partition in self.partitions_of(prefix, object) {
            if self.refers_to(partition, object).await? != Some(false) {
                return Ok(Some(&partition.cluster));
            }
        }
        Ok(None)
    }

    fn partitions_of(&self, prefix: &str, object: &Listed) -> &[BackedUpPartition] {
        let path = object.key.strip_prefix(prefix).and_then(|path| path.rsplit_once('/'));
        path.and_then(|(dir, _)| self.partitions.get(dir)).map_or(&[], Vec::as_slice)
    }

    /// `None` if that cannot be found out.
    async fn refers_to(
        &self,
        partition: &BackedUpPartition,
        object: &Listed,
    ) -> Result<Option<bool>, TierError> {
        let BackedUpPartition { dir, state, .. } = partition;
        let Some(id) = ObjectId::parse(Arc::default(), object.name(), object.size) else { return Ok(None) };
        let Some(head) = state.head.as_ref().filter(|_| id.end > state.start && id.base < state.end()) else {
            return Ok(Some(false));
        };

        // Until all objects are copied, both originals and copies are needed.
        let is_same = |listed: &ObjectId| match state.copy_until {
            Some(_) => listed.name() == id.name(),
            None => dir.object_key(listed) == object.key,
        };
        match self.reader.find(dir, &head.page, id.base.max(state.start), |_| true).await {
            Ok(entries) => Ok(Some(entries.first().is_some_and(|entry| is_same(&entry.object)))),
            Err(e) if e.is_lost_object() => Ok(None),
            Err(e) => Err(e),
        }
    }
}
