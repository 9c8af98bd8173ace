//! Where the replicas are, according to one broker.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{BrokerId, MetadataRequest};

use crate::clients::Route;
use crate::os::HostId;
use crate::run::Run;

/// No partition has more, unless it is moving.
pub const REPLICAS: usize = 3;

/// A topic's name and a partition's index.
pub type Key = (String, i32);
pub type View = BTreeMap<Key, MetadataResponsePartition>;

pub async fn look(route: &mut Route) -> View {
    loop {
        if let Some(metadata) = route.call(12, &MetadataRequest::default().with_topics(None)).await {
            let mut view = View::new();
            for topic in metadata.topics {
                let name = topic.name.map(|name| name.0.to_string()).unwrap_or_default();
                view.extend(topic.partitions.into_iter().map(|p| ((name.clone(), p.partition_index), p)));
            }
            return view;
        }
        route.move_on().await;
    }
}

pub fn host(id: &BrokerId) -> HostId {
    id.0 as HostId
}

/// Where a partition with [`REPLICAS`] replicas is, or is moving to. The brokers that it leaves are listed last.
pub fn target_of(p: &MetadataResponsePartition) -> impl Iterator<Item = HostId> {
    p.replica_nodes.iter().take(REPLICAS).map(host)
}

/// The number of racks that these brokers are in.
pub fn racks_among(run: &Run, brokers: impl Iterator<Item = HostId>) -> usize {
    BTreeSet::from_iter(brokers.map(|id| run.cluster.rack(id))).len()
}

pub fn racks_of(run: &Run, p: &MetadataResponsePartition) -> usize {
    racks_among(run, target_of(p))
}
