//! Tests of segment files: appending, reading, releasing, replacing, and damage.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use chronik_base_protocol::ids::LeaderEpoch;
use chronik_base_protocol::record_batch::{BatchBuilder, Batches, Crc};
use chronik_logic_data::log::FirstBatch;

use super::*;

pub fn batch(offset: Offset, len: usize) -> Vec<u8> {
    let value = vec![offset as u8; len];
    BatchBuilder::new().at(offset, LeaderEpoch(0)).record(1000 + offset, None, Some(&value)).build()
}

pub fn read(
    place: &ReadPosition,
    from: Offset,
    to: Offset,
    max_bytes: usize,
    first_batch: FirstBatch,
) -> io::Result<bytes::Bytes> {
    Ok(super::read(place, Selection { from, to, max_bytes, first_batch }, ReadAhead::None, &|_| {})?.bytes)
}

const LIMITS: Limits = Limits { bytes: 100_000, age_ms: i64::MAX, divides_chunks: true };

fn append(segments: &mut Segments, offset: Offset, len: usize) {
    let bytes = batch(offset, len);
    let chunk = Chunk { pieces: &[bytes.into()], first: offset, next: offset + 1, now_ms: 5000 + offset };
    segments.append(&chunk, &LIMITS).unwrap();
}

fn filled(dir: &Path) -> Segments {
    let mut segments = Segments::new(dir.join("topic/0"), Vec::new());
    for offset in 0..100 {
        append(&mut segments, offset, 3000);
    }
    segments.sync().unwrap();
    segments
}

#[test]
fn a_damaged_log_that_is_discarded_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let repaired = segments.dir().join(file_name(0, 1));
    std::fs::rename(segments.dir().join(file_name(0, 0)), &repaired).unwrap();
    assert!(segments.check().is_err() && repaired.exists());
    segments.cut(0, None);
    segments.remove_cut(&|path| std::fs::remove_file(path).or(Ok(()))).unwrap();
    assert_eq!(std::fs::read_dir(segments.dir()).unwrap().count(), 0);
}

#[test]
fn an_abandoned_append_gives_its_space_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let newest = segments.states().pop().unwrap();
    append(&mut segments, 100, 3000);
    segments.abandon();
    assert_eq!(std::fs::metadata(segments.path_of(&newest)).unwrap().len(), newest.bytes);
}

fn assert_files_have_listed_lengths(segments: &Segments) {
    for state in segments.states() {
        assert_eq!(std::fs::metadata(segments.path_of(&state)).unwrap().len(), state.bytes, "{state:?}");
    }
}

#[test]
fn a_torn_run_does_not_stay_in_a_closed_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut killed = filled(dir.path());
    append(&mut killed, 100, 50_000);

    let mut segments = Segments::new(killed.dir().to_path_buf(), killed.states());
    segments.check().unwrap();
    append(&mut segments, 100, 10);
    append(&mut segments, 101, 99_000);
    segments.sync().unwrap();
    assert_files_have_listed_lengths(&segments);
}

#[test]
fn a_truncation_shortens_its_file_only_after_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let checkpointed = Segments::new(segments.dir().to_path_buf(), segments.states());
    let kept_bytes = segments.find_cut(50).unwrap();
    segments.cut(50, kept_bytes);
    assert_files_have_listed_lengths(&checkpointed);

    segments.remove_cut(&|path| std::fs::remove_file(path).or(Ok(()))).unwrap();
    assert_files_have_listed_lengths(&segments);
}

#[test]
fn batches_that_the_segments_have_are_not_appended_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let before = segments.bytes();
    for (first, next) in [(96, 98), (98, 102), (102, 103)] {
        let run: Vec<u8> = (first..next).flat_map(|offset| batch(offset, 10)).collect();
        segments.append_missing(&Chunk { pieces: &[run.into()], first, next, now_ms: 0 }, &LIMITS).unwrap();
    }
    segments.sync().unwrap();

    assert_eq!(segments.end(), 103);
    assert_eq!(segments.bytes() - before, 3 * batch(0, 10).len() as u64);
    assert!(segments.states().last().unwrap().is_dense);
}

#[test]
fn synced_batches_are_read_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let states = filled(dir.path()).states();
    assert!(states.len() > 2, "rolled by size");
    let mut segments = Segments::new(dir.path().join("topic/0"), states);
    segments.check().unwrap();
    let mut next = 0;
    while let Some(place) = segments.find(next).unwrap() {
        let bytes = read(&place, next, 90, 10_000, FirstBatch::Always).unwrap();
        if bytes.is_empty() {
            break;
        }
        for found in Batches::new(&bytes, Crc::Check) {
            let (header, range) = found.unwrap();
            assert_eq!(header.base_offset, next);
            assert_eq!(&bytes[range], &batch(next, 3000)[..]);
            next += 1;
        }
    }
    assert_eq!(next, 90, "nothing at or beyond the limit");
    let (place, from) = segments.find_time(1050, 0).unwrap().unwrap();
    let found = read(&place, from, 100, 1 << 20, FirstBatch::Always).unwrap();
    assert!(from <= 50 && Batches::new(&found, Crc::Check).flatten().any(|(h, _)| h.base_offset == 50));
}

#[test]
fn a_batch_larger_than_the_limit_is_read_alone_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = Segments::new(dir.path().join("t/0"), Vec::new());
    append(&mut segments, 0, 900_000);
    segments.sync().unwrap();
    let place = segments.find(0).unwrap().unwrap();
    assert_eq!(read(&place, 0, 1, 10, FirstBatch::Always).unwrap().len(), batch(0, 900_000).len());
    assert!(read(&place, 0, 1, 10, FirstBatch::IfItFits).unwrap().is_empty());
}

#[test]
fn files_of_old_segments_are_released_until_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let before = segments.states();
    segments.trim(before[1].end_offset + 1);
    assert_eq!(segments.states(), before[2..]);
    let released = segments.take_released();
    assert_eq!(released.len(), 4, "two files and their indexes");
    assert!(released.iter().all(|path| path.is_file()) && segments.take_released().is_empty());
    // After a crash before the checkpoint, all files are still in use; after a later one, they are removed.
    Segments::new(dir.path().join("topic/0"), before).check().unwrap();
    assert!(released[0].is_file());
    Segments::new(dir.path().join("topic/0"), segments.states()).check().unwrap();
    assert!(!released[0].exists());
    segments.trim(100);
    assert_eq!(segments.states(), [], "the newest too, once all of it is deleted");
    append(&mut segments, 100, 10);
    segments.sync().unwrap();
    assert_eq!(segments.states()[0].base_offset, 100);
}

#[test]
fn the_newest_file_is_closed_by_age() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let all = segments.states();
    assert_eq!(segments.closed(), all[..all.len() - 1]);
    let first = all.last().unwrap().begun_ms;
    segments.close_old(10, first + 10);
    assert_eq!(segments.closed().len(), all.len() - 1, "not older, just as old");
    segments.close_old(10, first + 11);
    assert_eq!(segments.closed(), all);
    let mut segments = Segments::new(dir.path().to_path_buf(), all.clone());
    segments.close_old(i64::MAX, first - 1);
    assert_eq!(segments.closed(), all, "the clock was set back");
    append(&mut segments, 100, 10);
    segments.sync().unwrap();
    assert_eq!(segments.states().len(), all.len() + 1);
    // By the records' own times, too.
    let bytes = BatchBuilder::new().at(101, LeaderEpoch(0)).record(9999, None, None).build();
    let late = Chunk { pieces: &[bytes.into()], first: 101, next: 102, now_ms: 0 };
    segments.append(&late, &Limits { bytes: 100_000, age_ms: 100, divides_chunks: true }).unwrap();
    segments.sync().unwrap();
    assert_eq!(segments.states().last().unwrap().base_offset, 101);
}

#[test]
fn compacted_files_replace_others_unless_those_have_changed() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let old = segments.closed()[..2].to_vec();
    let new = SegmentState { revision: 1, bytes: 3100, end_offset: old[1].end_offset, ..old[0].clone() };
    std::fs::write(segments.path_of(&new), batch(old[1].end_offset - 1, 3000)).unwrap();
    assert!(segments.replace(&old, std::slice::from_ref(&new)));
    let place = segments.find(0).unwrap().unwrap();
    assert_eq!((place.end, place.end_offset), (3100, old[1].end_offset));
    assert_eq!(segments.take_released().len(), 4);
    assert!(!segments.replace(&old, &[new]), "they are gone");
}

#[test]
fn damage_is_an_error_and_unsynced_bytes_do_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    append(&mut segments, 100, 10);
    assert!(segments.find(100).unwrap().is_none());
    assert_eq!(segments.end(), 100);
    segments.abandon();
    let place = segments.find(0).unwrap().unwrap();
    let file = OpenOptions::new().write(true).open(&place.path).unwrap();
    file.write_all_at(b"rot", 2000).unwrap();
    assert!(read(&place, 0, 100, 1 << 20, FirstBatch::Always).is_err());
}

/// The checksum covers neither a batch's offset nor its length.
#[test]
fn damage_that_no_checksum_covers_is_an_error() {
    for (what, at, bytes) in [
        ("an offset too low", 0, [0; 8].as_slice()),
        ("an offset too high", 0, [0, 0, 1, 0, 0, 0, 0, 0].as_slice()),
        ("a length beyond the file", 8, [1, 0, 0, 0].as_slice()),
        ("a length that is none", 8, [0, 0, 0, 0].as_slice()),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut segments = filled(dir.path());
        let place = segments.find(60).unwrap().unwrap();
        // The last batch of the file.
        let last = place.end - batch(0, 3000).len() as u64;
        let file = OpenOptions::new().write(true).open(&place.path).unwrap();
        file.write_all_at(bytes, last + at).unwrap();
        let wanted = place.end_offset - 1;
        let mut again = Segments::new(dir.path().join("topic/0"), segments.states());
        let place = again.find(wanted).unwrap().unwrap();
        let read = read(&place, wanted, 1000, 1 << 20, FirstBatch::Always);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::InvalidData, "{what}");
        let walked = walk(&place.path, place.end, &mut |_, _, _| Ok::<_, io::Error>(true)).unwrap();
        // Nothing follows that would show that the offset is too high.
        assert_eq!(walked.map(|damage| damage.at), (what != "an offset too high").then_some(last), "{what}");
    }
}

#[test]
fn the_index_is_removed_together_with_its_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let states = segments.states();
    let index = index::path_of(&segments.path_of(&states[0]));
    let bytes = std::fs::read(&index).unwrap();
    assert!(!bytes.is_empty());
    // The index written while appending equals one that is rebuilt from the file.
    index::rebuild(&segments.path_of(&states[0]), states[0].bytes).unwrap();
    assert_eq!(std::fs::read(&index).unwrap(), bytes);

    let last = states[0].end_offset - 1;
    assert!(segments.find(last).unwrap().unwrap().at > 0);
    for rotten in [b"".as_slice(), b"rot", &[0; 320]] {
        std::fs::write(&index, rotten).unwrap();
        {
            let mut segments = Segments::new(dir.path().join("topic/0"), states.clone());
            let place = segments.find(last).unwrap().unwrap();
            assert!(
                place.at > 0 && !read(&place, last, 100, 1 << 20, FirstBatch::Always).unwrap().is_empty()
            );
        }
        assert_eq!(std::fs::read(&index).unwrap(), bytes);
    }
    // While it is in use.
    std::fs::write(&index, [1; 64]).unwrap();
    let place = segments.find(last).unwrap().unwrap();
    assert!(place.at > 0 && !read(&place, last, 100, 1 << 20, FirstBatch::Always).unwrap().is_empty());

    segments.trim(states[0].end_offset);
    assert!(segments.take_released().contains(&index));
    let kept: u64 = states[1..].iter().map(|s| s.bytes).sum();
    assert_eq!(segments.bytes(), kept);
    Segments::new(dir.path().join("topic/0"), segments.states()).check().unwrap();
    assert!(!index.exists(), "files without a segment are removed at startup");
}

#[test]
fn a_consumer_of_small_batches_needs_no_index_after_its_first_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = filled(dir.path());
    let first = segments.find(0).unwrap().unwrap();
    read(&first, 0, 1, 10_000, FirstBatch::Always).unwrap();
    let index = index::path_of(&first.path);
    std::fs::remove_file(&index).unwrap();

    let wanted = Selection { from: 1, to: 100, max_bytes: 80_000, first_batch: FirstBatch::IfItFits };
    let (place, calls) = (segments.plan_read(wanted).unwrap().unwrap(), std::cell::Cell::new(0));
    let selected = super::read(&place, wanted, ReadAhead::None, &|_| calls.set(calls.get() + 1)).unwrap();
    assert_eq!((selected.cursor.next, calls.get()), (27, 1));
    assert!(!index.exists(), "a search would have rebuilt it");
}

#[test]
fn segments_do_not_depend_on_how_batches_are_grouped() {
    let dated = |offset: i64| {
        BatchBuilder::new().at(offset, LeaderEpoch(0)).record(offset * 10, None, Some(&[7; 100])).build()
    };
    let batch_bytes = dated(0).len() as u64;
    for limits in [
        Limits { bytes: u64::MAX, age_ms: 65, divides_chunks: true },
        Limits { bytes: 7 * batch_bytes, age_ms: i64::MAX, divides_chunks: true },
    ] {
        for batches_per_chunk in [1, 4, 20] {
            let dir = tempfile::tempdir().unwrap();
            let mut segments = Segments::new(dir.path().join("topic/0"), Vec::new());
            for first in (0..20).step_by(batches_per_chunk) {
                let next = first + batches_per_chunk as i64;
                let run = (first..next).flat_map(dated).collect::<Vec<u8>>().into();
                segments.append(&Chunk { pieces: &[run], first, next, now_ms: 0 }, &limits).unwrap();
            }
            segments.sync().unwrap();

            let files = segments
                .segments
                .values()
                .map(|file| (file.state.base_offset, file.state.bytes / batch_bytes));
            assert_eq!(Vec::from_iter(files), [(0, 7), (7, 7), (14, 6)], "{batches_per_chunk} in a chunk");
        }
    }
}

#[test]
fn a_divided_chunk_reports_each_flush() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = Segments::new(dir.path().join("topic/0"), Vec::new());
    let pieces: Vec<bytes::Bytes> = (0..4).map(|offset| batch(offset, 60_000).into()).collect();
    let steps = std::cell::Cell::new(0);
    let chunk = Chunk { pieces: &pieces, first: 0, next: 4, now_ms: 0 };
    segments.append_reporting(&chunk, &LIMITS, || steps.update(|count| count + 1)).unwrap();
    assert_eq!((steps.get(), segments.end()), (3, 3));
}

#[test]
fn a_chunk_may_have_more_pieces_than_one_write_takes() {
    let dir = tempfile::tempdir().unwrap();
    let mut segments = Segments::new(dir.path().join("topic/0"), Vec::new());
    let pieces: Vec<bytes::Bytes> = (0..3000).map(|offset| batch(offset, 10).into()).collect();
    segments
        .append(
            &Chunk { pieces: &pieces, first: 0, next: 3000, now_ms: 0 },
            &Limits { bytes: 1 << 20, ..LIMITS },
        )
        .unwrap();
    segments.sync().unwrap();
    let place = segments.find(0).unwrap().unwrap();
    assert!(read(&place, 0, 3000, 1 << 20, FirstBatch::Always).unwrap() == pieces.concat());
}
