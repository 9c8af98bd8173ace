//! Tests of direct writes: what the file contains after them, and after whatever may follow them.

use std::path::Path;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::log::FirstBatch;
use proptest::prelude::*;

use super::*;
use crate::segments::tests::{batch, read};
use crate::segments::{Chunk, Limits, Segments, is_padding};

const LIMITS: Limits = Limits { bytes: 60_000, age_ms: i64::MAX, divides_chunks: true };

#[derive(Clone, Debug)]
enum Step {
    Append { value_bytes: usize, is_direct: bool, end: End },
    Truncate { batches: i64 },
    Seal,
    Restart,
}

/// What becomes of a flushed append.
#[derive(Clone, Copy, Debug)]
enum End {
    Continued,
    Synced,
    Abandoned,
}

/// Segments, and the batches that they should have.
struct Fixture {
    segments: Segments,
    batches: Vec<Vec<u8>>,
}

impl Fixture {
    fn new(dir: &Path) -> Fixture {
        Fixture { segments: Segments::new(dir.join("t/0"), Vec::new()), batches: Vec::new() }
    }

    fn append(&mut self, value_bytes: usize, is_direct: bool) {
        let first = self.batches.len() as Offset;
        self.batches.push(batch(first, value_bytes));
        let pieces = [Bytes::from(batch(first, value_bytes))];
        self.segments.append(&Chunk { pieces: &pieces, first, next: first + 1, now_ms: 0 }, &LIMITS).unwrap();

        let append = self.segments.unflushed().unwrap();
        let direct = is_direct.then(|| append.write_direct().unwrap()).flatten();
        let written = direct.unwrap_or_else(|| append.write_cached().unwrap());
        self.segments.mark_flushed(written.skip_flush());
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Append { value_bytes, is_direct, end } => {
                self.append(value_bytes, is_direct);
                match end {
                    End::Continued => return,
                    End::Synced => self.segments.sync().unwrap(),
                    End::Abandoned => self.segments.abandon(),
                }
                self.segments.close();
            }
            Step::Truncate { batches } => {
                let end = (self.segments.end() - batches).max(0);
                let bytes = self.segments.find_cut(end).unwrap();
                self.segments.cut(end, bytes);
                self.segments.remove_cut(&|path| std::fs::remove_file(path).or(Ok(()))).unwrap();
            }
            Step::Seal => {
                self.segments.sync().unwrap();
                self.segments.seal();
            }
            Step::Restart => {
                self.segments = Segments::new(self.segments.dir().to_path_buf(), self.segments.states());
                self.segments.check().unwrap();
            }
        }
        self.batches.truncate(self.segments.end() as usize);
    }

    /// The contents of all files, oldest first.
    fn contents(&self) -> Vec<u8> {
        let states = self.segments.states();
        states.iter().flat_map(|state| std::fs::read(self.segments.path_of(state)).unwrap()).collect()
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let value_bytes = prop_oneof![0..200usize, BLOCK - 100..BLOCK, 0..5 * BLOCK];
    let end = prop_oneof![1 => Just(End::Continued), 4 => Just(End::Synced), 1 => Just(End::Abandoned)];
    let append = (value_bytes, prop::bool::weighted(0.7), end)
        .prop_map(|(value_bytes, is_direct, end)| Step::Append { value_bytes, is_direct, end });
    let step = prop_oneof![
        12 => append,
        1 => (0..4i64).prop_map(|batches| Step::Truncate { batches }),
        1 => Just(Step::Seal),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn closed_files_have_exactly_their_batches_however_they_were_written(steps in steps()) {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(dir.path());
        for step in steps.iter().chain([&Step::Seal]) {
            fixture.take(step);
        }
        prop_assert!(fixture.contents() == fixture.batches.concat());
    }

    #[test]
    fn blocks_have_all_bytes_and_none_of_an_earlier_write(
        sizes in prop::collection::vec(prop_oneof![0..3 * BLOCK, Just(0), Just(BLOCK)], 1..5),
        buffer_blocks in 1..4usize,
    ) {
        let len = sizes.iter().sum();
        let mut expected: Vec<u8> = (0..len).map(|at| (at % 251) as u8 + 1).collect();
        let mut rest = Bytes::from(expected.clone());
        let pieces: Vec<Bytes> = sizes.iter().map(|size| rest.split_to(*size)).collect();

        let mut writes = Vec::new();
        let write = |blocks: &[u8]| {
            writes.push(blocks.to_vec());
            Ok(())
        };
        let last_block = in_blocks(&pieces, &mut vec![0xee; buffer_blocks * BLOCK], write).unwrap();

        prop_assert_eq!(&last_block[..], &expected[len - len % BLOCK..]);
        expected.resize(len.next_multiple_of(BLOCK), 0);
        prop_assert!(writes.concat() == expected);
        prop_assert!(writes.iter().all(|blocks| blocks.len() % BLOCK == 0));
    }
}

#[test]
fn a_direct_write_may_be_larger_than_its_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::new(dir.path());
    for value_bytes in [700, 5 << 20, 700] {
        fixture.take(&Step::Append { value_bytes, is_direct: true, end: End::Synced });
    }
    fixture.take(&Step::Seal);
    assert!(fixture.contents() == fixture.batches.concat());
}

#[test]
fn a_reader_sees_what_is_written_directly_into_a_page_that_it_has_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::new(dir.path());
    for offset in 0..20 {
        fixture.take(&Step::Append { value_bytes: 700, is_direct: offset % 5 != 4, end: End::Synced });
        let place = fixture.segments.find(0).unwrap().unwrap();
        let bytes = read(&place, 0, Offset::MAX, 1 << 20, FirstBatch::Always).unwrap();
        assert!(bytes == fixture.batches.concat(), "after offset {offset}");
    }
}

#[test]
fn earlier_batches_survive_a_direct_write_that_garbles_its_first_block() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::new(dir.path());
    fixture.take(&Step::Append { value_bytes: 5_000, is_direct: true, end: End::Synced });
    let pieces = [Bytes::from(batch(1, 5_000))];
    fixture.segments.append(&Chunk { pieces: &pieces, first: 1, next: 2, now_ms: 0 }, &LIMITS).unwrap();

    let append = fixture.segments.unflushed().unwrap();
    append.file.write_all_at(&[0xee; BLOCK], BLOCK as u64).unwrap();
    append.restore_before(&fixture.batches[0][BLOCK..]).unwrap();
    fixture.segments.abandon();
    assert!(fixture.contents() == fixture.batches[0]);
}

#[test]
fn only_zeros_up_to_the_end_of_the_block_are_padding() {
    let dir = tempfile::tempdir().unwrap();
    let is_padded = |zeros: usize, rest: &[u8]| {
        std::fs::write(dir.path().join("f"), [&[7; 100], &vec![0; zeros][..], rest].concat()).unwrap();
        is_padding(&dir.path().join("f"), 100)
    };
    assert!(is_padded(BLOCK - 100, &[]));
    assert!(
        !is_padded(BLOCK - 101, &[1]) && !is_padded(BLOCK - 101, &[]) && !is_padded(2 * BLOCK - 100, &[])
    );
}
