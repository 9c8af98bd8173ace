use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerId, LeaderEpoch};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_logic_data::replication::{
    Answer, FetchResult, RepairAnswer, RepairRequest, Restart, RestartReason,
};
use tokio::runtime::Handle;

use super::*;
use crate::handle::read_for_repair;
use crate::partition::repair::source::{OtherReplica, Replicas};
use crate::partition::replica::FetchedBy;
use crate::testing::{Debris, TestStorage};
use crate::upkeep::repair::repair_due;

const ME: BrokerId = BrokerId(1);
const LEADER: BrokerId = BrokerId(2);
/// The values of the records at offsets 0 to 4.
const VALUES: [&str; 5] = ["<a>", "<b>", "<c>", "<d>", "<e>"];
/// Positions in a batch.
const LENGTH_AT: usize = 9;
const RECORD_AT: usize = 62;

/// The partition in other storages, as the replicas on broker 2 and the following ones.
struct Others {
    partitions: Vec<Arc<Partition>>,
    is_in_sync: bool,
}

impl Replicas for Others {
    fn others(&self, _: TopicIdPartition) -> Vec<OtherReplica> {
        let replica =
            |id| OtherReplica { broker: BrokerId(id), is_in_sync: self.is_in_sync, is_running: true };
        (LEADER.0..).take(self.partitions.len()).map(replica).collect()
    }

    fn read(
        &self,
        broker: BrokerId,
        request: RepairRequest,
    ) -> Result<RepairAnswer, Box<dyn std::error::Error + Send + Sync>> {
        let partition = self.partitions[(broker.0 - LEADER.0) as usize].clone();
        Ok(Handle::current().block_on(read_for_repair(partition, request))?)
    }
}

struct Fixture {
    storage: TestStorage,
    id: TopicIdPartition,
    /// The leader epoch of the first records.
    epoch: LeaderEpoch,
}

fn batch(offset: Offset, epoch: LeaderEpoch, value: &str) -> Vec<u8> {
    BatchBuilder::new().at(offset, epoch).record(0, None, Some(value.as_bytes())).build()
}

impl Fixture {
    /// A log with these values. The first four are in two segments, and the others only in the WAL.
    fn with(values: &[&str]) -> Fixture {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage
            .configure(id, |config| config.segment_bytes = 2 * batch(0, LeaderEpoch(0), "<a>").len() as i32);
        let partition = storage.partition(id).unwrap();
        for (offset, value) in values.iter().enumerate() {
            storage.append(&partition, &batch(0, LeaderEpoch(0), value).into()).unwrap();
            storage.settle();
            if offset < 4 {
                storage.checkpoint(true).unwrap();
            }
        }
        storage.evict(id);
        Fixture { storage, id, epoch: partition.status().epoch_at(0).unwrap() }
    }

    /// A follower whose log with [`VALUES`] was replaced by an empty one.
    fn replaced() -> Fixture {
        let mut fixture = Fixture::with(&VALUES);
        fixture.replace_at(0);
        fixture
    }

    fn partition(&self) -> Arc<Partition> {
        self.storage.partition(self.id).unwrap()
    }

    fn answer(&mut self, found: FetchResult) {
        let partition = self.partition();
        let next_fetch = |task| partition.follower().next_fetch(LEADER, task);
        let to = next_fetch(FetchedBy::CatchingUp).or_else(|| next_fetch(FetchedBy::Following)).unwrap();
        partition.follower().fetch_answered(Answer { to, found }).unwrap();
        self.storage.settle();
    }

    /// Does what `chronik cluster recopy` does, until the log is empty and begins at `begins`.
    fn replace_at(&mut self, begins: Offset) {
        self.storage.move_to(self.id, &[LEADER, ME]);
        self.partition().withdrawing().resynchronize().unwrap();
        self.storage.move_to(self.id, &[LEADER, ME]);

        let state = self.partition().state_for_test().log.start_state(begins);
        let why = RestartReason::Incomplete;
        let restart = Box::new(Restart { why, state });
        self.answer(FetchResult::Deleted { begins, restart });
        self.storage.checkpoint(false).unwrap();
        assert_eq!(self.partition().status().offsets().log_end, begins);
    }

    /// Lets the leader send these committed batches, and compares the kept files afterwards.
    fn copy(&mut self, batches: &[Vec<u8>]) {
        let batches = Bytes::from(batches.concat());
        self.answer(FetchResult::Records { batches, high_watermark: 100, log_start: 0, held_from: None });
        self.storage.compare_kept();
    }

    fn old(&self, offsets: Range<usize>) -> Vec<Vec<u8>> {
        offsets.map(|offset| batch(offset as Offset, self.epoch, VALUES[offset])).collect()
    }

    fn crash(&mut self) {
        let durable = self.storage.delivered();
        self.storage.crash(Debris::default(), durable);
    }

    fn connect(&self, others: &[&Fixture], is_in_sync: bool) {
        let partitions = others.iter().map(|other| other.partition()).collect();
        let _ = self.partition().disk.repairs.replicas.set(Box::new(Others { partitions, is_in_sync }));
    }

    /// Flips a bit at this position of the batch with offset 2 or 3, which are in the second segment.
    fn damage(&mut self, offset: usize, at: usize) {
        let path =
            self.storage.files().into_iter().find(|path| path.ends_with(format!("{:020}.log", 2))).unwrap();
        let mut content = fs::read(&path).unwrap();
        let batch_bytes = content.len() / 2;
        content[(offset - 2) * batch_bytes + at] ^= 1;
        fs::write(path, content).unwrap();
    }

    /// Repairs the second segment, and returns whether it has its batches again.
    fn repair(&mut self) -> bool {
        let partition = self.partition();
        partition.integrity().suspect(2);
        let repair = move || repair_due(&partition.disk, &PartitionMap::default(), vec![partition.clone()]);
        self.storage.runtime.block_on(async { tokio::task::spawn_blocking(repair).await }).unwrap();

        let read = self.storage.runtime.block_on(self.partition().reader().read_for_follower(2, 1 << 20));
        read.is_ok_and(|read| read.starts_with(&self.old(2..4).concat()))
    }

    /// The files that have this value.
    fn files_with(&mut self, value: &str) -> Vec<PathBuf> {
        let has_value = |path: &PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(value);
        self.storage.files().into_iter().filter(has_value).collect()
    }

    /// The values that are in kept files.
    fn kept(&mut self) -> String {
        let is_kept = |path: &PathBuf| path.to_string_lossy().contains(".kept-");
        VALUES.into_iter().filter(|value| self.files_with(value).iter().any(is_kept)).collect()
    }

    fn set_aside(&self) -> String {
        self.storage.set_aside_values().concat()
    }
}

#[test]
fn a_leader_repairs_its_damage_from_the_kept_files_of_a_follower() {
    // A damaged length must not cost the batch after it either: the follower has lost that one.
    for damaged_at in [RECORD_AT, LENGTH_AT] {
        let (mut leader, mut follower) = (Fixture::with(&VALUES), Fixture::with(&VALUES));
        leader.damage(2, damaged_at);
        follower.damage(3, RECORD_AT);
        follower.replace_at(0);
        follower.crash();

        leader.connect(&[&follower], false);
        assert!(leader.repair(), "damage at byte {damaged_at}");
    }
}

/// In a compacted log, only that tells a gap of compaction from a batch that the search has skipped.
#[test]
fn a_search_says_whether_it_has_met_damage_among_the_offsets() {
    let mut follower = Fixture::with(&VALUES);
    follower.damage(3, RECORD_AT);
    follower.replace_at(0);

    for (offsets, is_intact) in [(0..3, true), (2..4, false)] {
        let request =
            RepairRequest { partition: follower.id, offsets, is_whole_copy: false, is_search: true };
        let answer =
            follower.storage.runtime.block_on(read_for_repair(follower.partition(), request)).unwrap();
        assert_eq!(answer.log.unwrap().is_range_intact, is_intact);
    }
}

#[test]
fn a_damaged_part_is_put_together_from_several_replicas() {
    let [mut leader, mut first, mut second] = [(); 3].map(|()| Fixture::with(&VALUES));
    for (other, offset) in [(&mut first, 2), (&mut second, 3)] {
        leader.damage(offset, RECORD_AT);
        other.damage(offset, RECORD_AT);
    }
    leader.connect(&[&first, &second], true);
    assert!(leader.repair());
}

#[test]
fn a_kept_file_goes_as_soon_as_its_offsets_are_copied() {
    let mut fixture = Fixture::replaced();
    fixture.storage.compare_kept();
    assert_eq!(fixture.kept(), VALUES.concat(), "also what was only in the WAL");

    fixture.copy(&fixture.old(0..3));
    assert_eq!(fixture.kept(), "<c><d><e>");

    fixture.storage.restart();
    fixture.copy(&fixture.old(3..5));
    fixture.storage.fill_isr(fixture.id);
    fixture.storage.compare_kept();
    assert!(!fixture.partition().keeping().has_files());
    assert_eq!((fixture.kept(), fixture.set_aside()), (String::new(), String::new()));
}

#[test]
fn recopy_sets_aside_what_the_leader_lacks() {
    let mut fixture = Fixture::replaced();
    let later_epoch = LeaderEpoch(fixture.epoch.0 + 1);
    let (first, second) = (batch(1, fixture.epoch, "<same epoch>"), batch(3, later_epoch, "<later epoch>"));
    fixture.copy(&[fixture.old(0..1), vec![first], fixture.old(2..3), vec![second]].concat());
    assert_eq!((fixture.kept(), fixture.set_aside()), ("<e>".into(), "<b><d>".into()));

    fixture.storage.fill_isr(fixture.id);
    fixture.storage.compare_kept();
    assert_eq!((fixture.kept(), fixture.set_aside()), (String::new(), "<b><d><e>".into()));
}

#[test]
fn what_the_leader_has_deleted_or_compacted_is_not_set_aside() {
    let mut fixture = Fixture::with(&VALUES);
    fixture.replace_at(3);
    fixture.storage.fill_isr(fixture.id);
    fixture.storage.configure(fixture.id, |config| config.cleanup.compact = true);
    fixture.copy(&fixture.old(4..5));
    assert_eq!((fixture.kept(), fixture.set_aside()), (String::new(), String::new()));
}

#[test]
fn a_full_disk_gets_its_room_back_from_a_replica_that_is_in_sync() {
    let (leader, mut follower) = (Fixture::with(&VALUES[..3]), Fixture::replaced());
    follower.connect(&[&leader], true);
    follower.storage.compare_kept();
    assert_eq!(follower.kept(), VALUES.concat(), "with room, the files are kept until they are copied");

    let disk = follower.partition().disk.clone();
    disk.fill(true);
    disk.space.check_now();
    follower.storage.compare_kept();
    assert_eq!(follower.kept(), "<c><d><e>", "there is no room to set aside what the leader lacks");
}

#[test]
fn a_damaged_replica_that_moves_away_sets_aside_what_the_others_lack() {
    let (leader, mut follower) = (Fixture::with(&VALUES[..3]), Fixture::with(&VALUES));
    follower.connect(&[&leader], true);
    follower.partition().withdrawing().fence_and_resynchronize("damaged".to_owned());
    follower.storage.move_to(follower.id, &[LEADER]);
    follower.storage.settle();
    follower.storage.checkpoint(false).unwrap();

    follower.storage.compare_kept();
    assert_eq!((follower.storage.files(), follower.set_aside()), (Vec::new(), "<d><e>".into()));
}

#[test]
fn a_start_keeps_the_files_that_a_crash_has_left_in_the_old_directory() {
    let mut fixture = Fixture::replaced();
    let dir = fixture.partition().on_disk_for_test().segments.dir().to_path_buf();
    let mut files = fixture.storage.files();
    fixture.storage.restart_after(|_| fs::rename(dir.with_extension("kept-1"), &dir).unwrap());

    let mut files_after = fixture.storage.files();
    files.sort();
    files_after.sort();
    assert_eq!((files_after, fixture.kept()), (files, VALUES.concat()));
}

#[test]
fn kept_files_go_with_their_topic() {
    let mut fixture = Fixture::replaced();
    fixture.storage.restart();
    assert_eq!(fixture.kept(), VALUES.concat());

    fixture.storage.delete_topic("t");
    fixture.storage.checkpoint(true).unwrap();
    assert_eq!(fixture.storage.files(), Vec::<PathBuf>::new());
}

#[test]
fn a_start_sets_aside_what_a_segment_has_beyond_the_end_of_a_short_wal() {
    let mut fixture = Fixture::with(&VALUES[..3]);
    let end = batch(3, fixture.epoch, "<d>");
    let newest = fixture.files_with("<c>").remove(0);
    fixture.storage.restart_after(|_| {
        fs::write(&newest, [fs::read(&newest).unwrap(), end].concat()).unwrap();
        fs::write(newest.with_file_name(format!("{:020}.log", 4)), batch(4, fixture.epoch, "<e>")).unwrap();
    });

    fixture.storage.compare_kept();
    assert_eq!((fixture.kept(), fixture.set_aside()), (String::new(), "<d><e>".into()));
}
