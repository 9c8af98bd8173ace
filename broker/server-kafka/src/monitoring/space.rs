//! Measures the size of topics, and the free space of the disks.

use std::sync::Arc;

use chronik_cluster_monitoring::metrics::Space;
use chronik_cluster_peer::message::monitoring::DiskSpace;
use chronik_store_disk::capacity::Capacity;

use crate::broker::Broker;

pub async fn measure(broker: Arc<Broker>) -> Space {
    // It asks the file systems.
    tokio::task::spawn_blocking(move || of(&broker)).await.unwrap_or_default()
}

fn of(broker: &Broker) -> Space {
    let image = broker.metadata.image();
    let config = &broker.config;
    let topics = image.topics().filter_map(|topic| {
        let replicas =
            (0..).zip(&topic.partitions).filter_map(|(index, _)| broker.local_replica(topic, index).ok());
        let sizes =
            replicas.filter_map(|replica| broker.logs.partition(replica.id)).map(|log| log.size_bytes());
        Some((topic.id, sizes.reduce(u64::saturating_add)?))
    });

    let dirs = [("data", &config.data_dir), ("wal", &config.wal_dir), ("metadata", &config.metadata_dir)];
    let disks = dirs.into_iter().filter_map(|(name, dir)| {
        let Capacity { free_bytes, size_bytes } = Capacity::known(dir)?;
        Some(DiskSpace { dir: name.to_string(), free_bytes, size_bytes })
    });
    Space { topics: topics.collect(), disks: disks.collect() }
}
