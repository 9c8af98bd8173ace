//! Invariant 13, and other properties that must hold for any sequence of controller decisions.

use std::sync::Arc;

use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
use chronik_base_protocol::ids::{BrokerId, DiskUuid, TopicId, Uuid};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::record::MetadataError;
use chronik_logic_data::metadata::*;
use proptest::prelude::*;

use crate::{Intent, NewPartitions, NewTopic, Registration, TopicRef};

#[derive(Clone, Debug)]
enum Op {
    Register(i32),
    Fence(i32),
    Unfence(i32),
    Unregister(i32),
    Move(i32, u16, bool),
    Create { name: usize, partitions: i32, factor: i16, setting: Option<usize> },
    Delete(usize),
    Grow(usize, i32),
    Alter(usize, usize, bool),
    ProducerIds(i32),
}

const NAMES: [&str; 4] = ["a", "b.c", "b_c", "__consumer_offsets"];

/// Some are valid for topics, some for brokers, some for groups, and some for none of them.
const SETTINGS: [(&str, &str); 11] = [
    ("interval.ms", "1000"),
    ("segment.bytes", "2000000"),
    ("chronik.wal.profile", "mine"),
    ("chronik.wal.profile.mine.max.delay.us", "7"),
    ("chronik.wal.profile.low.ack", "buffered"),
    ("message.max.bytes", "5000"),
    ("max.message.bytes", "4000"),
    ("cleanup.policy", "compact"),
    ("min.insync.replicas", "2"),
    ("consumer.session.timeout.ms", "50000"),
    ("group.consumer.assignment.interval.ms", "20"),
];

fn op() -> impl Strategy<Value = Op> {
    let (broker, name, setting) = (1..4i32, 0..NAMES.len(), 0..SETTINGS.len());
    prop_oneof![
        2 => broker.clone().prop_map(Op::Register),
        1 => broker.clone().prop_map(Op::Fence),
        1 => broker.clone().prop_map(Op::Unfence),
        1 => broker.clone().prop_map(Op::Unregister),
        1 => (broker.clone(), 1..3u16, any::<bool>()).prop_map(|(id, port, rack)| Op::Move(id, port, rack)),
        4 => (name.clone(), 1..4i32, 1..3i16, proptest::option::of(setting.clone()))
            .prop_map(|(name, partitions, factor, setting)| Op::Create { name, partitions, factor, setting }),
        1 => name.clone().prop_map(Op::Delete),
        1 => (name, 1..6i32).prop_map(|(name, count)| Op::Grow(name, count)),
        4 => (0..NAMES.len() + 4, setting, any::<bool>()).prop_map(|(on, s, set)| Op::Alter(on, s, set)),
        1 => broker.prop_map(Op::ProducerIds),
    ]
}

/// The records that the controller returns; none if it rejects the request.
fn decide(image: &MetadataImage, op: &Op, fresh: &mut dyn FnMut() -> TopicId) -> Vec<MetadataRecord> {
    let epoch = |id: &i32| image.broker(BrokerId(*id)).map(|b| b.broker_epoch).unwrap_or_default();
    match op {
        Op::Register(id) => {
            let disk = DiskUuid(Uuid::from_u128(*id as u128));
            let request = Registration {
                cluster_id: "c".to_string(),
                broker_id: BrokerId(*id),
                incarnation: Uuid::from_u128(image.offset().into()),
                disk_uuid: disk,
                wal_disk_uuid: disk,
                listeners: vec![Listener {
                    name: "PLAINTEXT".to_string(),
                    host: "h".to_string(),
                    port: 9092,
                    security_protocol: SecurityProtocol::Plaintext,
                }],
                rack: (*id > 1).then(|| "r".to_string()),
                damaged: Default::default(),
                losses: Default::default(),
                log_dir: None,
                start: None,
                is_restored: false,
                clean_stop: None,
            };
            crate::register_broker(image, &request).map(|(r, _)| r)
        }
        Op::Fence(id) => crate::fence_broker(image, BrokerId(*id), epoch(id), &[]).map(|(r, _)| r),
        Op::Unfence(id) => crate::unfence_broker(image, BrokerId(*id), epoch(id)).map(|(r, _)| r),
        Op::Unregister(id) => crate::unregister_broker(image, BrokerId(*id)).map(|(r, _)| r),
        Op::Move(id, port, rack) => {
            let listeners = [Listener {
                name: "PLAINTEXT".to_string(),
                host: "elsewhere".to_string(),
                port: *port,
                security_protocol: SecurityProtocol::Plaintext,
            }];
            let rack = rack.then_some("elsewhere");
            let moved = crate::change_registration(image, BrokerId(*id), epoch(id), &listeners, rack);
            moved.map(|(r, _)| r)
        }
        Op::Create { name, partitions, factor, setting } => {
            let setting = setting.map(|s| (SETTINGS[s].0.to_string(), Some(SETTINGS[s].1.to_string())));
            let new = NewTopic {
                name: NAMES[*name].to_string(),
                num_partitions: *partitions,
                replication_factor: *factor,
                assignments: Vec::new(),
                configs: setting.into_iter().collect(),
            };
            Ok(crate::create_topics(image, &[new], Intent::Apply, fresh).0)
        }
        Op::Delete(name) => Ok(crate::delete_topics(image, &[TopicRef::Name(NAMES[*name].to_string())]).0),
        Op::Grow(name, count) => {
            let name = NAMES[*name].to_string();
            let request = [NewPartitions { name, count: *count, assignments: None }];
            Ok(crate::create_partitions(image, &request, Intent::Apply).0)
        }
        Op::Alter(on, setting, set) => {
            let resource = match NAMES.get(*on) {
                Some(name) => ConfigResource::Topic(name.to_string()),
                None if *on == NAMES.len() => ConfigResource::BrokerDefault,
                None if *on == NAMES.len() + 1 => ConfigResource::Group("g".to_string()),
                None if *on == NAMES.len() + 2 => ConfigResource::ClientMetrics("m".to_string()),
                None => ConfigResource::Broker(BrokerId(1)),
            };
            let (name, value) = SETTINGS[*setting];
            let op = if *set { AlterOp::Set } else { AlterOp::Delete };
            let op = ConfigOp { name: name.to_string(), op, value: Some(value.to_string()) };
            Ok(crate::incremental_alter_configs(image, &[(resource, vec![op])], Intent::Apply).0)
        }
        Op::ProducerIds(id) => crate::allocate_producer_ids(image, BrokerId(*id), epoch(id)).map(|(r, _)| r),
    }
    .unwrap_or_default()
}

fn local() -> Arc<LocalConfig> {
    Arc::new(LocalConfig { broker_id: BrokerId(1), ..LocalConfig::default() })
}

fn step(image: &MetadataImage, records: &[MetadataRecord]) -> (MetadataImage, Changes) {
    let mut delta = MetadataDelta::new(image);
    for record in records {
        delta.replay(record).unwrap();
    }
    delta.finish(image.offset() + 1)
}

/// Checks invariants 5 and 8, and that a partition's replica sets are consistent.
fn check(before: &MetadataImage, after: &MetadataImage) {
    for topic in after.topics() {
        for (number, p) in topic.partitions.iter().enumerate() {
            let fenced = |id: &BrokerId| after.broker(*id).is_none_or(|b| b.fenced);
            assert!(p.isr.iter().chain(&p.elr).all(|id| p.replicas.contains(id)), "{p:?}");
            assert!(!p.isr.iter().any(fenced), "invariant 8: {p:?}");
            assert!(p.leader.0 == -1 || p.isr.contains(&p.leader), "invariant 8: {p:?}");
            assert!(p.leader.0 != -1 || p.isr.is_empty(), "a leader is available: {p:?}");
            let is_committing = p.isr.len() >= topic.min_in_sync(p);
            assert!(p.elr.is_empty() || !is_committing, "others do not have all committed records: {p:?}");
            let old = before.topic_by_id(topic.id).and_then(|t| t.partitions.get(number));
            if let Some(old) = old {
                assert!(p.leader_epoch >= old.leader_epoch && p.partition_epoch >= old.partition_epoch);
                assert!(p.leader == old.leader || p.leader_epoch > old.leader_epoch, "invariant 5");
            }
        }
    }
}

proptest! {
    #[test]
    fn snapshot_and_replay_equal_full_replay(ops in proptest::collection::vec(op(), 1..60)) {
        let mut next_id = 0u128;
        let mut fresh = || { next_id += 1; TopicId(Uuid::from_u128(next_id)) };
        let initial = [
            MetadataRecord::Cluster { cluster_id: "c".to_string() },
            MetadataRecord::FeatureLevel { level: FEATURE_LEVEL },
        ];
        let mut image = step(&MetadataImage::empty(local()), &initial).0;
        let mut log = initial.to_vec();
        for op in &ops {
            let records = decide(&image, op, &mut fresh);
            let (next, changes) = step(&image, &records);
            check(&image, &next);

            // The changes reported by the delta must equal those found by a comparison.
            let compared = Changes::between(&image, &next);
            prop_assert_eq!(&changes.topics_created, &compared.topics_created);
            prop_assert_eq!(&changes.topics_deleted, &compared.topics_deleted);
            prop_assert_eq!(&changes.partitions_created, &compared.partitions_created);
            prop_assert_eq!(&changes.partitions_changed, &compared.partitions_changed);
            prop_assert_eq!(&changes.topic_configs_changed, &compared.topic_configs_changed);
            prop_assert!(changes.brokers_changed.is_superset(&compared.brokers_changed));
            prop_assert!(changes.wal_profiles_changed.is_superset(&compared.wal_profiles_changed));

            // Invariant 13: the snapshot and the full log must lead to the same image.
            log.extend(records);
            let snapshot = next.to_records();
            let restored = MetadataImage::from_records(local(), next.offset(), &snapshot).unwrap();
            prop_assert_eq!(&restored, &next);
            let replayed = MetadataImage::from_records(local(), next.offset(), &log).unwrap();
            prop_assert_eq!(&replayed, &next);
            image = next;
        }
        for record in log.iter().chain(&image.to_records()) {
            let json = record.encode().unwrap();
            prop_assert_eq!(&MetadataRecord::decode(&json).unwrap(), record);
            let name = json.split('"').nth(1).unwrap();
            prop_assert!(MetadataRecord::NAMES.contains(&name));
        }
    }
}

#[test]
fn an_unknown_record_is_named_in_the_error() {
    let newer = r#"{"DelegationToken":{"user":"u"}}"#;
    let e = MetadataRecord::decode(newer).unwrap_err();
    assert_eq!(e, MetadataError::UnknownRecord { name: "DelegationToken".to_string() });
    assert!(e.to_string().contains("a newer version"), "{e}");
    let new_field = r#"{"Cluster":{"cluster_id":"c","colour":"red"}}"#;
    assert!(matches!(MetadataRecord::decode(new_field), Err(MetadataError::Malformed(_))));
    let image = MetadataImage::empty(local());
    let e = MetadataDelta::new(&image).replay(&MetadataRecord::FeatureLevel { level: 999 }).unwrap_err();
    assert_eq!(e, MetadataError::FeatureLevelTooHigh { level: 999 });
}

#[test]
fn one_change_among_ten_thousand_topics_shares_the_rest() {
    let names: Vec<String> = (0..10_000).map(|n| format!("t-{n:05}")).collect();
    let records = names.iter().enumerate().map(|(n, name)| MetadataRecord::Topic {
        name: name.clone(),
        topic_id: TopicId(Uuid::from_u128(n as u128)),
    });
    let image = step(&MetadataImage::empty(local()), &records.collect::<Vec<_>>()).0;
    assert!(image.topics().map(|t| &*t.name).eq(names.iter().map(String::as_str)), "sorted by name");
    let remove = MetadataRecord::RemoveTopic { topic_id: TopicId(Uuid::from_u128(5_000)) };
    let (next, changes) = step(&image, &[remove]);
    assert_eq!((changes.topics_deleted.len(), next.topic_count()), (1, 9_999));
    let same = |name: &str| Arc::ptr_eq(image.topic(name).unwrap(), next.topic(name).unwrap());
    assert!(same("t-00000") && same("t-09999"));
    assert_eq!(next.topics_from("t-05000").next().unwrap().name, "t-05001".into());
}

#[test]
fn contradictory_records_are_rejected() {
    let id = TopicId(Uuid::from_u128(1));
    let topic = MetadataRecord::Topic { name: "t".to_string(), topic_id: id };
    let image = step(&MetadataImage::empty(local()), std::slice::from_ref(&topic)).0;
    let other = TopicId(Uuid::from_u128(2));
    let config = |name: &str| MetadataRecord::Config {
        resource: ConfigResource::Topic(name.to_string()),
        name: "segment.bytes".to_string(),
        value: Some("2000000".to_string()),
    };
    for record in [topic, MetadataRecord::RemoveTopic { topic_id: other }, config("u")] {
        let refused = MetadataDelta::new(&image).replay(&record);
        assert!(matches!(refused, Err(MetadataError::Inconsistent(_))), "{record:?}");
    }
}
