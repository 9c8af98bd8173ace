//! Tests with all kinds of damage: intact records are found, damaged ones are never served.

use bytes::Bytes;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use chronik_logic_data::log::FirstBatch;

use crate::segments::tests::{batch, read};
use crate::segments::*;

const BATCHES: i64 = 100;
const END: Offset = BATCHES;

/// A segment of equal batches, one record each, with its index.
struct TestSegment {
    dir: tempfile::TempDir,
    bytes: Vec<u8>,
}

impl TestSegment {
    fn new() -> TestSegment {
        let segment = TestSegment {
            dir: tempfile::tempdir().unwrap(),
            bytes: (0..BATCHES).flat_map(|n| batch(n, 3000)).collect(),
        };
        segment.write();
        index::complete(&segment.path(), segment.bytes.len() as u64).unwrap();
        segment
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join(file_name(0, 0))
    }

    fn write(&self) {
        std::fs::write(self.path(), &self.bytes).unwrap();
    }

    /// The position of a batch.
    fn at(&self, offset: Offset) -> u64 {
        self.bytes.len() as u64 / BATCHES as u64 * offset as u64
    }

    /// Overwrites bytes of the file.
    fn overwrite(&mut self, at: u64, with: &[u8]) {
        self.bytes[at as usize..at as usize + with.len()].copy_from_slice(with);
        self.write();
    }

    fn state(&self) -> SegmentState {
        SegmentState {
            bytes: self.bytes.len() as u64,
            end_offset: END,
            max_timestamp: 1000 + END,
            written_ms: 50,
            ..SegmentState::empty(0)
        }
    }

    fn segments(&self) -> Segments {
        let mut segments = Segments::new(self.dir.path().to_path_buf(), vec![self.state()]);
        segments.seal();
        segments
    }

    fn extent(&self) -> Extent {
        Extent { base_offset: 0, bytes: self.bytes.len() as u64, end_offset: END, is_dense: false }
    }

    /// Verifies the file and returns its damaged parts. Checks that all other batches were passed to `each`.
    fn verify(&self) -> Vec<Damaged> {
        let mut seen = Vec::new();
        let each = &mut |header: &BatchHeader, _: &Bytes| {
            seen.push(header.base_offset);
            Ok::<_, io::Error>(())
        };
        let damaged = verify_file(&self.path(), &self.extent(), each).unwrap().damaged;
        let lost = |n: &i64| damaged.iter().any(|d| (d.from_offset..d.to_offset).contains(n));
        // A batch may be passed to `each` before the next one reveals that it is damaged.
        assert!((0..END).filter(|n| !lost(n)).all(|n| seen.contains(&n)), "{seen:?} but {damaged:?}");
        damaged
    }

    fn offsets(&self) -> Vec<(Offset, Offset)> {
        self.verify().iter().map(|d| (d.from_offset, d.to_offset)).collect()
    }
}

#[test]
fn verifying_an_intact_file_returns_its_index() {
    let segment = TestSegment::new();
    let found = verify_file(&segment.path(), &segment.extent(), &mut |_, _| Ok::<_, io::Error>(())).unwrap();
    assert_eq!(found.damaged, []);
    assert!(!found.entries.is_empty() && found.entries == index::entries(&segment.path()));
}

#[test]
fn as_few_offsets_as_possible_are_lost() {
    for (what, field, with, lost) in [
        ("a record", 100, [0xff; 2].as_slice(), (40, 41)),
        ("the checksum", 17, &[1, 2, 3, 4], (40, 41)),
        ("a length that leads nowhere", 8, &[0, 0, 9, 0], (40, 41)),
        ("a length beyond the file", 8, &[0x7f, 0, 0, 0], (40, 41)),
        ("no batch at all", 0, &[0; 70], (40, 41)),
        ("an offset too low", 0, &3_i64.to_be_bytes(), (40, 41)),
        ("an offset beyond the end", 0, &1000_i64.to_be_bytes(), (40, 41)),
        // Only the following batch reveals that the offset is wrong.
        ("an offset a little too high", 0, &41_i64.to_be_bytes(), (40, 42)),
    ] {
        let mut segment = TestSegment::new();
        segment.overwrite(segment.at(40) + field, with);
        let damaged = segment.verify();
        let offsets: Vec<_> = damaged.iter().map(|d| (d.from_offset, d.to_offset)).collect();
        assert_eq!(offsets, [lost], "{what}");
        assert_eq!((damaged[0].at, damaged[0].to), (segment.at(lost.0), segment.at(lost.1)), "{what}");
    }
}

#[test]
fn the_batch_after_a_damaged_length_is_found_without_an_index() {
    let mut segment = TestSegment::new();
    segment.overwrite(segment.at(40) + 8, &[0, 0, 9, 0]);
    std::fs::remove_file(index::path_of(&segment.path())).unwrap();
    assert_eq!(segment.offsets(), [(40, 41)]);
}

#[test]
fn a_file_that_is_cut_short_or_missing_is_damaged() {
    let mut segment = TestSegment::new();
    let whole = segment.extent();
    segment.bytes.truncate(segment.at(90) as usize + 5);
    segment.write();
    let each = &mut |_: &BatchHeader, _: &Bytes| Ok::<_, io::Error>(());
    let damaged = verify_file(&segment.path(), &whole, each).unwrap().damaged;
    assert_eq!((damaged[0].from_offset, damaged[0].to_offset), (90, END));
    assert!(damaged[0].why.contains("the file ends at"), "{}", damaged[0]);
    std::fs::remove_file(segment.path()).unwrap();
    let damaged = verify_file(&segment.path(), &whole, each).unwrap().damaged;
    assert_eq!((damaged[0].from_offset, damaged[0].to_offset, damaged.len()), (0, END, 1));
}

#[test]
fn the_number_of_damaged_parts_is_limited() {
    let mut segment = TestSegment::new();
    for n in [0, 7, 8, 99] {
        segment.overwrite(segment.at(n) + 80, &[0xff]);
    }
    assert_eq!(segment.offsets(), [(0, 1), (7, 9), (99, 100)]);
    for n in 0..BATCHES / 2 {
        segment.overwrite(segment.at(2 * n) + 80, &[0xff]);
    }
    let offsets = segment.offsets();
    assert_eq!((offsets.len(), offsets.last()), (16, Some(&(32, END))));
}

/// A device that cannot read some of its bytes.
#[test]
fn only_the_batch_with_an_unreadable_position_is_lost() {
    let segment = TestSegment::new();
    let bad = segment.at(40) + 1500;
    let read = &mut |at: u64, len: usize| {
        let (from, to) = (at as usize, at as usize + len);
        match (at..to as u64).contains(&bad) {
            true => Err(io::Error::from_raw_os_error(libc::EIO)),
            false => Ok(Bytes::copy_from_slice(&segment.bytes[from..to])),
        }
    };
    let mut seen = 0;
    let each = &mut |_: &BatchHeader, _: &Bytes| {
        seen += 1;
        Ok::<_, io::Error>(())
    };
    let damaged = verify::verify(read, &index::entries(&segment.path()), segment.extent().cursor(), each)
        .unwrap()
        .damaged;
    let offsets: Vec<_> = damaged.iter().map(|d| (d.from_offset, d.to_offset)).collect();
    assert_eq!((offsets, seen), (vec![(40, 41)], END - 1));
    // An error such as too many open files does not mean that the file is damaged.
    let starved = &mut |_: u64, _: usize| Err(io::Error::from_raw_os_error(libc::EMFILE));
    let each = &mut |_: &BatchHeader, _: &Bytes| Ok::<_, io::Error>(());
    assert!(verify::verify(starved, &[], segment.extent().cursor(), each).is_err());
}

/// Reads from `from` on like a fetch, until the end or an error.
fn read_on(segments: &mut Segments, from: Offset) -> (Vec<Offset>, io::Result<()>) {
    let (mut offsets, mut next) = (Vec::new(), from);
    loop {
        let read = segments.find(next).and_then(|place| match place {
            None => Ok(Bytes::new()),
            Some(place) => read(&place, next, END, 10_000, FirstBatch::Always),
        });
        match read {
            Ok(bytes) if bytes.is_empty() => return (offsets, Ok(())),
            Ok(bytes) => {
                offsets.extend(Batches::new(&bytes, Crc::Check).flatten().map(|(h, _)| h.base_offset))
            }
            Err(e) => return (offsets, Err(e)),
        }
        next = offsets.last().map_or(next, |last| last + 1);
    }
}

#[test]
fn only_damaged_records_are_refused() {
    let mut segment = TestSegment::new();
    // Damage that a read would not notice.
    segment.overwrite(segment.at(40), &41_i64.to_be_bytes());
    segment.overwrite(segment.at(70) + 8, &[0, 0, 9, 0]);
    let mut segments = segment.segments();
    let (state, _) = segments.closed_at(0).unwrap();
    let damaged = segment.verify();
    let resumed = damaged[1].to_offset;
    assert_eq!(segments.verified(&state, damaged.clone(), 1000), Change::Damaged);
    assert_eq!(segments.verified(&state, damaged, 1000), Change::None, "reported once");
    assert_eq!((segments.damaged(), segments.cleanable().len(), segments.closed().len()), (1, 0, 1));

    let (offsets, end) = read_on(&mut segments, 0);
    assert_eq!(offsets, (0..40).collect::<Vec<_>>());
    assert!(KnownDamage::is(&end.unwrap_err()));
    let (offsets, end) = read_on(&mut segments, 42);
    assert_eq!(offsets, (42..70).collect::<Vec<_>>());
    assert!(KnownDamage::is(&end.unwrap_err()));
    let (offsets, end) = read_on(&mut segments, resumed);
    assert_eq!(offsets, (resumed..END).collect::<Vec<_>>());
    end.unwrap();
    for lost in [40, 41, 70, resumed - 1] {
        assert!(KnownDamage::is(&segments.find(lost).unwrap_err()), "{lost}");
    }
    // A search by timestamp fails if the record might be in the damaged part.
    assert!(segments.find_time(1010, 0).unwrap().is_some());
    assert!(segments.find_time(1040, 40).is_err());
    segments.trim(END);
    assert_eq!((segments.damaged(), segments.states().len()), (0, 0), "retention may take it");
}

#[test]
fn damaged_segments_are_verified_first_after_a_restart() {
    let segment = TestSegment::new();
    let mut segments = segment.segments();
    let (state, _) = segments.closed_at(0).unwrap();
    let seen = |segments: &Segments| {
        let seen = segments.to_verify().next().unwrap();
        (seen.verified_ms, seen.suspect)
    };
    let restarted = |segments: &Segments| {
        let mut again = Segments::new(segment.dir.path().to_path_buf(), segments.states());
        again.seal();
        again
    };
    assert_eq!(seen(&segments), (50, false), "writing counts as verifying");
    assert_eq!(segments.verified(&state, Vec::new(), 1000), Change::None);
    assert_eq!((seen(&segments), seen(&restarted(&segments))), ((1000, false), (1000, false)));
    segments.suspect(77);
    assert_eq!((seen(&segments), seen(&restarted(&segments))), ((0, true), (0, true)));
    let lost =
        Damaged { at: 0, to: 10, from_offset: 0, to_offset: 1, why: "rot".to_string(), is_unreadable: false };
    assert_eq!(segments.verified(&state, vec![lost], 2000), Change::Damaged);
    assert_eq!((seen(&segments), seen(&restarted(&segments))), ((2000, false), (0, true)));
    assert_eq!(segments.verified(&state, Vec::new(), 3000), Change::Repaired);
    assert_eq!((seen(&segments), segments.damaged()), ((3000, false), 0));
    let other = SegmentState { revision: 1, ..state };
    assert_eq!(segments.verified(&other, Vec::new(), 4000), Change::Gone);
    // The newest file is not closed.
    let open = Segments::new(segment.dir.path().to_path_buf(), segments.states());
    assert_eq!((open.to_verify().count(), open.closed_at(0)), (0, None));
}

#[test]
fn an_index_of_another_file_is_rebuilt() {
    let segment = TestSegment::new();
    let mut segments = segment.segments();
    let (state, path) = segments.closed_at(0).unwrap();
    let should = index::entries(&path);
    assert!(!segments.check_index(&state, &should));
    let bytes = std::fs::read(index::path_of(&path)).unwrap();
    let longer = [bytes.clone(), vec![1]].concat();
    for (wrong, is_rebuilt) in [(&bytes[..40], false), (b"rot".as_slice(), true), (longer.as_slice(), true)] {
        std::fs::write(index::path_of(&path), wrong).unwrap();
        assert_eq!(segments.check_index(&state, &should), is_rebuilt);
        segments.find(90).unwrap();
        assert_eq!(std::fs::read(index::path_of(&path)).unwrap(), bytes);
    }
}
