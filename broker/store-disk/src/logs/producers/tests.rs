use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_client::{BatchBuilder, NewRecord, Producer};
use chronik_logic_data::log::{ProducerBudget, RETRY_WINDOW_MS, TooManyProducers};
use proptest::prelude::*;

use crate::partition::{Partition, Refused};
use crate::testing::{Debris, TestStorage};

const BUDGET: usize = 32;

fn storage_with(budget: usize, partitions: i32) -> (TestStorage, Vec<TopicIdPartition>) {
    let mut storage = TestStorage::new();
    let ids = storage.create_partitions("t", partitions);
    storage.producer_budget = ProducerBudget::of_bytes(budget << 10);
    storage.restart();
    (storage, ids)
}

/// Sends a producer's first batch, which has an old timestamp. Returns whether it was stored, and not recognized as a retry.
fn send(storage: &mut TestStorage, id: TopicIdPartition, producer: i64) -> Result<bool, Refused> {
    let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
    batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
    let accepted = storage.append(&storage.partition(id).unwrap(), &batch.build())?.1;
    storage.settle();
    Ok(accepted.queued)
}

fn partitions(storage: &TestStorage, ids: &[TopicIdPartition]) -> Vec<Arc<Partition>> {
    ids.iter().map(|id| storage.partition(*id).unwrap()).collect()
}

fn known(storage: &mut TestStorage) -> usize {
    storage.logs().disk.producers.counts(0).on_broker
}

fn forget_idle(storage: &mut TestStorage, uptime_ms: i64) {
    let now = storage.now_ms().into();
    storage.logs().forget_idle_producers(&now, uptime_ms);
}

#[test]
fn producers_of_many_partitions_keep_to_the_budget() {
    let (mut storage, ids) = storage_with(BUDGET, 16);
    for (producer, id) in (0..2).flat_map(|producer| ids.iter().map(move |id| (producer, *id))) {
        assert_eq!(send(&mut storage, id, producer), Ok(true));
    }
    assert_eq!(send(&mut storage, ids[0], 2), Err(TooManyProducers::OnBroker(BUDGET).into()));
    assert_eq!(send(&mut storage, ids[0], 0), Ok(false), "known producers continue");

    storage.restart();
    assert_eq!(known(&mut storage), BUDGET);
    assert!(send(&mut storage, ids[0], 2).is_err());
}

#[test]
fn deleting_a_topic_makes_room_at_once() {
    let (mut storage, ids) = storage_with(BUDGET, 1);
    assert_eq!(send(&mut storage, ids[0], 0), Ok(true));
    let _held = partitions(&storage, &ids);
    storage.delete_topic("t");
    assert_eq!(known(&mut storage), 0);
}

#[test]
fn only_producers_that_no_longer_retry_make_room() {
    let (mut storage, ids) = storage_with(BUDGET, 1);
    for producer in 0..BUDGET as i64 {
        storage.pass_time(if producer == 20 { RETRY_WINDOW_MS / 2 } else { 0 });
        assert_eq!(send(&mut storage, ids[0], producer), Ok(true));
    }
    forget_idle(&mut storage, i64::MAX);
    assert!(send(&mut storage, ids[0], 100).is_err());

    storage.pass_time(RETRY_WINDOW_MS / 2);
    forget_idle(&mut storage, i64::MAX);
    assert_eq!(known(&mut storage), BUDGET - 20);
    assert_eq!([100, 20].map(|producer| send(&mut storage, ids[0], producer)), [Ok(true), Ok(false)]);

    storage.checkpoint(true).unwrap();
    storage.restart();
    assert_eq!(known(&mut storage), BUDGET - 19, "they are gone from the checkpoint, too");
}

#[test]
fn above_the_hard_limit_only_followers_forget() {
    let (mut storage, ids) = storage_with(1000, 2);
    for (producer, id) in (0..40).flat_map(|producer| ids.iter().map(move |id| (producer, *id))) {
        assert_eq!(send(&mut storage, id, producer), Ok(true));
    }
    storage.producer_budget = ProducerBudget::of_bytes(BUDGET << 10);
    storage.restart();
    assert_eq!((storage.logs().enforce_producer_limit(), known(&mut storage)), (0, 80));

    storage.add_replica(ids[1]);
    storage.fill_isr(ids[1]);
    storage.move_to(ids[1], &[BrokerId(2)]);
    storage.logs().enforce_producer_limit();
    let counts: Vec<usize> = partitions(&storage, &ids).iter().map(|p| p.producer_states().count()).collect();
    assert!(counts[0] == 40 && counts[1] <= BUDGET / 2, "{counts:?}");
}

#[derive(Clone, Debug)]
enum Step {
    Send { partition: usize, producers: std::ops::Range<i64> },
    PassTime(i64),
    Forget,
    Checkpoint { writes_segments: bool },
    Restart,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3usize, 0..40i64, 1..12i64)
            .prop_map(|(partition, first, count)| Step::Send { partition, producers: first..first + count }),
        3 => (0..RETRY_WINDOW_MS * 2 / 3).prop_map(Step::PassTime),
        3 => Just(Step::Forget),
        1 => any::<bool>().prop_map(|writes_segments| Step::Checkpoint { writes_segments }),
        1 => prop_oneof![Just(Step::Restart), Just(Step::Crash)],
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_retry_within_five_minutes_is_never_stored_twice(steps in prop::collection::vec(step(), 40)) {
        let (mut storage, ids) = storage_with(BUDGET, 3);
        let (mut written_ms, mut started_ms) = (BTreeMap::new(), storage.now_ms());
        for step in steps {
            let now_ms = storage.now_ms();
            match step {
                Step::Send { partition, producers } => for producer in producers {
                    let may_retry = written_ms.get(&(partition, producer)).is_some_and(|ms| now_ms - ms < RETRY_WINDOW_MS);
                    let had_room = known(&mut storage) < BUDGET;
                    match send(&mut storage, ids[partition], producer) {
                        Ok(true) => {
                            prop_assert!(had_room && !may_retry);
                            written_ms.insert((partition, producer), now_ms);
                        }
                        Ok(false) => {}
                        Err(_) => prop_assert!(!had_room && !may_retry),
                    }
                },
                Step::PassTime(ms) => storage.pass_time(ms),
                Step::Forget => {
                    forget_idle(&mut storage, now_ms - started_ms);
                    prop_assert_eq!(storage.logs().enforce_producer_limit(), 0);
                }
                Step::Checkpoint { writes_segments } => storage.checkpoint(writes_segments).unwrap(),
                Step::Restart => {
                    storage.restart();
                    started_ms = now_ms;
                }
                Step::Crash => {
                    let durable = storage.delivered();
                    storage.crash(Debris::default(), durable);
                    started_ms = now_ms;
                }
            }
            let counted: usize = partitions(&storage, &ids).iter().map(|p| p.producer_states().count()).sum();
            prop_assert_eq!(known(&mut storage), counted);
        }
    }
}
