//! The empty objects that say who may change a cluster's prefix.

use chronik_base_protocol::ids::Uuid;

use crate::{Store, TierError, owners_key};

const ADOPTER: &str = "adopter-";
const RETIRED: &str = "retired";

/// The owner objects of one cluster id.
#[derive(Debug, Default)]
pub struct Owners {
    /// The random names with which clusters of this id have claimed the store.
    names: Vec<String>,
    /// When the first of them did, by the store's clock.
    pub claimed_ms: Option<i64>,
    /// The ids of the clusters that have adopted it.
    pub adopters: Vec<String>,
    /// Whether an adopter has begun to delete its backups. It must never change the store again.
    pub is_retired: bool,
}

impl Owners {
    pub fn contains(&self, owner: Uuid) -> bool {
        !self.is_retired && self.names.contains(&owner.to_string())
    }

    /// Whether no other cluster with this id has used the store.
    pub fn is_free_for(&self, owner: Uuid) -> bool {
        !self.is_retired && self.names.iter().all(|name| *name == owner.to_string())
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_retired && self.names.is_empty()
    }

    pub(crate) fn has_adopter(&self, cluster: &str) -> bool {
        self.adopters.iter().any(|adopter| adopter == cluster)
    }
}

fn key(cluster: &str, name: &str) -> String {
    format!("{}/{name}", owners_key(cluster))
}

pub fn adopter_key(cluster: &str, adopter: &str) -> String {
    key(cluster, &format!("{ADOPTER}{adopter}"))
}

impl Store {
    pub async fn owners(&self, cluster: &str) -> Result<Owners, TierError> {
        let mut owners = Owners::default();
        for object in self.list(&owners_key(cluster)).await? {
            if let Some(adopter) = object.name().strip_prefix(ADOPTER) {
                owners.adopters.push(adopter.to_string());
            } else if object.name() == RETIRED {
                owners.is_retired = true;
            } else {
                owners.names.push(object.name().to_string());
                owners.claimed_ms = Some(object.modified_ms.min(owners.claimed_ms.unwrap_or(i64::MAX)));
            }
        }
        Ok(owners)
    }

    pub async fn add_owner(&self, cluster: &str, owner: Uuid) -> Result<(), TierError> {
        self.put(&key(cluster, &owner.to_string()), Vec::new()).await
    }

    pub(crate) async fn add_adopter(&self, cluster: &str, adopter: &str) -> Result<(), TierError> {
        self.put(&adopter_key(cluster, adopter), Vec::new()).await
    }

    pub(crate) async fn remove_adopter(&self, cluster: &str, adopter: &str) -> Result<(), TierError> {
        self.delete(&[adopter_key(cluster, adopter)]).await
    }

    /// Fences all disks of a cluster. Earlier versions do not know the marker, but stop writing when their owner object is gone.
    pub(crate) async fn retire(&self, cluster: &str, owners: &Owners) -> Result<(), TierError> {
        if !owners.is_retired {
            self.put(&key(cluster, RETIRED), Vec::new()).await?;
        }
        let keys: Vec<String> = owners.names.iter().map(|name| key(cluster, name)).collect();
        self.delete(&keys).await
    }
}
