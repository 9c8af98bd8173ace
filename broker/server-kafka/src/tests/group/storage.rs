//! Tests that committed offsets, with and without transactions, survive restarts, crashes and compaction of a real log.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::group::*;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_store_disk::clock::SystemClock;
use chronik_store_disk::handle::{Logs, PartitionHandle};
use chronik_store_disk::testing::{Debris, TestStorage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use proptest::prelude::*;

use super::{ask, commit_of, fetch, marker, txn_commit_of};
use crate::api::testing::Fixture;

const GROUPS: [&str; 3] = ["a", "b", "c"];
const PARTITIONS: i32 = 3;
const PRODUCERS: i64 = 3;

#[derive(Clone, Debug)]
enum Op {
    Commit(usize, i32),
    TxnCommit(i64, usize, i32),
    End(i64, bool),
    /// Moves records from the write-ahead log into segments.
    Checkpoint,
    Compact,
    Restart,
    Crash,
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let group = || 0..GROUPS.len();
    let op = prop_oneof![
        6 => (group(), 0..PARTITIONS).prop_map(|(group, partition)| Op::Commit(group, partition)),
        9 => (0..PRODUCERS, group(), 0..PARTITIONS).prop_map(|(id, group, p)| Op::TxnCommit(id, group, p)),
        5 => (0..PRODUCERS, any::<bool>()).prop_map(|(producer, commit)| Op::End(producer, commit)),
        2 => Just(Op::Checkpoint),
        2 => Just(Op::Compact),
        1 => Just(Op::Restart),
        2 => Just(Op::Crash),
    ];
    proptest::collection::vec(op, 1..120)
}

/// Returns the same partition for every id.
struct OneLog(Arc<dyn PartitionHandle>, Arc<SystemClock>);

impl Logs for OneLog {
    fn clock(&self) -> &Arc<SystemClock> {
        &self.1
    }

    fn partition(&self, _: TopicIdPartition) -> Option<Arc<dyn PartitionHandle>> {
        Some(self.0.clone())
    }
}

struct TestGroups {
    storage: TestStorage,
    id: TopicIdPartition,
    /// Provides the metadata for the coordinator.
    fixture: Fixture,
    groups: Arc<Coordinator>,
    /// The last committed offset. Every commit uses a larger one.
    offset: i64,
    committed: BTreeMap<(usize, i32), i64>,
    pending: BTreeMap<(i64, usize, i32), i64>,
}

impl TestGroups {
    fn new() -> TestGroups {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("offsets");
        let fixture = storage.runtime.block_on(async {
            let fixture = Fixture::with(&[("offsets.topic.num.partitions", "1")]).await;
            fixture.create_topic("t", PARTITIONS).await;
            fixture.broker.groups.ensure_topic().await.unwrap();
            fixture
        });
        let groups = open(&storage, id, &fixture);
        TestGroups {
            storage,
            id,
            fixture,
            groups,
            offset: 0,
            committed: BTreeMap::new(),
            pending: BTreeMap::new(),
        }
    }

    fn apply(&mut self, op: &Op) {
        if self.storage.is_nearly_full() {
            self.storage.checkpoint(true).unwrap();
        }
        match *op {
            Op::Commit(group, partition) => {
                self.offset += 1;
                self.ask(group, commit_of(GROUPS[group], partition, self.offset));
                self.committed.insert((group, partition), self.offset);
            }
            Op::TxnCommit(producer, group, partition) => {
                self.offset += 1;
                self.ask(group, txn_commit_of(GROUPS[group], producer, partition, self.offset));
                self.pending.insert((producer, group, partition), self.offset);
            }
            Op::End(producer, commit) => {
                let written = self.groups.write_marker(0, marker(producer, commit));
                self.storage.runtime.block_on(written).unwrap();
                let ended = self.pending.extract_if(.., |(of, ..), _| *of == producer);
                for ((_, group, partition), offset) in ended.filter(|_| commit).collect::<Vec<_>>() {
                    let known = self.committed.entry((group, partition)).or_default();
                    *known = offset.max(*known);
                }
            }
            Op::Checkpoint => self.storage.checkpoint(true).unwrap(),
            Op::Compact => {
                self.storage.pass_time(1_000);
                self.storage.compact();
            }
            Op::Restart => {
                self.groups.stop();
                self.storage.restart();
                self.groups = open(&self.storage, self.id, &self.fixture);
            }
            Op::Crash => {
                self.groups.stop();
                self.storage.settle();
                let durable = self.storage.delivered();
                self.storage.crash(Debris { wal_filled_with: Some(0), ..Debris::default() }, durable);
                self.groups = open(&self.storage, self.id, &self.fixture);
            }
        }
    }

    fn ask(&self, group: usize, call: Call) -> Answer {
        self.storage.runtime.block_on(ask(&self.groups, GROUPS[group], call)).unwrap()
    }

    /// Checks the committed offsets, with and without `require_stable`.
    fn check(&self) {
        let unstable = ResponseError::UnstableOffsetCommit.code();
        for (group, name) in GROUPS.iter().enumerate() {
            for stable in [false, true] {
                let topic = OffsetFetchRequestTopics::default()
                    .with_name(TopicName(StrBytes::from_static_str("t")))
                    .with_partition_indexes((0..PARTITIONS).collect());
                let request = OffsetFetchRequestGroup::default()
                    .with_group_id(GroupId(StrBytes::from_static_str(name)))
                    .with_topics(Some(vec![topic]));
                let answer = self.ask(group, Call::OffsetFetch(request, stable, 8));
                let Answer::OffsetFetch(found) = answer else { panic!("{answer:?}") };
                for p in &found.topics[0].partitions {
                    let place = (group, p.partition_index);
                    let is_pending = self.pending.keys().any(|(_, group, index)| (*group, *index) == place);
                    let expected = if stable && is_pending {
                        (unstable, -1)
                    } else {
                        (0, self.committed.get(&place).copied().unwrap_or(-1))
                    };
                    assert_eq!((p.error_code, p.committed_offset), expected, "{name}-{}", p.partition_index);
                }
            }
        }
    }
}

/// Starts a coordinator on the current log.
fn open(storage: &TestStorage, id: TopicIdPartition, fixture: &Fixture) -> Arc<Coordinator> {
    storage.configure(id, |config| {
        config.segment_bytes = 2_500;
        config.file_delete_delay_ms = 0;
        (config.cleanup.delete, config.cleanup.compact) = (false, true);
        config.compaction.min_dirty_ratio = 0;
        config.compaction.min_lag_ms = 0;
        config.compaction.delete_retention_ms = 0;
    });
    let log = OneLog(storage.reader(id), Arc::default());
    let broker = &fixture.broker;
    let metrics = &broker.metrics.groups;
    storage.runtime.block_on(async {
        let groups = start(broker.config.broker_id, broker.metadata.clone(), Arc::new(log), metrics);
        // Wait until it is loaded, since writing a marker does not wait for that.
        ask(&groups, GROUPS[0], fetch(GROUPS[0])).await.unwrap();
        groups
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(chronik_rig::level::cases(40)))]

    #[test]
    fn committed_offsets_survive_everything_that_happens_to_the_log(ops in ops()) {
        let mut groups = TestGroups::new();
        for op in &ops {
            groups.apply(op);
            groups.check();
        }
        for last in [Op::Compact, Op::Crash, Op::End(0, true), Op::End(1, false), Op::End(2, true), Op::Restart] {
            groups.apply(&last);
            groups.check();
        }
        groups.storage.assert_not_failed();
    }
}
