use chronik_logic_controller::testing::{apply, brokers, cluster, ids};
use chronik_logic_controller::{Intent, LinkChange, NewTopic, change_link, create_topics, follow_source};
use chronik_logic_data::link::{LinkSpec, Source, SourceTopic};
use chronik_logic_data::metadata::MetadataRecord;

use super::*;
use crate::share::{StoredRange, StoredState};

/// A shard with the group `g`, which is assigned a topic of two partitions, and the key of the first.
fn shard() -> (Shard, ShareKey) {
    let image = cluster(&[(1, None)]);
    let topic =
        NewTopic { name: "t".into(), num_partitions: 2, replication_factor: 1, ..NewTopic::default() };
    let image = apply(&image, &create_topics(&image, &[topic], Intent::Apply, &mut ids(1)).0);
    let topic_id = image.topic("t").unwrap().id;
    let mut shard = Shard::default();
    shard.metadata(Arc::new(image));
    shard.handle(0, StateRequest::Initialize { group: "g".into(), topics: vec![topic_id] });
    (shard, ShareKey { group: "g".into(), partition: TopicIdPartition { topic_id, partition: 0 } })
}

fn load(key: &ShareKey, leader_epoch: i32, state_epoch: i32) -> StateRequest {
    StateRequest::Load { key: key.clone(), leader_epoch: LeaderEpoch(leader_epoch), state_epoch }
}

fn write(key: &ShareKey, leader_epoch: i32, state_epoch: i32, sequence: i32) -> StateRequest {
    let range = StoredRange { first: 9, last: 11, state: StoredState::Done, deliveries: 0 };
    let snapshot = Snapshot { start: 7, ranges: vec![range] };
    let state = Stored {
        state_epoch,
        sequence,
        leader_epoch: LeaderEpoch(leader_epoch),
        epoch_start: 8,
        earlier_epochs: vec![(LeaderEpoch(0), 8)],
        snapshot,
    };
    StateRequest::Write { key: key.clone(), state }
}

fn starts(shard: &mut Shard) -> Vec<(Offset, i64)> {
    let StateResponse::Listed(all) = shard.handle(0, StateRequest::List { group: "g".into() }) else {
        panic!()
    };
    all.iter().map(|it| (it.start, it.done)).collect()
}

#[test]
fn only_the_newest_write_of_the_last_loader_counts() {
    let (mut shard, key) = shard();
    let fenced = StateResponse::Failed(ResponseError::FencedStateEpoch.code());
    shard.handle(0, load(&key, 0, 5));
    assert_eq!(shard.handle(0, write(&key, 0, 5, 2)), StateResponse::Done);
    assert_eq!(shard.handle(0, write(&key, 0, 5, 1)), fenced, "it was overtaken");
    shard.handle(0, load(&key, 1, 6));
    assert_eq!(shard.handle(0, write(&key, 0, 5, 3)), fenced);
    assert_eq!(shard.handle(0, write(&key, 1, 6, 1)), StateResponse::Done);
    assert_eq!(
        shard.handle(0, load(&key, 0, 7)),
        StateResponse::Failed(ResponseError::FencedLeaderEpoch.code())
    );
    assert_eq!(starts(&mut shard), [(7, 3), (-1, 0)]);

    let mut reloaded = Shard::default();
    shard.take_records().iter().for_each(|it| reloaded.replay(&it.key, it.value.as_deref()).unwrap());
    assert_eq!(reloaded.states, shard.states);
    shard.handle(0, StateRequest::Alter { group: "g".into(), starts: vec![(key.partition, 1)] });
    assert_eq!(shard.handle(0, write(&key, 1, 6, 2)), fenced);
    assert_eq!(starts(&mut shard), [(1, 0), (-1, 0)]);
}

/// Metadata with the linked topic `t` of two partitions.
fn linked() -> Arc<MetadataImage> {
    let spec = LinkSpec { source: "old:9092".into(), topics: "t".into(), ..LinkSpec::default() };
    let filters = spec.check().unwrap();
    let put = LinkChange::Put { spec: Box::new(spec), source_cluster_id: "old".into() };
    let image = apply(&brokers(1), &change_link(&brokers(1), "l", &put).unwrap());

    let topic = SourceTopic { id: None, partitions: 2, starts: vec![0, 0], settings: Ok(Vec::new()) };
    let source = Source { topics: [("t".to_owned(), topic)].into(), ..Source::default() };
    Arc::new(apply(&image, &follow_source(&image, ("l", &filters), &source, 0, &mut ids(100)).0))
}

#[test]
fn a_link_replaces_only_the_states_that_it_has_copied() {
    let image = linked();
    let partition = TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 };
    let key = ShareKey { group: "g".into(), partition };
    let copy = |start| StateRequest::Copy { group: "g".into(), starts: vec![(partition, start)] };
    let alter = StateRequest::Alter { group: "g".into(), starts: vec![(partition, 3)] };

    for own in [load(&key, 0, 1), alter] {
        let (mut first, mut reloaded) = (Shard::default(), Shard::default());
        first.metadata(image.clone());
        assert_eq!(first.handle(0, copy(5)), StateResponse::Done);
        assert_eq!(starts(&mut first), [(5, 0), (0, 0)], "the other partition skips nothing");
        reloaded.metadata(image.clone());
        first.take_records().iter().for_each(|it| reloaded.replay(&it.key, it.value.as_deref()).unwrap());

        assert_eq!(reloaded.handle(0, copy(5)), StateResponse::Done);
        assert!(reloaded.take_records().is_empty());
        assert_eq!(reloaded.handle(0, copy(3)), StateResponse::Done, "a reset on the source");
        reloaded.handle(0, own);
        assert_eq!(reloaded.handle(0, copy(9)), StateResponse::Failed(ResponseError::NonEmptyGroup.code()));
        assert_eq!(starts(&mut reloaded)[0], (3, 0));

        assert_eq!(reloaded.handle(0, copy(-1)), StateResponse::Done, "deleted on the source");
        assert_eq!(starts(&mut reloaded), [(3, 0)]);
    }
}

#[test]
fn states_follow_restores_and_deletions() {
    let (mut shard, key) = shard();
    shard.handle(0, load(&key, 0, 5));
    shard.handle(0, write(&key, 0, 5, 1));
    shard.metadata(Arc::new(apply(
        &shard.image,
        &[MetadataRecord::RestoredEnd { earlier: Vec::new(), partition: key.partition, end: 10 }],
    )));
    shard.replayed_restored(0);
    assert_eq!(starts(&mut shard), [(7, 1), (-1, 0)]);
    shard.take_records();
    shard.metadata(Arc::new(cluster(&[(1, None)])));
    assert_eq!(Vec::from_iter(shard.take_records().into_iter().map(|it| it.value)), [None, None]);
    assert!(shard.states.is_empty() && shard.topics.is_empty());
}

#[test]
fn a_log_without_the_writers_epoch_agrees_only_up_to_its_start() {
    let stored = Stored { leader_epoch: LeaderEpoch(3), epoch_start: 10, ..Stored::at(25) };
    assert_eq!(stored.agreed_end(|_| Some((LeaderEpoch(3), 20))), Some(20));
    assert_eq!(
        stored.agreed_end(|_| Some((LeaderEpoch(2), 30))),
        Some(10),
        "it has other records from there on"
    );
    assert_eq!(stored.agreed_end(|_| Some((LeaderEpoch(2), 5))), Some(5));
}

#[test]
fn a_log_agrees_up_to_the_end_of_the_newest_epoch_that_both_have() {
    let earlier_epochs = vec![(LeaderEpoch(3), 20), (LeaderEpoch(1), 10)];
    let stored = Stored { leader_epoch: LeaderEpoch(5), epoch_start: 20, earlier_epochs, ..Stored::at(25) };
    let agreed = |starts: &[(i32, Offset)]| {
        let mut log = chronik_logic_data::log::LeaderEpochs::default();
        starts.iter().for_each(|(epoch, start)| _ = log.assign(LeaderEpoch(*epoch), *start));
        stored.agreed_end(|epoch| log.end_offset_for(epoch, 99)).unwrap()
    };
    assert_eq!(agreed(&[(1, 0), (3, 10), (6, 20)]), 20);
    assert_eq!(agreed(&[(1, 0), (6, 15)]), 10, "it has kept records that were never committed");
    assert_eq!(agreed(&[(1, 0), (2, 7), (4, 18), (6, 30)]), 7, "the two have led in turns");
    assert_eq!(agreed(&[(0, 0), (6, 30)]), 0);
}
