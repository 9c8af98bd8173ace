//! Tests of a quorum of one voter, with a log in memory and one on disk.

mod cluster;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, TopicId, Uuid};
use chronik_cluster_peer::message::raft::{Applied, Batch, Entry, LogId, SnapshotMeta, TypeConfig};
use chronik_logic_controller::{BrokerRequest, ControllerError, Registration, register_broker};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::{LocalConfig, MetadataImage, MetadataLimits, MetadataRecord};
use chronik_store_disk::metrics::StorageMetrics;
use chronik_store_disk::wal::{Engine, FlushMode};
use kafka_protocol::error::ResponseError;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError, Vote};
use proptest::prelude::*;

use super::log::LogStore;
use super::machine::Machine;
use super::snapshot::SnapshotDir;
use super::*;

const DISK: DiskUuid = DiskUuid(Uuid::from_u128(0xd15c));

fn local() -> Arc<LocalConfig> {
    Arc::new(LocalConfig { broker_id: BrokerId(1), ..LocalConfig::default() })
}

fn options(dir: &Path) -> QuorumOptions {
    QuorumOptions {
        cluster_id: "c".to_string(),
        disk_uuid: DISK,
        generation: 0,
        local: local(),
        snapshot_dir: dir.join("snapshots"),
        bootstrap: true,
        expected_brokers: 1,
        restore: None,
        snapshot_every: 10_000,
        peers: None,
        seeds: Vec::new(),
    }
}

async fn open(options: QuorumOptions, wal: &MemoryWal) -> Result<Arc<MetadataStore>, QuorumError> {
    MetadataStore::open(options, Arc::new(wal.clone()), &wal.replay()).await
}

fn topic(n: u64) -> MetadataRecord {
    MetadataRecord::Topic { name: format!("t-{n:04}"), topic_id: TopicId(Uuid::from_u128(n.into())) }
}

type Decided = Result<(Vec<MetadataRecord>, ()), ControllerError>;

/// A decision to add one more topic.
fn one_more(image: &MetadataImage) -> Decided {
    Ok((vec![topic(image.topic_count() as u64)], ()))
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(20), "{what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn change_until(store: &MetadataStore, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(20), "the condition was never met");
        store.change(one_more).await.unwrap();
    }
}

fn log_id(term: u64, node: u64, index: u64) -> LogId {
    openraft::testing::log_id::<TypeConfig>(term, node, index)
}

struct InMemory;

impl StoreBuilder<TypeConfig, LogStore, Machine, ()> for InMemory {
    async fn build(&self) -> Result<((), LogStore, Machine), StorageError<TypeConfig>> {
        let log = LogStore::recover(Arc::new(MemoryWal::default()), &[]).unwrap();
        Ok(((), log, Machine::open(SnapshotDir::in_memory(), local()).unwrap()))
    }
}

#[tokio::test]
async fn openrafts_own_test_suite_passes() {
    Suite::test_all(InMemory).await.unwrap();
}

#[derive(Clone, Debug)]
enum LogOp {
    Append(u64),
    Truncate(u64),
    Purge(u64),
    Vote(u64),
}

proptest! {
    /// Replaying the log restores its state after any sequence of operations, also after parts were released.
    #[test]
    fn the_log_reads_back_as_it_was(ops in proptest::collection::vec(prop_oneof![
        4 => (1..4u64).prop_map(LogOp::Append),
        1 => (0..4u64).prop_map(LogOp::Truncate),
        1 => (0..4u64).prop_map(LogOp::Purge),
        1 => (1..9u64).prop_map(LogOp::Vote),
    ], 1..40)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let wal = MemoryWal::default();
            let mut log = LogStore::recover(Arc::new(wal.clone()), &[]).unwrap();
            let mut term = 1;
            for op in ops {
                let state = log.get_log_state().await.unwrap();
                let next = state.last_log_id.map_or(0, |id| id.index + 1);
                let first = state.last_purged_log_id.map_or(0, |id| id.index + 1);
                match op {
                    LogOp::Append(n) => {
                        let entries = (next..next + n).map(|i| blank_ent::<TypeConfig>(term, 1, i));
                        log.blocking_append(entries.collect::<Vec<_>>()).await.unwrap();
                    }
                    LogOp::Truncate(back) if next > first => {
                        term += 1;
                        let last_kept = next.saturating_sub(back).max(first).checked_sub(1);
                        log.truncate_after(last_kept.map(|index| log_id(term, 1, index))).await.unwrap();
                    }
                    LogOp::Purge(on) if next > first => {
                        let upto = (first + on).min(next - 1);
                        let entries = log.try_get_log_entries(upto..=upto).await.unwrap();
                        log.purge(entries[0].log_id).await.unwrap();
                    }
                    LogOp::Vote(t) => log.save_vote(&Vote::new(t, 1)).await.unwrap(),
                    LogOp::Truncate(_) | LogOp::Purge(_) => {}
                }
                let mut found = LogStore::recover(Arc::new(wal.clone()), &wal.replay()).unwrap();
                assert_eq!(found.get_log_state().await.unwrap(), log.get_log_state().await.unwrap());
                assert_eq!(found.read_vote().await.unwrap(), log.read_vote().await.unwrap());
                let all = log.try_get_log_entries(..).await.unwrap();
                assert_eq!(found.try_get_log_entries(..).await.unwrap(), all);
            }
        });
    }
}

/// openraft asks for both at once.
#[tokio::test]
async fn the_log_is_purged_only_after_the_leaders_snapshot_is_written() {
    let mut leader = Machine::open(SnapshotDir::in_memory(), local()).unwrap();
    leader.apply_entry(batch(7, vec![topic(0)])).unwrap();
    let snapshot = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
    for is_damaged in [false, true] {
        let wal = MemoryWal::default();
        let mut log = LogStore::recover(Arc::new(wal.clone()), &[]).unwrap();
        let mut machine = Machine::open(SnapshotDir::in_memory(), local()).unwrap();
        log.purge_only(machine.saved());
        let mut purge = std::pin::pin!(log.purge(log_id(3, 1, 7)));
        assert!(futures::FutureExt::now_or_never(&mut purge).is_none());
        assert_eq!(wal.replay(), [], "a stop now leaves the log as it was");
        let bytes = if is_damaged { Default::default() } else { snapshot.snapshot.clone() };
        let installed = machine.install_snapshot(&snapshot.meta, bytes).await;
        assert_eq!(installed.is_err(), is_damaged);
        assert_eq!(purge.await.map_err(|e| e.to_string()), installed.map_err(|e| e.to_string()));
        assert_eq!(wal.replay().is_empty(), is_damaged);
    }
}

fn batch(index: u64, records: Vec<MetadataRecord>) -> Entry {
    Entry { log_id: log_id(3, 1, index), payload: EntryPayload::Normal(Batch(records)) }
}

#[tokio::test]
async fn batches_that_do_not_fit_are_skipped_by_every_broker() {
    let mut machine = Machine::open(SnapshotDir::in_memory(), local()).unwrap();
    let decided = |term| MetadataRecord::DecidedIn { term };
    let batches = [
        batch(1, vec![decided(3), topic(0)]),
        batch(2, vec![decided(2), topic(1)]),
        batch(3, vec![decided(3), topic(2), topic(0)]),
        batch(4, vec![topic(3)]),
    ];
    let applied = batches.map(|batch| machine.apply_entry(batch).unwrap());
    use Applied::{Contradictory, Overtaken, Whole};
    assert!(matches!(&applied[..], [Whole, Overtaken, Contradictory(_), Whole]), "{applied:?}");
    let image = machine.shared().image();
    assert_eq!(image.topics().map(|t| &*t.name).collect::<Vec<_>>(), ["t-0000", "t-0003"]);
    assert_eq!(image.offset(), 4);
    // Nothing is skipped where only one broker can have written it.
    let error = machine.apply_entry(batch(5, vec![topic(4), topic(0)])).unwrap_err().to_string();
    assert!(error.contains("contradicts the current state"), "{error}");
    // What a newer version has written cannot be skipped: it may mean something.
    let newer = batch(5, vec![MetadataRecord::FeatureLevel { level: FEATURE_LEVEL + 1 }]);
    assert!(machine.apply_entry(newer).unwrap_err().to_string().contains("run a newer version"));
}

#[tokio::test]
async fn an_older_snapshot_never_replaces_a_newer_one() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = SnapshotDir::open(tmp.path()).unwrap();
    let mut ahead = Machine::open(SnapshotDir::in_memory(), local()).unwrap();
    ahead.apply_entry(batch(1, vec![topic(0)])).unwrap();
    ahead.apply_entry(batch(2, vec![topic(1)])).unwrap();
    let newer = ahead.get_snapshot_builder().await.build_snapshot().await.unwrap();

    // One arrives from the leader while an older one is being built.
    let mut machine = Machine::open(dir.clone(), local()).unwrap();
    machine.apply_entry(batch(1, vec![topic(0)])).unwrap();
    let mut builder = machine.get_snapshot_builder().await;
    machine.install_snapshot(&newer.meta, newer.snapshot.clone()).await.unwrap();
    let older = builder.build_snapshot().await.unwrap();
    assert!(older.meta.last_log_id < newer.meta.last_log_id);
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta, newer.meta);
    assert_eq!(current.snapshot.as_ptr(), newer.snapshot.as_ptr(), "it is not copied");
    assert_eq!(dir.newest().unwrap(), Some(newer.snapshot.to_vec()));
    machine.install_snapshot(&older.meta, older.snapshot).await.unwrap();
    assert_eq!((machine.shared().image().topic_count(), machine.shared().offset()), (2, 2));
    dir.write(&SnapshotMeta { last_log_id: Some(log_id(3, 1, 3)), ..SnapshotMeta::default() }, b"newest")
        .unwrap();
    assert_eq!(dir.newest().unwrap().as_deref(), Some(&b"newest"[..]));
}

#[tokio::test]
async fn changes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    let store = open(options(dir.path()), &wal).await.unwrap();
    assert_eq!((store.image().cluster_id(), store.image().feature_level()), ("c", FEATURE_LEVEL));
    assert_eq!(store.leader(), Some(BrokerId(1)));
    store.change(|_| Ok((vec![topic(0), topic(1)], ()))).await.unwrap();
    let before = store.image();
    store.shutdown().await;
    let stopped = store.change(one_more).await.unwrap_err();
    assert_eq!(stopped.code, ResponseError::NotController, "so that others are asked");

    let founded = QuorumOptions { bootstrap: false, ..options(dir.path()) };
    let again = open(founded, &wal).await.unwrap();
    assert_eq!(again.image().to_records(), before.to_records());
    assert!(again.applied_offset() > before.offset());
    again.shutdown().await;
}

#[tokio::test]
async fn snapshots_replace_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    let few = QuorumOptions { snapshot_every: 8, ..options(dir.path()) };
    let store = open(few.clone(), &wal).await.unwrap();
    // A snapshot that becomes due while another is being written is taken by a later change.
    change_until(&store, || wal.replay()[0].position.0 > 20).await;
    // One entry with many records also makes a snapshot due.
    let many = QuorumOptions { snapshot_every: 100, ..options(other.path()) };
    let other_wal = MemoryWal::default();
    let other = open(many, &other_wal).await.unwrap();
    other.change(|_| Ok(((0..100).map(topic).collect(), ()))).await.unwrap();
    until("one entry made a snapshot due", || other_wal.replay()[0].position.0 > 2).await;
    other.shutdown().await;
    let before = store.image();
    store.shutdown().await;
    let files = std::fs::read_dir(dir.path().join("snapshots")).unwrap();
    let whole = files.filter(|f| f.as_ref().unwrap().path().extension().is_some_and(|e| e == "jsonl"));
    assert!(whole.count() <= 2, "older snapshots are removed");

    let again = open(few, &wal).await.unwrap();
    assert_eq!(again.image().to_records(), before.to_records());
    again.change(one_more).await.unwrap();
    again.shutdown().await;
}

#[tokio::test]
async fn a_voter_is_identified_by_broker_id_and_disk() {
    let dir = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    open(options(dir.path()), &wal).await.unwrap().shutdown().await;

    let refused = |options: QuorumOptions, wal: MemoryWal| async move {
        open(options, &wal).await.err().expect("refused").to_string()
    };
    let other_disk = QuorumOptions { disk_uuid: DiskUuid(Uuid::from_u128(2)), ..options(dir.path()) };
    let why = refused(other_disk, wal.clone()).await;
    assert!(why.contains("a voter that lost its disk may not vote"), "{why}");

    let local = Arc::new(LocalConfig { broker_id: BrokerId(2), ..LocalConfig::default() });
    let why = refused(QuorumOptions { local, ..options(dir.path()) }, wal.clone()).await;
    assert!(why.contains("belongs to broker 1, not to broker 2"), "{why}");

    let other = QuorumOptions { cluster_id: "d".to_string(), ..options(dir.path()) };
    let why = refused(other, wal.clone()).await;
    assert!(why.contains("belongs to cluster c, not to d"), "{why}");

    let empty = tempfile::tempdir().unwrap();
    let lost = QuorumOptions { bootstrap: false, ..options(empty.path()) };
    let why = refused(lost, MemoryWal::default()).await;
    assert!(why.contains("the log was lost"), "{why}");
    // The legitimate voter still works.
    open(options(dir.path()), &wal).await.unwrap().shutdown().await;
}

#[tokio::test]
async fn a_broken_disk_stops_the_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    let store = open(options(dir.path()), &wal).await.unwrap();
    wal.fail();
    let e = store.change(one_more).await.unwrap_err();
    assert_eq!(e.code, ResponseError::KafkaStorageError, "{e}");
    assert_eq!(store.image().topic_count(), 0, "a change that is not durable must not be visible");
    assert_eq!(store.failed().await, "when Write Logs: the disk is broken");
}

#[tokio::test]
async fn errors_and_empty_changes_write_nothing() {
    let store = MetadataStore::in_memory(local(), "c").await.unwrap();
    let before = store.applied_offset();
    let refusal = ControllerError::new(ResponseError::InvalidTopicException, "no");
    let refused: Result<(), _> = store.change(|_| Err(refusal.clone())).await;
    assert_eq!(refused.unwrap_err(), refusal);
    assert_eq!(store.change(|_| Ok((Vec::new(), 7))).await.unwrap(), 7);
    // Invalid records never get into the log.
    let remove = MetadataRecord::RemoveTopic { topic_id: TopicId::default() };
    let e = store.change(|_| Ok((vec![remove.clone()], ()))).await.unwrap_err();
    assert_eq!(e.code, ResponseError::UnknownServerError);
    let large: Vec<MetadataRecord> = (0..300_000).map(topic).collect();
    let e = store.change(|_| Ok((large.clone(), ()))).await.unwrap_err();
    assert_eq!(e.code, ResponseError::PolicyViolation);
    assert_eq!(store.applied_offset(), before);
    store.shutdown().await;
}

/// The test and the quorum share one thread.
#[tokio::test]
async fn the_quorum_runs_while_a_decision_for_a_client_is_made() {
    let store = MetadataStore::in_memory(local(), "c").await.unwrap();
    let (began, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    let (finish, may_finish) = std::sync::mpsc::channel();
    let change = store.change_for_client(move |_| {
        began.send(()).unwrap();
        (vec![topic(1)], may_finish.recv_timeout(Duration::from_secs(30)))
    });
    let beside = async {
        has_begun.recv().await;
        finish.send(()).ok();
    };
    assert_eq!(tokio::join!(change, beside).0, Ok(Ok(())));
    assert_eq!(store.image().topic_count(), 1);
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_decision_sees_the_one_before_and_publishers_see_all_in_order() {
    let store = MetadataStore::in_memory(local(), "c").await.unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let last = Arc::new(AtomicU64::new(0));
    let (seen_by, last_by) = (seen.clone(), last.clone());
    let first = store.subscribe(Box::new(move |image, changes| {
        assert!(image.offset() > last_by.swap(image.offset(), Ordering::SeqCst));
        seen_by.lock().unwrap().extend(changes.topics_created.iter().map(|t| t.name.to_string()));
    }));
    assert_eq!(first.topic_count(), 0);
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move {
                for _ in 0..10 {
                    store.change(one_more).await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let expected: Vec<String> = (0..80).map(|n| format!("t-{n:04}")).collect();
    assert_eq!(*seen.lock().unwrap(), expected);
    assert_eq!(last.load(Ordering::SeqCst), store.applied_offset());
    store.shutdown().await;
}

#[tokio::test]
async fn the_change_of_a_cancelled_caller_is_completed() {
    let store = MetadataStore::in_memory(local(), "c").await.unwrap();
    {
        let change = store.change(one_more);
        tokio::select! {
            biased;
            _ = change => panic!("a change takes more than one poll"),
            () = std::future::ready(()) => {}
        }
    }
    store.change(one_more).await.unwrap();
    assert_eq!(store.image().topic_count(), 2);
    store.shutdown().await;
}

fn registration(id: i32) -> Registration {
    Registration {
        cluster_id: "c".to_string(),
        broker_id: BrokerId(id),
        incarnation: Uuid::from_u128(1),
        disk_uuid: DISK,
        wal_disk_uuid: DISK,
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

/// It could not know which brokers have restarted, and would leave their partitions to processes that have ended.
#[tokio::test]
async fn a_controller_without_sessions_lets_no_broker_register_beside_others() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(options(dir.path()), &MemoryWal::default()).await.unwrap();
    store.answer_broker(&BrokerRequest::Register(Box::new(registration(1)))).await.unwrap();

    let refused = store.answer_broker(&BrokerRequest::Register(Box::new(registration(2)))).await.unwrap_err();
    assert_eq!(refused.code, ResponseError::NotController, "{refused:?}");
}

#[tokio::test]
async fn producer_ids_are_never_allocated_twice() {
    let dir = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    let mut given = Vec::new();
    for _ in 0..2 {
        let store = open(options(dir.path()), &wal).await.unwrap();
        if given.is_empty() {
            let e = store.allocate_producer_id().await.unwrap_err();
            assert_eq!(e.code, ResponseError::BrokerIdNotRegistered);
        }
        let request = registration(1);
        store.change(|image| register_broker(image, &request)).await.unwrap();
        for _ in 0..1_500 {
            given.push(store.allocate_producer_id().await.unwrap().0);
        }
        store.shutdown().await;
    }
    assert!(given.is_sorted_by(|a, b| a < b));
    assert_eq!(given[0], 0);
}

#[tokio::test]
async fn a_damaged_snapshot_is_never_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let wal = MemoryWal::default();
    let few = QuorumOptions { snapshot_every: 2, ..options(dir.path()) };
    let store = open(few.clone(), &wal).await.unwrap();
    let snapshots = dir.path().join("snapshots");
    change_until(&store, || wal.replay()[0].position.0 > 4).await;
    store.shutdown().await;
    let names = std::fs::read_dir(&snapshots).unwrap().map(|e| e.unwrap().path());
    let path = names.filter(|p| p.extension().is_some_and(|e| e == "jsonl")).max().unwrap();
    let good = std::fs::read(&path).unwrap();
    for at in [0, good.len() / 2, good.len() - 3] {
        let mut bad = good.clone();
        bad[at] ^= 1;
        std::fs::write(&path, &bad).unwrap();
        let why = open(few.clone(), &wal).await.err().expect("refused").to_string();
        assert!(why.contains("damaged"), "{why}");
        std::fs::write(&path, &good[..at]).unwrap();
        let why = open(few.clone(), &wal).await.err().expect("refused").to_string();
        assert!(why.contains("damaged"), "{why}");
    }
    std::fs::write(&path, &good).unwrap();
    open(few, &wal).await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_starts_use_few_files() {
    let dir = tempfile::tempdir().unwrap();
    let wal_dir = dir.path().join("log");
    let mut count = 0;
    for start in 0..10 {
        let (wal, replayed) = DiskWal::open(
            &wal_dir,
            DISK,
            MetadataLimits::DEFAULT.file_bytes,
            Engine::Pwrite,
            FlushMode::Dsync,
            StorageMetrics::default().wal("metadata"),
        )
        .unwrap();
        let options = QuorumOptions { bootstrap: start == 0, ..options(dir.path()) };
        let store = MetadataStore::open(options, wal.clone(), &replayed).await.unwrap();
        assert_eq!(store.image().topic_count(), count);
        for _ in 0..3 {
            store.change(one_more).await.unwrap();
            count += 1;
        }
        store.shutdown().await;
        wal.stop();
    }
    let files = std::fs::read_dir(&wal_dir).unwrap();
    let files = files.filter(|f| f.as_ref().unwrap().metadata().unwrap().len() > 1 << 20).count();
    assert!(files <= 6, "{files} files");
}

/// A disk that has joined, but was never registered, has no mark in the metadata.
#[test]
fn a_disk_is_replaced_by_a_later_one() {
    let disk = |n: u128| DiskUuid(Uuid::from_u128(n));
    let register = |n: u128| MetadataRecord::RegisterBroker {
        broker_id: BrokerId(3),
        broker_epoch: Default::default(),
        incarnation: Uuid::nil(),
        disk_uuid: disk(n),
        wal_disk_uuid: disk(n),
        listeners: Vec::new(),
        rack: None,
    };
    let joined = |n: u32| MetadataRecord::DiskGeneration { disk_uuid: disk(n.into()), generation: n };
    let replaced = |registered: u128| {
        let records =
            [MetadataRecord::FeatureLevel { level: FEATURE_LEVEL }, joined(1), joined(2), joined(3)];
        let records: Vec<_> = records.into_iter().chain([register(registered)]).collect();
        let image = MetadataImage::from_records(local(), 0, &records).unwrap();
        [1, 2, 3, 9].map(|n| super::store::exclusion::is_replaced(&image, BrokerId(3), disk(n)))
    };
    assert_eq!(replaced(2), [true, false, false, false]);
    assert_eq!(replaced(3), [true, true, false, false]);
}
