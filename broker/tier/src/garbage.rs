//! Finds the objects of a partition that nothing can refer to any more (invariant 28).

use std::sync::Arc;

use chronik_core::planted::Bug;
use chronik_core::tier::{Mark, ObjectId};

use crate::{Directory, Reader, Store, TierError};

impl Store {
    /// The objects that one cluster has written for a partition, ordered by their first offsets.
    pub async fn objects(&self, cluster: &str, dir: Directory) -> Result<Vec<ObjectId>, TierError> {
        let (listed, cluster) = (self.list(&dir.key(cluster)).await?, Arc::<str>::from(cluster));
        Ok(listed.iter().filter_map(|it| ObjectId::parse(cluster.clone(), it.name(), it.size)).collect())
    }
}

impl Reader {
    /// The keys of the objects that were garbage at the time of a mark: of the cluster `own`, and of `adopted` ones.
    pub async fn garbage(
        self: &Arc<Self>,
        dir: Directory,
        mark: &Mark,
        own: &str,
        adopted: &[String],
    ) -> Result<Vec<String>, TierError> {
        let mut objects = self.store.objects(own, dir).await?;
        // Later ones may have been committed since.
        objects.retain(|id| id.generation < mark.generation);
        for cluster in adopted {
            objects.extend(self.store.objects(cluster, dir).await?);
        }
        objects.sort_by_key(|id| (id.base, id.end));
        let (mut garbage, mut reached) = (Vec::new(), 0);
        let page = mark.page.as_ref();
        for (at, id) in objects.iter().enumerate() {
            let last = if Bug::LiveObjectSwept.is_planted() { id.base } else { id.end };
            let overlaps = id.base < reached || objects.get(at + 1).is_some_and(|next| next.base < id.end);
            reached = reached.max(id.end);
            let is_garbage = match page.filter(|page| last > mark.start && id.base < page.extent.end) {
                None => true,
                // Mostly there is only one object for an offset, and the manifest need not be read.
                Some(_) if !overlaps => false,
                Some(page) => match self.find(dir, page, id.base.max(mark.start), |_| true).await {
                    Ok(found) => {
                        found.first().is_none_or(|entry| dir.object_key(&entry.object) != dir.object_key(id))
                    }
                    Err(e) if e.is_lost_object() => false,
                    Err(e) => return Err(e),
                },
            };
            garbage.extend(is_garbage.then(|| dir.object_key(id)));
        }
        Ok(garbage)
    }
}
