//! The layout of the keys below the prefix of `chronik.tier.url`.
//!
//! ```text
//! CLUSTER/owner/UUID                                       tells clusters with the same id apart
//! CLUSTER/owner/adopter-CLUSTER, CLUSTER/owner/retired     its adoption
//! CLUSTER/metadata/OFFSET-TOKEN-TIME                       backups
//! CLUSTER/topics/TOPIC_ID/PARTITION/BASE-END-GENERATION-…  records
//! CLUSTER/copies/topics/…                                  objects of other clusters, after a restore to an earlier time
//! ```

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::tier::{CopiedObjects, ObjectId, TierState};

pub fn owners_key(cluster: &str) -> String {
    format!("{cluster}/owner")
}

pub fn backups_key(cluster: &str) -> String {
    format!("{cluster}/metadata")
}

/// The prefix of the objects that a cluster has copied from another one. It takes the place of the cluster's id in their keys.
pub fn copies_key(cluster: &str) -> String {
    format!("{cluster}/copies")
}

pub fn topics_key(cluster: &str) -> String {
    format!("{cluster}/topics")
}

pub fn topic_key(cluster: &str, directory: TopicId) -> String {
    format!("{}/{directory}", topics_key(cluster))
}

/// Where the objects of a partition are, within the prefix of each cluster that has written some.
#[derive(Clone, Debug)]
pub struct Directory {
    pub topic: TopicId,
    pub partition: i32,
    pub copied: Option<CopiedObjects>,
}

impl Directory {
    pub fn of(state: &TierState, partition: i32) -> Directory {
        Directory { topic: state.directory, partition, copied: state.copied.clone() }
    }

    pub fn key(&self, cluster: &str) -> String {
        format!("{}/{}", topic_key(cluster, self.topic), self.partition)
    }

    pub fn object_key(&self, id: &ObjectId) -> String {
        match &self.copied {
            Some(copied) if id.end <= copied.end => {
                format!("{}/{}", self.key(&copies_key(&copied.cluster)), id.name())
            }
            _ => format!("{}/{}", self.key(&id.cluster), id.name()),
        }
    }
}
