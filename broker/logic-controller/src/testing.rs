//! Images for the tests of this crate and others.

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, TopicId, TopicIdPartition, Uuid};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::testing::without_brokers;
pub use chronik_logic_data::metadata::testing::{apply, apply_with_changes, broker_ids, with_setting};
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};

use super::replicas::all_partitions;
use super::{
    Comparison, ControllerError, Intent, IsrChange, LeaseRequest, LogReport, NewTopic, Reassign,
    Registration, Sessions, acquire_lease, change_isrs, create_topics, elect_longest, reassign,
    register_broker, unfence_broker,
};

/// The request of a broker that starts, always on the same disk.
pub fn registration(id: i32) -> Registration {
    static STARTS: AtomicU64 = AtomicU64::new(0);
    let disk = DiskUuid(Uuid::from_u128(0xd15c_0000 + id as u128));
    Registration {
        cluster_id: "c".to_string(),
        broker_id: BrokerId(id),
        incarnation: Uuid::from_u128(STARTS.fetch_add(1, Ordering::Relaxed).into()),
        disk_uuid: disk,
        wal_disk_uuid: disk,
        listeners: Vec::new(),
        rack: None,
        damaged: Default::default(),
        losses: Default::default(),
        log_dir: None,
        start: None,
        is_restored: false,
        clean_stop: None,
    }
}

/// A new cluster of unfenced brokers with these racks; the image is that of the first broker.
pub fn cluster(brokers: &[(i32, Option<&str>)]) -> MetadataImage {
    founded_at(FEATURE_LEVEL, brokers)
}

/// Like [`cluster`], with an older feature level.
pub fn founded_at(level: u16, brokers: &[(i32, Option<&str>)]) -> MetadataImage {
    let mut image = without_brokers(level, BrokerId(brokers[0].0));
    for (id, rack) in brokers {
        let request = Registration { rack: rack.map(str::to_string), ..registration(*id) };
        image = registered(&image, &request);
    }
    image
}

/// The image after this registration, with the broker unfenced.
pub fn registered(image: &MetadataImage, request: &Registration) -> MetadataImage {
    let (records, epoch) = register_broker(image, request).unwrap();
    let image = apply(image, &records);
    apply(&image, &unfence_broker(&image, request.broker_id, epoch.unwrap()).unwrap().0)
}

/// The image with this broker fenced.
pub fn stopped(image: &MetadataImage, id: i32) -> MetadataImage {
    let epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
    apply(image, &super::fence_broker(image, BrokerId(id), epoch, &[]).unwrap().0)
}

/// The image with a topic of one partition on these brokers.
pub fn replicated(image: &MetadataImage, name: &str, replicas: &[i32], min_isr: u32) -> MetadataImage {
    let assignments = vec![(0, replicas.iter().map(|id| BrokerId(*id)).collect())];
    let configs = vec![("min.insync.replicas".to_string(), Some(min_isr.to_string()))];
    with_topics(image, &[NewTopic { assignments, configs, ..topic(name, -1) }])
}

/// Topic ids 1, 2, 3, …
pub fn ids(from: u128) -> impl FnMut() -> TopicId {
    let mut last = from - 1;
    move || {
        last += 1;
        TopicId(Uuid::from_u128(last))
    }
}

pub fn topic(name: &str, num_partitions: i32) -> NewTopic {
    NewTopic { name: name.to_string(), num_partitions, replication_factor: -1, ..NewTopic::default() }
}

/// The image with these topics; each must be created.
pub fn with_topics(image: &MetadataImage, topics: &[NewTopic]) -> MetadataImage {
    let mut next = ids(1000 + image.topic_count() as u128);
    let (records, results) = create_topics(image, topics, Intent::Apply, &mut next);
    for (name, result) in results {
        result.unwrap_or_else(|e| panic!("{name}: {e}"));
    }
    apply(image, &records)
}

/// A new cluster of the brokers 1 to `count`.
pub fn brokers(count: i32) -> MetadataImage {
    let brokers: Vec<_> = (1..=count).map(|id| (id, None)).collect();
    cluster(&brokers)
}

/// The image in which this operation has the lease for a second, and its number.
pub fn leased(image: &MetadataImage, operation: &str) -> Result<(MetadataImage, u64), ControllerError> {
    let request = LeaseRequest { cluster_uid: String::new(), operation_id: operation.into(), ttl_ms: 1_000 };
    acquire_lease(image, &request).map(|(records, lease)| (apply(image, &records), lease.number))
}

/// The image when nothing is due any more. Each step is made by a new controller, which has read a snapshot.
pub fn settled(image: &MetadataImage) -> MetadataImage {
    let restored = MetadataImage::from_records(image.local().clone(), image.offset(), &image.to_records());
    assert_eq!(restored.as_ref(), Ok(image));
    let mut records = Sessions::new(6_000, 0).next(image, 0).unwrap();
    if records.is_empty() {
        records = crate::evacuate(image).unwrap();
    }
    if records.is_empty() { image.clone() } else { settled(&apply(image, &records)) }
}

/// The image after the running replicas have reported equal logs, wherever a comparison is awaited.
pub fn with_equal_logs_compared(image: &MetadataImage) -> MetadataImage {
    let report = |broker_id: &BrokerId| {
        let broker_epoch = image.broker(*broker_id).filter(|broker| broker.is_active())?.broker_epoch;
        Some(LogReport {
            broker_id: *broker_id,
            broker_epoch,
            log_start: 0,
            end: 0,
            epochs: Vec::new(),
            committed: 0,
            is_damaged: false,
        })
    };
    let comparisons: Vec<Comparison> = all_partitions(image)
        .map(|(topic, partition, p)| Comparison {
            partition: TopicIdPartition { topic_id: topic.id, partition },
            leader_epoch: p.leader_epoch,
            reports: p.replicas.iter().filter_map(report).collect(),
        })
        .collect();
    apply(image, &elect_longest(image, &comparisons).0)
}

/// The partition `t-0`, which the following functions are about.
pub fn partition(image: &MetadataImage) -> &PartitionImage {
    &image.topic("t").unwrap().partitions[0]
}

pub fn shown(image: &MetadataImage) -> String {
    let p = partition(image);
    let digits = |ids: &[BrokerId]| ids.iter().map(BrokerId::to_string).collect::<String>();
    let moving = if p.reassignment.is_some() { " moving" } else { "" };
    format!("on {}{moving}, in sync {}, led by {}", digits(&p.replicas), digits(&p.isr), p.leader)
}

pub fn reassigned(image: &MetadataImage, target: &[i32]) -> MetadataImage {
    let request =
        Reassign { topic: "t".into(), partition: 0, target: Some(broker_ids(target)), is_planned: false };
    let (records, results) = reassign(image, &[request], true);
    assert_eq!(results, [Ok(())]);
    apply(image, &records)
}

/// The image after the leader has proposed these in-sync replicas.
pub fn try_in_sync(image: &MetadataImage, isr: &[i32]) -> Result<MetadataImage, ControllerError> {
    let (p, epoch) = (partition(image), |id| image.broker(id).unwrap().broker_epoch);
    let change = IsrChange {
        partition: TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 },
        leader_epoch: p.leader_epoch,
        partition_epoch: p.partition_epoch,
        acks: None,
        isr: broker_ids(isr).into_iter().map(|id| (id, epoch(id))).collect(),
    };
    let (records, mut results) = change_isrs(image, p.leader, epoch(p.leader), &[change])?;
    results.remove(0).map(|()| apply(image, &records))
}

pub fn in_sync(image: &MetadataImage, isr: &[i32]) -> MetadataImage {
    try_in_sync(image, isr).unwrap()
}
