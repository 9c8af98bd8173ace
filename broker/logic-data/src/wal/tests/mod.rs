//! The parts of the write-ahead log together, on an in-memory disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_base_protocol::ids::{DiskUuid, LeaderEpoch, TopicId, TopicIdPartition, Uuid, WalPosition};
use chronik_base_protocol::record_batch::BatchBuilder;

use super::commit::{ActiveFile, Done, GroupCommit, Step};
use super::format::{BLOCK, Entry, EntryKind, FILE_HEADER_LEN, FileHeader, PreviousFile};
use super::headers::HeaderBackups;
use super::recovery::{Event, Media, PlantedBugs, Recovered, RecoveryError, Row, Unreadable, recover};
use crate::flow::profile::{PolicyKind, WalProfile, built_in};

mod damaged_groups;
mod lost_files;
mod torn_tails;

const FILE_BYTES: u64 = 32 * BLOCK as u64;
const WAL: DiskUuid = DiskUuid(Uuid::from_u128(7));

#[derive(Clone, Default)]
struct Disk(BTreeMap<u32, Vec<u8>>, HeaderBackups);

impl Media for Disk {
    fn files(&mut self) -> Vec<(u32, u64)> {
        self.0.iter().map(|(slot, b)| (*slot, b.len() as u64)).collect()
    }
    fn header_backups(&mut self) -> HeaderBackups {
        self.1.clone()
    }
    fn read(&mut self, slot: u32, at: u64, buf: &mut [u8]) -> Result<(), Unreadable> {
        let file = self.0.get(&slot).ok_or(Unreadable)?;
        let from = (at as usize).min(file.len());
        let to = (from + buf.len()).min(file.len());
        buf.fill(0);
        buf[..to - from].copy_from_slice(&file[from..to]);
        Ok(())
    }
}

impl Disk {
    fn write(&mut self, slot: u32, at: u64, bytes: &[u8]) {
        let file = self.0.entry(slot).or_insert_with(|| vec![0; FILE_BYTES as usize]);
        file[at as usize..at as usize + bytes.len()].copy_from_slice(bytes);
    }

    fn header(&self, slot: u32) -> Option<FileHeader> {
        FileHeader::decode(self.0.get(&slot)?.get(..BLOCK)?).ok()
    }

    fn open(&mut self, slot: u32, generation: u64, base: WalPosition, durable: WalPosition) -> ActiveFile {
        // In these tests no file is empty, so the previous slot holds the previous generation.
        let before = self.header(slot.wrapping_sub(1)).filter(|h| h.generation + 1 == generation);
        let previous = before.map(|h| PreviousFile { generation: h.generation, base: h.base });
        let file_bytes = FILE_BYTES;
        let header =
            FileHeader { version: 1, wal: WAL, generation, base, durable, file_bytes, previous }.encode();
        self.write(slot, 0, &header);
        self.write(slot, BLOCK as u64, &header);
        ActiveFile { slot, generation, base, file_bytes: FILE_BYTES }
    }
}

struct Log {
    disk: Disk,
    commit: GroupCommit<u64, Vec<u8>>,
    offsets: BTreeMap<i32, i64>,
    now_us: u64,
}

fn tp(partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(Uuid::from_u128(1)), partition }
}

fn profile(policy: PolicyKind) -> WalProfile {
    WalProfile { policy, max_delay_us: 1000, ..built_in()["high"].0.clone() }
}

impl Log {
    fn new() -> Log {
        let mut disk = Disk::default();
        let file = disk.open(0, 1, WalPosition(0), WalPosition(0));
        let commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 2, 0);
        Log { disk, commit, offsets: BTreeMap::new(), now_us: 0 }
    }

    fn push(&mut self, partition: i32, tag: u64, value: &[u8]) {
        let entry = self.entry(partition, tag, value);
        self.commit.push(entry, self.now_us);
    }

    /// The next entry of a partition.
    fn entry(&mut self, partition: i32, tag: u64, value: &[u8]) -> Entry<u64> {
        let offset = self.offsets.entry(partition).or_default();
        let body = BatchBuilder::new().record(0, None, Some(value)).build();
        let entry = Entry {
            kind: EntryKind::Append,
            tp: tp(partition),
            first: *offset,
            last: *offset,
            leader_epoch: LeaderEpoch(3),
            records: 1,
            patch: true,
            body: Bytes::from(body),
            profile: 0,
            is_from_leader: false,
            is_quiet: false,
            client: tag,
        };
        *offset += 1;
        entry
    }

    /// Writes and completes everything that is due.
    fn drain(&mut self) -> Vec<Done<u64, Vec<u8>>> {
        let mut done = Vec::new();
        loop {
            match self.commit.poll(self.now_us, false) {
                Step::Write => {
                    let s = self.commit.take(self.now_us, Vec::with_capacity);
                    self.disk.write(s.slot, s.file_offset, &s.buf);
                    done.extend(self.commit.written(s.sequence, s.buf, self.now_us));
                }
                Step::Roll { base, .. } => {
                    let old = self.commit.file();
                    let durable = self.commit.durable();
                    let file = self.disk.open(old.slot + 1, old.generation + 1, base, durable);
                    self.commit.rolled(file, durable);
                }
                Step::Wait { .. } => return done,
            }
        }
    }
}

fn recovered(disk: &mut Disk, bugs: PlantedBugs) -> (Recovered, Vec<(i32, i64, i64)>) {
    let mut runs = Vec::new();
    let r = recover(disk, WAL, Some(WalPosition(0).into()), bugs, &mut |event| {
        if let Event::Group(g) = event {
            for item in g.items {
                assert_eq!(g.body(item).len(), item.body_len as usize);
                runs.push((item.tp.partition, item.first, item.last));
            }
        }
    })
    .unwrap();
    (r, runs)
}

fn rows(r: &Recovered) -> Vec<Row> {
    r.rows.iter().map(|(row, _)| *row).collect()
}

#[test]
fn entries_of_a_partition_form_one_run_and_come_back() {
    let mut log = Log::new();
    for n in 0..6 {
        log.push(n % 2, n as u64, b"value");
    }
    let done = log.drain();
    assert_eq!(done.len(), 1, "one group for all that waited");
    let runs: Vec<_> =
        done[0].runs.iter().map(|r| (r.item.tp.partition, r.item.first, r.item.last)).collect();
    assert_eq!(runs, [(0, 0, 2), (1, 0, 2)]);
    let (r, runs) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!(runs, [(0, 0, 2), (1, 0, 2)]);
    assert_eq!(rows(&r), [Row::Replay, Row::CleanEnd]);
    assert_eq!(r.end, log.commit.next_position());
}

#[test]
fn an_idle_log_seals_once() {
    let mut log = Log::new();
    log.push(0, 0, b"x");
    log.drain();
    assert_eq!(log.commit.poll(0, false), Step::Wait { until_us: Some(super::commit::SEAL_AFTER_US) });
    log.now_us = super::commit::SEAL_AFTER_US;
    assert!(log.drain()[0].is_seal);
    log.now_us *= 10;
    assert!(log.drain().is_empty() && log.commit.is_settled());
    let (r, _) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!(rows(&r), [Row::Replay, Row::Seal, Row::CleanEnd]);
}

#[test]
fn groups_are_durable_in_log_order_only() {
    let mut log = Log::new();
    log.push(0, 1, b"a");
    let a = log.commit.take(0, Vec::with_capacity);
    log.push(0, 2, b"b");
    let b = log.commit.take(0, Vec::with_capacity);
    log.push(0, 3, b"c");
    assert_eq!(log.commit.poll(0, false), Step::Wait { until_us: None }, "two slots, both busy");
    assert!(log.commit.written(b.sequence, b.buf, 5).is_empty());
    let done = log.commit.written(a.sequence, a.buf, 9);
    assert_eq!(done.iter().map(|d| d.runs[0].client).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn nothing_is_acknowledged_after_a_failure() {
    let mut log = Log::new();
    log.push(0, 1, b"a");
    let a = log.commit.take(0, Vec::with_capacity);
    log.push(0, 2, b"b");
    let b = log.commit.take(0, Vec::with_capacity);
    log.push(0, 3, b"c");
    let mut waiting = log.commit.fail();
    waiting.sort_unstable();
    assert_eq!(waiting, [1, 2, 3]);
    assert!(log.commit.written(a.sequence, a.buf, 1).is_empty());
    assert!(log.commit.written(b.sequence, b.buf, 1).is_empty());
    assert_eq!(log.commit.poll(1_000_000, true), Step::Wait { until_us: None });
}

#[test]
fn a_torn_tail_is_cut_and_never_returns() {
    let mut log = Log::new();
    log.push(0, 0, b"kept");
    log.drain();
    let cut = log.commit.next_position();
    log.push(0, 1, &[1; 6000]);
    log.drain();
    let behind = log.commit.next_position();
    log.push(0, 2, b"stale");
    log.drain();
    // The second group is torn. The third one is complete and recorded the second one as durable.
    let mut disk = log.disk.clone();
    disk.write(0, FILE_HEADER_LEN + cut.0 + BLOCK as u64, &[0; BLOCK]);
    let clean = recovered(&mut disk, PlantedBugs::default()).0;
    assert!(rows(&clean).contains(&Row::CorruptNamedByHead), "the third group knew the second durable");

    let mut log = Log::new();
    log.push(0, 0, b"kept");
    log.drain();
    log.push(0, 1, &[1; 6000]);
    let torn = log.commit.take(0, Vec::with_capacity);
    log.push(0, 2, b"stale");
    let whole = log.commit.take(0, Vec::with_capacity);
    log.disk.write(torn.slot, torn.file_offset, &torn.buf[..BLOCK]);
    log.disk.write(whole.slot, whole.file_offset, &whole.buf);
    let (r, runs) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!((r.end, runs.len()), (cut, 1));
    assert_eq!(rows(&r).last(), Some(&Row::TornInFlight));

    // The next generation writes a group of the same length at the truncated position; the stale group follows it.
    log.disk.open(1, 2, cut, cut);
    log.offsets.insert(0, 1);
    let mut next = GroupCommit::new(
        ActiveFile { slot: 1, generation: 2, base: cut, file_bytes: FILE_BYTES },
        &[profile(PolicyKind::Pipelined)],
        1,
        0,
    );
    std::mem::swap(&mut log.commit, &mut next);
    log.push(0, 9, &[2; 6000]);
    log.drain();
    assert_eq!(log.commit.next_position(), behind);
    let (r, runs) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!(runs, [(0, 0, 0), (0, 1, 1)]);
    assert_eq!(rows(&r), [Row::Replay, Row::NextFile, Row::Replay, Row::CleanEnd]);
    let (_, runs) = recovered(&mut log.disk, PlantedBugs { parse_stale_groups: true });
    assert_ne!(runs, [(0, 0, 0), (0, 1, 1)], "the planted bug shows");
}

/// Writes five groups to two files, applies the damage, and returns the result of recovery.
fn damaged(damage: impl Fn(&mut Disk, &[(u32, u64, usize)])) -> (Recovered, Vec<(i32, i64, i64)>) {
    let mut log = Log::new();
    let mut places = Vec::new();
    for n in 0..5 {
        log.push(n, n as u64, &[n as u8; 30_000]);
        for d in log.drain() {
            let file = log.commit.file();
            places.push((
                file.slot,
                FILE_HEADER_LEN + d.position.0 - file.base.0,
                (d.end.0 - d.position.0) as usize,
            ));
        }
    }
    damage(&mut log.disk, &places);
    recovered(&mut log.disk, PlantedBugs::default())
}

#[test]
fn corruption_below_the_durable_position_is_named() {
    let whole = damaged(|_, _| {});
    assert_eq!(whole.1.len(), 5);
    assert!(rows(&whole.0).contains(&Row::NextFile));

    let (r, runs) = damaged(|disk, at| disk.write(at[1].0, at[1].1 + 5000, b"rot"));
    assert_eq!(runs.len(), 4);
    assert_eq!(r.holes[0].row, Row::CorruptNamedByHead);
    assert_eq!(r.holes[0].named.as_ref().unwrap()[0].tp.partition, 1);

    let (r, runs) = damaged(|disk, at| disk.write(at[1].0, at[1].1, b"rot"));
    assert_eq!((runs.len(), r.holes[0].row), (4, Row::CorruptNamedByTail));
    assert_eq!(r.holes[0].named.as_ref().unwrap()[0].tp.partition, 1);

    let (r, runs) = damaged(|disk, at| disk.write(at[1].0, at[1].1, &vec![0x5A; at[1].2]));
    assert_eq!((runs.len(), r.holes[0].row), (4, Row::CorruptUnnamed));

    let (r, runs) = damaged(|disk, _| disk.write(0, 0, &[0xFF; 2 * BLOCK]));
    assert!(runs.len() < 5 && r.blank == [0]);
    assert_eq!((r.holes.len(), r.holes[0].start, rows(&r)[0]), (1, WalPosition(0), Row::LostFile));
}

#[test]
fn a_lost_file_below_the_durable_position_is_a_hole() {
    let mut log = Log::new();
    for n in 0..12 {
        log.push(0, n, &[n as u8; 30_000]);
        log.drain();
    }
    assert!(log.disk.0.len() >= 3);
    log.disk.write(1, 0, &[0xFF; 2 * BLOCK]);
    let (r, _) = recovered(&mut log.disk, PlantedBugs::default());
    assert!(rows(&r).iter().any(|row| matches!(row, Row::LostFile | Row::CorruptUnnamed)), "{:?}", rows(&r));
    assert_eq!(r.end, log.commit.next_position());
}

/// Found by the simulator: the file after a truncation was lost, and truncated groups were read in its place.
#[test]
fn no_older_file_is_read_in_the_place_of_a_lost_one() {
    let mut log = Log::new();
    log.push(0, 0, b"kept");
    log.drain();
    let cut = log.commit.next_position();
    for (partition, tag) in [(0, 1), (1, 2)] {
        log.push(partition, tag, &[tag as u8; 6000]);
        let s = log.commit.take(0, Vec::with_capacity);
        let torn = if tag == 1 { &s.buf[..BLOCK] } else { &s.buf[..] };
        log.disk.write(s.slot, s.file_offset, torn);
    }
    // The next generation begins at the truncated position, fills its file, and continues in another one.
    log.offsets = BTreeMap::from([(0, 1)]);
    let file = log.disk.open(1, 2, cut, cut);
    log.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);
    for n in 0..5 {
        log.push(0, n, &[9; 30_000]);
        log.drain();
    }
    assert_eq!(log.commit.file().generation, 3);
    let check = |disk: &mut Disk| {
        let (r, runs) = recovered(disk, PlantedBugs::default());
        assert_eq!((r.holes.len(), r.holes[0].start, r.holes[0].row), (1, cut, Row::LostFile));
        assert!(runs.iter().all(|run| run.0 == 0), "partition 1's run was cut off: {runs:?}");
    };
    let second = log.disk.0.remove(&1).unwrap();
    check(&mut log.disk);
    // One more file, and two consecutive ones are lost: no header shows where the second one began.
    log.disk.0.insert(1, second);
    for n in 5..10 {
        log.push(0, n, &[9; 30_000]);
        log.drain();
    }
    assert!(log.commit.file().generation >= 4);
    log.disk.0.remove(&1);
    log.disk.0.remove(&2);
    check(&mut log.disk);
}

#[test]
fn a_checkpoint_within_a_group_begins_with_that_group() {
    let mut log = Log::new();
    let mut runs = Vec::new();
    for _ in 0..3 {
        log.push(0, 0, &[0; 6000]);
        log.push(1, 1, &[1; 6000]);
        runs.extend(log.drain().remove(0).runs);
    }
    for (n, run) in runs.iter().enumerate() {
        let mut found = Vec::new();
        let recovered =
            recover(&mut log.disk, WAL, Some(run.position.into()), PlantedBugs::default(), &mut |event| {
                if let Event::Group(g) = event {
                    found.extend(g.items.iter().map(|item| (item.tp, item.first)));
                }
            })
            .unwrap();
        assert_eq!(recovered.end, log.commit.next_position());
        let from: Vec<_> = runs[n / 2 * 2..].iter().map(|run| (run.item.tp, run.item.first)).collect();
        assert_eq!(found, from, "from run {n} on");
    }
}

#[test]
fn of_two_header_copies_the_newer_counts() {
    let mut log = Log::new();
    log.push(0, 0, b"x");
    log.drain();
    let header = FileHeader { generation: 7, base: WalPosition(1 << 20), ..log.disk.header(0).unwrap() };
    log.disk.write(0, BLOCK as u64, &header.encode());
    let (r, _) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!(r.files[0].generation, 7, "or another file would get the same one");
}

#[test]
fn one_header_copy_of_a_newer_format_stops_recovery() {
    let old = Log::new().disk.header(0).unwrap().encode();
    let mut newer = old;
    newer[8] = 3;
    let crc = crc32c::crc32c(&newer[..76]);
    newer[76..80].copy_from_slice(&crc.to_le_bytes());

    for other in [old, newer, [0; BLOCK], [0xFF; BLOCK]] {
        for copies in [[newer, other], [other, newer]] {
            let mut disk = Disk::default();
            disk.write(0, 0, &copies.concat());
            let result = recover(&mut disk, WAL, None, PlantedBugs::default(), &mut |_| {});
            assert!(matches!(result, Err(RecoveryError::Newer { slot: 0, version: 3 })));
        }
    }
}

#[test]
fn limits_bound_a_group_and_a_larger_entry_goes_alone() {
    let mut log = Log::new();
    let small = WalProfile { max_group_records: 3, max_group_bytes: 4096, ..profile(PolicyKind::Pipelined) };
    log.commit.set_profiles(&[small]);
    for n in 0..7 {
        log.push(0, n, b"v");
    }
    log.push(0, 7, &[0; 9000]);
    log.push(0, 8, b"v");
    let sizes: Vec<u64> = log.drain().iter().map(|d| d.tallies[0].records).collect();
    assert_eq!(sizes, [3, 3, 1, 1, 1]);
}

#[test]
fn the_earliest_due_entry_flushes_the_whole_log() {
    let mut log = Log::new();
    log.commit.set_profiles(&[profile(PolicyKind::Fixed), profile(PolicyKind::Pipelined)]);
    log.push(0, 0, b"patient");
    assert_eq!(log.commit.poll(0, false), Step::Wait { until_us: Some(1000) });
    assert_eq!(log.commit.poll(0, true), Step::Write, "a stop waits for nobody");
    log.push(1, 1, b"eager");
    log.commit.queue_profile_for_test(1);
    assert_eq!(log.drain()[0].runs.len(), 2);
}

#[test]
fn a_group_with_several_steps_of_its_checksum_is_read_back() {
    let mut log = Log::new();
    let file = ActiveFile { file_bytes: 1 << 30, ..log.commit.file() };
    log.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);
    for n in 0..9 {
        log.push(n % 2, 0, &vec![n as u8; 70_000]);
    }
    let group = log.commit.take(0, Vec::with_capacity).buf;
    let (_, items) = super::format::decode_group(&group).unwrap();
    let last_byte = |item: &super::format::Item| group[(item.body_at + item.body_len) as usize - 2];
    let runs: Vec<_> = items.iter().map(|item| (item.tp.partition, item.records, last_byte(item))).collect();
    assert_eq!(runs, [(0, 5, 8), (1, 4, 7)]);
}

#[test]
fn a_group_of_small_and_large_batches_has_the_checksum_of_its_bytes() {
    let mut log = Log::new();
    for (partition, value_bytes) in [(0, 10), (0, 9000), (1, 8200), (0, 20), (1, 8500), (1, 30)] {
        log.push(partition, 0, &vec![partition as u8 + 1; value_bytes]);
    }
    let group = log.commit.take(0, Vec::with_capacity);
    let (_, runs) = super::format::decode_group(&group.buf).unwrap();
    assert_eq!(runs.iter().map(|run| run.records).collect::<Vec<_>>(), [3, 3]);
}
