use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use chronik_base_protocol::record_batch::{BatchBuilder, EndMarker};
use chronik_base_threads::BoxFuture;
use chronik_logic_data::blob::Blob;
use chronik_logic_data::log::{FirstBatch, NotAborted, Transactor};
use chronik_logic_data::replication::{RepairAnswer, RepairRequest, SourceLog};

use super::*;
use crate::handle::read_for_repair;
use crate::logs::acceptance::accept_losses;
use crate::partition::repair::source::{OtherReplica, Replicas};
use crate::testing::{Debris, TestStorage};

/// Batches with such a value bypass the WAL.
const LARGE: usize = 5000;
/// The time of the storage's clock, so that markers begin no new segment.
const NOW_MS: i64 = 1_700_000_000_000;
const TRANSACTOR: Transactor = (ProducerId(1), ProducerEpoch(0));
const IDEMPOTENT: ProducerId = ProducerId(2);

/// Coordinators with one answer for all producers, or an error.
struct Answering(Result<Option<NotAborted>, String>);

impl Coordinators for Answering {
    fn not_aborted(
        self: Arc<Self>,
        _: Arc<str>,
        _: i32,
        producers: Vec<Transactor>,
    ) -> BoxFuture<'static, Result<BTreeMap<Transactor, NotAborted>, String>> {
        let for_all =
            |answer: Option<NotAborted>| producers.iter().filter_map(|it| Some((*it, answer?))).collect();
        Box::pin(std::future::ready(self.0.clone().map(for_all)))
    }
}

/// Broker 2, whose log is one batch at offset 1. `None` while it is down.
#[derive(Clone, Default)]
struct Other(Arc<Mutex<Option<Vec<u8>>>>);

impl Replicas for Other {
    fn others(&self, _: TopicIdPartition) -> Vec<OtherReplica> {
        vec![OtherReplica {
            broker: BrokerId(2),
            is_in_sync: false,
            is_running: self.0.lock().unwrap().is_some(),
        }]
    }

    fn read(
        &self,
        _: BrokerId,
        request: RepairRequest,
    ) -> Result<RepairAnswer, Box<dyn std::error::Error + Send + Sync>> {
        let batch =
            self.0.lock().unwrap().clone().filter(|_| request.offsets.contains(&1)).unwrap_or_default();
        let log = SourceLog {
            end: 2,
            epoch: None,
            is_damaged: false,
            holes: Vec::new(),
            outline: None,
            is_range_intact: true,
        };
        Ok(RepairAnswer { batches: Blob(batch.into()), cleaned_to: (0, 0), log: Some(log) })
    }
}

/// Broker 2, which is damaged and can read nothing. Its log ends at offset 9, and has these holes.
struct Unreadable(Vec<std::ops::Range<Offset>>);

impl Replicas for Unreadable {
    fn others(&self, _: TopicIdPartition) -> Vec<OtherReplica> {
        vec![OtherReplica { broker: BrokerId(2), is_in_sync: false, is_running: true }]
    }

    fn read(
        &self,
        _: BrokerId,
        _: RepairRequest,
    ) -> Result<RepairAnswer, Box<dyn std::error::Error + Send + Sync>> {
        let log = SourceLog {
            end: 9,
            epoch: Some(LeaderEpoch(i32::MAX)),
            is_damaged: true,
            holes: self.0.clone(),
            outline: None,
            is_range_intact: true,
        };
        Ok(RepairAnswer { batches: Blob(Bytes::new()), cleaned_to: (0, 0), log: Some(log) })
    }
}

struct Fixture {
    storage: TestStorage,
    id: TopicIdPartition,
}

fn large(builder: BatchBuilder, value: &str) -> Vec<u8> {
    builder.record(NOW_MS, Some(value.as_bytes()), Some(&[7; LARGE])).build()
}

fn transactional(sequence: i32, value: &str) -> Vec<u8> {
    large(BatchBuilder::new().producer(TRANSACTOR.0, TRANSACTOR.1, sequence).transactional(), value)
}

fn idempotent(value: &str) -> Vec<u8> {
    large(BatchBuilder::new().producer(IDEMPOTENT, ProducerEpoch(0), 0), value)
}

fn find(content: &[u8], bytes: &[u8]) -> Option<usize> {
    content.windows(bytes.len()).position(|window| window == bytes)
}

impl Fixture {
    fn new() -> Fixture {
        let mut storage = TestStorage::new();
        storage.may_be_fenced = true;
        storage.bypass_from(LARGE);
        let id = storage.create_topic("t");
        Fixture { storage, id }
    }

    /// Offsets 0 and 1 are an aborted transaction, 2 and 3 a committed one, and 4 is the batch of an idempotent producer.
    fn with_transactions() -> Fixture {
        let mut fixture = Fixture::new();
        for (sequence, value) in [(0, "<aborted>"), (1, "<committed>")] {
            fixture.write(transactional(sequence, value));
            fixture.end(TRANSACTOR, value == "<committed>");
        }
        fixture.write(idempotent("<once>"));
        fixture
    }

    fn partition(&self) -> Arc<Partition> {
        self.storage.partition(self.id).unwrap()
    }

    fn write(&mut self, batch: Vec<u8>) {
        self.storage.append(&self.partition(), &Bytes::from(batch)).unwrap();
        self.wait_until_durable();
    }

    fn end(&mut self, (producer_id, producer_epoch): Transactor, commit: bool) {
        let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 0, commit };
        let now_ms = self.storage.now_ms();
        self.partition().appender().append_own(marker.batch(now_ms).into(), now_ms).unwrap();
        self.wait_until_durable();
    }

    fn wait_until_durable(&mut self) {
        let partition = self.partition();
        while partition.high_watermark() < self.storage.reader(self.id).offsets().log_end {
            self.storage.settle();
        }
        self.storage.settle();
    }

    fn segment(&mut self) -> PathBuf {
        let mut files = self.storage.files();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        files.into_iter().min().unwrap()
    }

    fn edit_segment(&mut self, edit: impl FnOnce(&mut Vec<u8>)) {
        let segment = self.segment();
        let mut content = fs::read(&segment).unwrap();
        edit(&mut content);
        fs::write(segment, content).unwrap();
    }

    fn flip_in_segment(&mut self, text: &str) {
        self.edit_segment(|content| {
            let at = find(content, text.as_bytes()).unwrap();
            content[at] ^= 1;
        });
    }

    /// Flips a bit of a batch that is only in the WAL.
    fn flip_in_wal(&mut self, bytes: &[u8]) {
        for file in fs::read_dir(self.partition().disk.data_dir.join("../wal")).unwrap() {
            let path = file.unwrap().path();
            let mut content = fs::read(&path).unwrap();
            if let Some(at) = find(&content, bytes) {
                content[at] ^= 1;
                return fs::write(path, content).unwrap();
            }
        }
        panic!("the WAL has no such batch");
    }

    fn crash(&mut self) {
        let durable = self.storage.delivered();
        self.storage.crash(Debris::default(), durable);
    }

    fn accept_loss(&mut self) {
        self.storage.restart_after(|data_dir| _ = accept_losses(data_dir, |_| true).unwrap());
    }

    fn attempt(&mut self, answer: Result<Option<NotAborted>, String>) {
        let rebuilder = Rebuilder::new(BrokerId(1), vec![self.partition()], Arc::new(Answering(answer)));
        self.storage
            .runtime
            .block_on(async { tokio::task::spawn_blocking(|| rebuilder.round()).await })
            .unwrap();
    }

    /// One attempt and its checkpoint. Returns the report if the partition stays fenced.
    fn rebuild(&mut self, answer: Result<Option<NotAborted>, String>) -> Option<String> {
        self.attempt(answer);
        self.storage.checkpoint(true).unwrap();
        self.partition().rebuilding().report(BrokerId(1)).map(|report| report.to_string())
    }

    /// The offsets that another fenced replica gets when it asks for these.
    fn sent_to_fenced(&self, offsets: std::ops::Range<Offset>) -> Vec<Offset> {
        let request = RepairRequest { partition: self.id, offsets, is_whole_copy: false, is_search: true };
        let answer = self.storage.runtime.block_on(read_for_repair(self.partition(), request)).unwrap();
        chronik_client::batches(answer.batches.0).map(|batch| batch.unwrap().next_offset - 1).collect()
    }

    /// The records that this replica tells another fenced one that it lacks, when it is asked about the offset `from`.
    fn holes_from(&self, from: Offset) -> Vec<std::ops::Range<Offset>> {
        let request =
            RepairRequest { partition: self.id, offsets: from..from, is_whole_copy: false, is_search: true };
        let answer = self.storage.runtime.block_on(read_for_repair(self.partition(), request));
        answer.unwrap().log.unwrap().holes
    }

    /// The keys that `read_committed` gets.
    fn committed(&self) -> Vec<String> {
        let reader = self.storage.reader(self.id);
        let end = reader.offsets().last_stable;
        let aborted = self.partition().state_for_test().log.aborted_between(0, end);
        let is_aborted = |producer: i64, offset: Offset| {
            aborted
                .iter()
                .any(|it| it.producer_id.0 == producer && (it.first_offset..it.last_offset).contains(&offset))
        };

        let (mut keys, mut next) = (Vec::new(), 0);
        while next < end {
            let read =
                self.storage.runtime.block_on(reader.read(next, end, 1 << 20, FirstBatch::Always)).unwrap();
            for batch in chronik_client::batches(read.pieces.concat().into()).map(Result::unwrap) {
                next = batch.next_offset;
                if !batch.is_control() && !is_aborted(batch.producer.map_or(-1, |it| it.id), next - 1) {
                    let records = batch.records().unwrap().into_iter();
                    keys.extend(records.map(|it| String::from_utf8(it.key.unwrap().to_vec()).unwrap()));
                }
            }
        }
        keys
    }
}

#[test]
fn a_segment_that_was_unreadable_at_one_start_exposes_and_doubles_nothing() {
    let mut fixture = Fixture::with_transactions();
    let mut intact = Vec::new();
    fixture.edit_segment(|content| intact = std::mem::replace(content, vec![0; content.len()]));
    fixture.crash();
    assert!(
        fixture.rebuild(Ok(None)).unwrap().contains("lacks the records at offsets 0 to 0, 2 to 2, 4 to 4")
    );

    fixture.edit_segment(|content| *content = intact);
    fixture.storage.restart();
    assert_eq!(fixture.rebuild(Ok(None)), None);
    fixture.write(idempotent("<once>"));
    assert_eq!(fixture.committed(), ["<committed>", "<once>"]);
}

#[test]
fn a_marker_that_is_damaged_in_its_segment_is_taken_from_the_wal() {
    let mut fixture = Fixture::with_transactions();
    let marker_at = transactional(0, "<aborted>").len();
    fixture.edit_segment(|content| content[marker_at..marker_at + 70].fill(0));

    // The WAL is released by the first checkpoint.
    fixture.crash();
    fixture.storage.restart();
    assert_eq!(fixture.rebuild(Err("no coordinator is needed".to_owned())), None);
    assert_eq!(fixture.committed(), ["<committed>", "<once>"]);
}

#[test]
fn batches_after_a_damaged_length_count_for_their_producers() {
    const LENGTH_AT: usize = 8;
    let mut fixture = Fixture::new();
    fixture.write(large(BatchBuilder::new(), "<lost>"));
    fixture.write(idempotent("<once>"));
    fixture.edit_segment(|content| content[LENGTH_AT] = 0x7f);
    fixture.crash();

    fixture.accept_loss();
    assert_eq!(fixture.rebuild(Ok(None)), None);
    fixture.write(idempotent("<once>"));
    assert_eq!(fixture.committed(), ["<once>"]);
}

#[test]
fn a_hole_is_filled_only_with_the_batch_of_its_epoch() {
    let mut fixture = Fixture::new();
    for value in ["<first>", "<second>", "<third>"] {
        fixture.write(large(BatchBuilder::new(), value));
    }
    let epoch = fixture.partition().status().epoch_at(1).unwrap();
    fixture.flip_in_segment("<second>");
    fixture.crash();
    let other = Other::default();
    let _ = fixture.partition().disk.repairs.replicas.set(Box::new(other.clone()));

    let report = fixture.rebuild(Ok(None)).unwrap();
    assert!(
        report.contains("offsets 1 to 1. They may be on broker 2, from which there is no answer"),
        "{report}"
    );

    let of_another_leader = large(BatchBuilder::new().at(1, LeaderEpoch(epoch.0 + 1)), "<other>");
    let compacted = chronik_base_protocol::record_batch::empty_batch(1, epoch);
    for wrong in [of_another_leader, compacted] {
        *other.0.lock().unwrap() = Some(wrong);
        assert!(fixture.rebuild(Ok(None)).unwrap().contains("lacks the records at offsets 1 to 1"));
    }

    *other.0.lock().unwrap() = Some(large(BatchBuilder::new().at(1, epoch), "<second>"));
    assert_eq!(fixture.rebuild(Ok(None)), None);
    assert_eq!(fixture.committed(), ["<first>", "<second>", "<third>"]);
}

#[test]
fn a_transaction_whose_marker_is_lost_is_decided_by_its_coordinator_or_hidden() {
    for (answer, expected) in [
        (Some(NotAborted::Committed), &["<in doubt>", "<later>"][..]),
        (Some(NotAborted::Open), &[]),
        (None, &["<later>"]),
    ] {
        let mut fixture = Fixture::new();
        fixture.write(transactional(0, "<in doubt>"));
        fixture.write(small("<as if a marker>"));
        fixture.write(small("<later>"));
        fixture.flip_in_wal(b"<as if a marker>");
        fixture.crash();
        assert!(fixture.rebuild(Ok(answer)).unwrap().contains("--accept-loss"), "nothing is decided before");

        fixture.accept_loss();
        let waiting = fixture.rebuild(Err("it is down".to_owned())).unwrap();
        assert!(waiting.contains("their coordinator does not answer: it is down"), "{waiting}");
        assert_eq!(fixture.rebuild(Ok(answer)), None);
        assert_eq!(fixture.committed(), expected, "{answer:?}");

        fixture.crash();
        assert_eq!(fixture.committed(), expected, "{answer:?}, after a crash");
    }
}

#[test]
fn a_rebuild_without_its_checkpoint_is_repeated() {
    let mut fixture = Fixture::with_transactions();
    fixture.flip_in_segment("<committed>");
    fixture.crash();
    fixture.accept_loss();

    fixture.attempt(Ok(None));
    assert!(fixture.partition().status().fenced().is_some(), "it is served before its new state is durable");
    fixture.crash();
    assert_eq!(fixture.rebuild(Ok(None)), None);
    assert_eq!(fixture.committed(), ["<once>"]);
    assert_eq!(fixture.storage.files().len(), 2, "only the new segment and its index are left");
}

#[test]
fn a_transaction_that_its_coordinator_has_lost_is_not_committed_with_the_next_one() {
    let mut fixture = Fixture::new();
    fixture.write(transactional(0, "<never committed>"));

    let (id, next_epoch) = (TRANSACTOR.0, ProducerEpoch(1));
    fixture.write(large(BatchBuilder::new().producer(id, next_epoch, 0).transactional(), "<committed>"));
    fixture.end((id, next_epoch), true);
    assert_eq!(fixture.committed(), ["<committed>"]);
}

#[test]
fn a_short_file_lacks_only_what_follows_its_end() {
    let mut fixture = Fixture::with_transactions();
    fixture.storage.restart();
    fixture.edit_segment(|content| content.truncate(content.len() - 1));
    fixture.storage.restart();
    let report = fixture.rebuild(Ok(None)).unwrap();
    assert!(report.contains("lacks the records at offsets 4 to 4."), "{report}");
}

#[test]
fn a_damaged_replica_is_named_unless_it_is_known_to_lack_the_records() {
    let is_named = |holes: Vec<std::ops::Range<Offset>>| {
        let mut fixture = Fixture::with_transactions();
        fixture.flip_in_segment("<once>");
        fixture.crash();
        let partition = fixture.partition();
        let _ = partition.disk.repairs.replicas.set(Box::new(Unreadable(holes)));

        let damaged = partition.rebuilding().damaged_log().unwrap();
        let missing = Missing { offsets: Vec::new(), log_end: 5, is_end_unknown: true, holders: Vec::new() };
        !fetch::holders(&partition, &damaged, &missing).is_empty()
    };
    assert!(is_named(vec![2..3, 5..8]));
    assert!(!is_named(vec![2..3, 5..9]));
}

#[test]
fn a_replica_whose_file_is_readable_again_does_not_deny_its_records() {
    let mut fixture = Fixture::with_transactions();
    let mut intact = Vec::new();
    fixture.edit_segment(|content| intact = std::mem::replace(content, vec![0; content.len()]));
    fixture.crash();
    fixture.storage.checkpoint(true).unwrap();
    assert_eq!(fixture.holes_from(2), [0..1, 2..3, 4..5]);

    fixture.edit_segment(|content| *content = intact);
    fixture.flip_in_segment("<once>");
    fixture.storage.restart();
    assert_eq!(fixture.holes_from(2), [0..1, 4..5]);
}

#[test]
fn another_fenced_replica_gets_the_batches_past_damage() {
    const LENGTH_AT: usize = 8;
    let in_length: fn(&mut Fixture) = |fixture| fixture.edit_segment(|content| content[LENGTH_AT + 3] ^= 1);
    let in_record: fn(&mut Fixture) = |fixture| fixture.flip_in_segment("<lost>");
    // Damage before the checkpoint does not fence the source.
    for (damage, is_checkpointed) in
        [(in_length, false), (in_record, false), (in_length, true), (in_record, true)]
    {
        let mut fixture = Fixture::new();
        for value in ["<lost>", "<second>", "<third>"] {
            fixture.write(large(BatchBuilder::new(), value));
        }
        if is_checkpointed {
            fixture.storage.checkpoint(true).unwrap();
        }
        damage(&mut fixture);
        fixture.crash();

        for (offsets, expected) in [(0..3, &[1, 2][..]), (1..2, &[1]), (2..3, &[2]), (0..1, &[])] {
            assert_eq!(fixture.sent_to_fenced(offsets), expected, "checkpointed: {is_checkpointed}");
        }
    }
}

#[test]
fn batches_past_damage_are_found_in_the_middle_of_an_indexed_segment() {
    let mut fixture = Fixture::new();
    for offset in 0..60 {
        fixture.write(large(BatchBuilder::new(), &format!("<{offset}>")));
    }
    fixture.storage.checkpoint(true).unwrap();
    fixture.flip_in_segment("<30>");
    fixture.crash();

    assert_eq!(fixture.sent_to_fenced(30..45), Vec::from_iter(31..45));
}

fn small(key: &str) -> Vec<u8> {
    BatchBuilder::new().record(NOW_MS, Some(key.as_bytes()), None).build()
}

/// A large batch at offset 1 is intact in its segment, and its item in the WAL is damaged.
fn with_a_damaged_item(is_file_listed: bool) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.write(small("<first>"));
    if is_file_listed {
        fixture.storage.checkpoint(true).unwrap();
    }
    fixture.write(large(BatchBuilder::new(), "<large>"));
    fixture.write(small("<last>"));
    fixture.flip_in_wal(b"headers_crc");
    fixture.crash();
    fixture
}

#[test]
fn a_start_does_not_overwrite_an_intact_run_in_an_unlisted_segment() {
    let mut fixture = with_a_damaged_item(false);
    fixture.crash();
    assert_eq!(fixture.rebuild(Ok(None)), None);
    assert_eq!(fixture.committed(), ["<first>", "<large>", "<last>"]);
    assert_eq!(fixture.storage.set_aside_values(), Vec::<String>::new());
}

#[test]
fn another_replica_gets_an_intact_run_that_is_not_listed() {
    for is_file_listed in [true, false] {
        assert_eq!(with_a_damaged_item(is_file_listed).sent_to_fenced(0..3), [0, 1, 2]);
    }
}

#[test]
fn a_replica_does_not_deny_an_intact_run_that_is_not_listed() {
    for is_file_listed in [true, false] {
        let fixture = with_a_damaged_item(is_file_listed);
        assert_eq!(fixture.partition().repairing().holes().len(), 1);
        assert_eq!(fixture.holes_from(1), []);
    }
}

#[test]
fn an_accepted_loss_sets_aside_the_intact_batches_that_it_cannot_use() {
    let mut fixture = Fixture::new();
    fixture.write(small("<first>"));
    fixture.storage.checkpoint(true).unwrap();

    // The segment has a batch of which the lost WAL was the only witness.
    let epoch = fixture.partition().status().epoch_at(0).unwrap();
    let unlisted = BatchBuilder::new().at(1, epoch).record(NOW_MS, None, Some(b"<unlisted>")).build();
    let segment = fixture.segment();
    fixture.storage.restart_after(|data_dir| {
        fs::write(&segment, [fs::read(&segment).unwrap(), unlisted].concat()).unwrap();
        let files = fs::read_dir(data_dir.join("../wal")).unwrap().map(|file| file.unwrap().path());
        for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")) {
            fs::remove_file(path).unwrap();
        }
    });
    assert!(fixture.rebuild(Ok(None)).unwrap().contains("may lack records from offset 1 on"));

    fixture.accept_loss();
    assert_eq!(fixture.rebuild(Ok(None)), None);
    assert_eq!(fixture.committed(), ["<first>"]);
    assert_eq!(fixture.storage.set_aside_values(), ["<unlisted>"]);
}

#[test]
fn an_unusable_directory_takes_only_its_partition_offline_and_loses_nothing() {
    let mut fixture = Fixture::new();
    fixture.write(small("<in a segment>"));
    fixture.storage.checkpoint(true).unwrap();
    fixture.write(small("<in the WAL>"));
    let other = fixture.storage.create_topic("other");

    // Root can read any directory, so a file takes its place.
    let dir = |fixture: &Fixture| fixture.partition().on_disk_for_test().segments.dir().to_path_buf();
    let hidden = |fixture: &Fixture| dir(fixture).with_extension("hidden");
    fs::rename(dir(&fixture), hidden(&fixture)).unwrap();
    fs::write(dir(&fixture), b"").unwrap();
    fixture.crash();

    assert!(fixture.rebuild(Ok(None)).is_some());
    assert!(fixture.storage.partition(other).unwrap().is_open());
    assert_eq!(fixture.partition().segment_writing().oldest_needed(), None, "it does not need the WAL");

    let (dir, hidden) = (dir(&fixture), hidden(&fixture));
    fixture.storage.restart_after(|_| fs::remove_file(&dir).and_then(|()| fs::rename(hidden, &dir)).unwrap());
    assert_eq!(fixture.rebuild(Ok(None)), None);
    assert_eq!(fixture.committed(), ["<in a segment>", "<in the WAL>"]);
}
