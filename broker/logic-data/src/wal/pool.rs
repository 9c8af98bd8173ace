//! The pool of WAL files: which one is being written, which positions each holds, and which can be reused.
//!
//! A file is recycled only when everything in it is in synced segments and the checkpoint that says so is synced as
//! well (invariant 11): [`Pool::recycle`] must only be called with a synced checkpoint.
//!
//! A *retired* file is removed instead of being reused: one that is too short, or one with damage, since a bad block may
//! stay unreadable when it is overwritten.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::WalPosition;

use super::format::{FILE_HEADER_LEN, PreviousFile};

/// For this many files that a pool may have, one is created in advance.
const FILES_PER_SPARE: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    Free,
    /// Holds `base..end`; `end` is unknown for the file being written.
    Holds {
        generation: u64,
        base: WalPosition,
        end: Option<WalPosition>,
    },
}

/// The files of one WAL, by slot number (which is part of the file name).
#[derive(Clone, Debug)]
pub struct Pool {
    max_files: usize,
    slots: BTreeMap<u32, Slot>,
    retired: BTreeSet<u32>,
    generation: u64,
    /// The file before the first one opened by this process, as found by recovery.
    found_previous: Option<PreviousFile>,
}

impl Pool {
    pub fn new(max_files: usize) -> Pool {
        Pool {
            max_files: max_files.max(2),
            slots: BTreeMap::new(),
            retired: BTreeSet::new(),
            generation: 0,
            found_previous: None,
        }
    }

    /// The number of existing files.
    pub fn files(&self) -> usize {
        self.slots.len()
    }

    /// A zeroed file has been created in this slot.
    pub fn add_free(&mut self, slot: u32) {
        self.slots.insert(slot, Slot::Free);
    }

    /// Adds a file found by recovery. It holds `base..end`, or nothing valid if that is empty.
    pub fn add_found(&mut self, slot: u32, generation: u64, base: WalPosition, end: WalPosition) {
        self.generation = self.generation.max(generation);
        let state = if end > base { Slot::Holds { generation, base, end: Some(end) } } else { Slot::Free };
        self.slots.insert(slot, state);
    }

    /// The slot of a file that can be written, if there is one.
    pub fn free_slot(&self) -> Option<u32> {
        self.free_slots().next()
    }

    fn free_slots(&self) -> impl Iterator<Item = u32> {
        self.unused_slots().filter(|slot| !self.retired.contains(slot))
    }

    fn unused_slots(&self) -> impl Iterator<Item = u32> {
        self.slots.iter().filter(|(_, state)| **state == Slot::Free).map(|(slot, _)| *slot)
    }

    /// The number of free files.
    pub fn free(&self) -> usize {
        self.free_slots().count()
    }

    /// Whether a file should be created in advance. A large pool grows for long, so it keeps several ready: zeroing one
    /// can take longer than filling one.
    pub fn needs_spare(&self) -> bool {
        self.free() < self.spares()
    }

    fn spares(&self) -> usize {
        let (used, _) = self.fill();
        used.min(self.max_files / FILES_PER_SPARE).max(1)
    }

    /// Whether a checkpoint at this position would release a file, without which the log would soon have to create one or wait.
    pub fn needs_checkpoint_at(&self, position: WalPosition) -> bool {
        let is_released =
            |state: &Slot| matches!(state, Slot::Holds { end: Some(end), .. } if *end <= position);
        self.free() <= self.spares() && self.slots.values().any(is_released)
    }

    /// Whether another file is worth creating while the disk has time, for a log that has `filled` so many files in its life. A
    /// log that is hardly used does not grow.
    pub fn wants_file_ahead(&self, filled: u64) -> bool {
        self.usable_files() < self.max_files && (self.usable_files() as u64) < 2 * (filled + 1)
    }

    /// Keeps the file in this slot from being reused.
    pub fn retire(&mut self, slot: u32) {
        if self.slots.contains_key(&slot) {
            self.retired.insert(slot);
        }
    }

    /// The retired files whose contents are no longer needed. Each keeps its slot until [`Pool::remove`].
    pub fn unused_retired(&self) -> Vec<u32> {
        self.unused_slots().filter(|slot| self.retired.contains(slot)).collect()
    }

    /// The file in this slot has been removed, so that a new one may be created.
    pub fn remove(&mut self, slot: u32) {
        let state = self.slots.remove(&slot);
        assert!(
            !matches!(state, Some(Slot::Holds { .. })),
            "a WAL file that is still needed must not be removed"
        );
        self.retired.remove(&slot);
    }

    /// The files that count towards the limit. A retired one that cannot be removed must not keep the log from continuing.
    fn usable_files(&self) -> usize {
        self.slots.len() - self.retired.iter().filter(|slot| self.slots[slot] == Slot::Free).count()
    }

    /// The slot for an additional file, unless the pool has reached its limit. `beyond_limit` is for a start with all
    /// files full: without another file to write, they could never be drained.
    pub fn slot_to_add(&self, beyond_limit: bool) -> Option<u32> {
        if self.usable_files() >= self.max_files && !beyond_limit {
            return None;
        }
        (0..).find(|n| !self.slots.contains_key(n))
    }

    /// Forgets the free files beyond the limit, and returns their slots. The one that [`Pool::free_slot`] returns stays.
    pub fn remove_surplus(&mut self) -> Vec<u32> {
        let mut surplus: Vec<u32> = self.free_slots().skip(1).collect();
        surplus.drain(..surplus.len().saturating_sub(self.usable_files().saturating_sub(self.max_files)));
        for slot in &surplus {
            self.slots.remove(slot);
        }
        surplus
    }

    /// The generation of the next file to be opened.
    pub fn next_generation(&self) -> u64 {
        self.generation + 1
    }

    /// Records the generation of a file found on disk, even if the file holds nothing valid.
    pub fn seen_generation(&mut self, generation: u64) {
        self.generation = self.generation.max(generation);
    }

    /// Sets the file that precedes the ones to be opened, as found by recovery. The file itself may be lost.
    pub fn set_previous(&mut self, previous: Option<PreviousFile>) {
        self.found_previous = previous;
    }

    /// The file that holds the positions before `base`, for the header of a file that begins there.
    pub fn previous(&self, base: WalPosition) -> Option<PreviousFile> {
        let held = self.slots.values().filter_map(|state| match state {
            Slot::Holds { generation, base: begins, .. } if *begins < base => {
                Some(PreviousFile { generation: *generation, base: *begins })
            }
            _ => None,
        });
        held.chain(self.found_previous).max_by_key(|previous| previous.generation)
    }

    /// Makes `slot` the file being written. The previous one ends at `base`. Returns the new generation.
    pub fn open(&mut self, slot: u32, base: WalPosition) -> u64 {
        self.generation += 1;
        for state in self.slots.values_mut() {
            if let Slot::Holds { base: older, end: end @ None, .. } = state {
                if *older == base {
                    *state = Slot::Free;
                } else {
                    *end = Some(base);
                }
            }
        }
        let before = self.slots.insert(slot, Slot::Holds { generation: self.generation, base, end: None });
        assert!(
            !matches!(before, Some(Slot::Holds { .. })),
            "a WAL file that is still needed must not be reused"
        );
        self.generation
    }

    /// Everything before `checkpoint` is in synced segments, and the checkpoint is synced too. Returns the number of
    /// files freed.
    pub fn recycle(&mut self, checkpoint: WalPosition) -> usize {
        let mut freed = 0;
        for state in self.slots.values_mut() {
            if matches!(state, Slot::Holds { end: Some(end), .. } if *end <= checkpoint) {
                *state = Slot::Free;
                freed += 1;
            }
        }
        freed
    }

    /// The slot and file offset of a position. `None` if its file has been recycled.
    pub fn locate(&self, position: WalPosition) -> Option<(u32, u64)> {
        self.slots.iter().find_map(|(n, state)| match state {
            Slot::Holds { base, end, .. } => (*base <= position && end.is_none_or(|end| position < end))
                .then(|| (*n, FILE_HEADER_LEN + position.0 - base.0)),
            Slot::Free => None,
        })
    }

    /// How full the pool is: the number of files in use, and the maximum.
    pub fn fill(&self) -> (usize, usize) {
        (self.usable_files() - self.free(), self.max_files.max(self.usable_files()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_limit_removes_only_free_files() {
        let mut pool = Pool::new(3);
        for slot in 0..7 {
            let base = 100 * u64::from(slot);
            pool.add_found(slot, u64::from(slot) + 1, WalPosition(base), WalPosition(base + 100));
        }
        pool.recycle(WalPosition(300));
        assert_eq!((pool.remove_surplus(), pool.free_slot()), (vec![1, 2], Some(0)));
        pool.recycle(WalPosition(700));
        assert_eq!((pool.remove_surplus(), pool.files()), (vec![5, 6], 3));
        assert!(pool.remove_surplus().is_empty());
    }

    #[test]
    fn a_retired_file_is_read_until_it_is_released_and_then_makes_room_for_a_new_one() {
        let mut pool = Pool::new(2);
        pool.add_free(0);
        pool.add_free(1);
        pool.open(0, WalPosition(0));
        pool.retire(0);
        pool.open(1, WalPosition(4096));
        assert_eq!(pool.locate(WalPosition(0)), Some((0, FILE_HEADER_LEN)));
        assert!(pool.unused_retired().is_empty());

        pool.recycle(WalPosition(4096));
        assert_eq!(
            (pool.free_slot(), pool.slot_to_add(false), pool.unused_retired()),
            (None, Some(2), vec![0])
        );
        pool.remove(0);
        assert_eq!(pool.slot_to_add(false), Some(0));
        pool.add_free(0);
        assert_eq!(pool.free_slot(), Some(0));
    }

    #[test]
    fn only_a_large_pool_in_use_has_several_spare_files() {
        for (max_files, expected) in [(8, [1, 1, 1, 1, 1]), (64, [1, 2, 3, 4, 4])] {
            let mut pool = Pool::new(max_files);
            pool.add_free(0);
            let spares = [0, 1, 2, 3, 4].map(|slot| {
                pool.open(slot, WalPosition(4096 * u64::from(slot)));
                while pool.needs_spare() {
                    pool.add_free(pool.slot_to_add(false).unwrap());
                }
                pool.free()
            });
            assert_eq!(spares, expected);
        }
    }

    #[test]
    fn a_pool_grows_ahead_of_need_only_as_far_as_the_log_is_used() {
        let files = [0, 1, 2, 100].map(|filled| {
            let mut pool = Pool::new(8);
            while pool.wants_file_ahead(filled) {
                pool.add_free(pool.slot_to_add(false).unwrap());
            }
            pool.files()
        });
        assert_eq!(files, [2, 4, 6, 8]);
    }

    #[test]
    fn files_are_recycled_only_below_the_checkpoint() {
        let mut pool = Pool::new(3);
        for slot in 0..3 {
            pool.add_free(slot);
        }
        assert_eq!(pool.open(0, WalPosition(0)), 1);
        assert_eq!(pool.open(1, WalPosition(40_960)), 2);
        assert_eq!(pool.open(2, WalPosition(81_920)), 3);
        assert_eq!(
            (pool.free_slot(), pool.slot_to_add(false), pool.slot_to_add(true)),
            (None, None, Some(3))
        );
        let previous = PreviousFile { generation: 2, base: WalPosition(40_960) };
        assert_eq!(pool.previous(WalPosition(81_920)), Some(previous), "not the file that begins there");
        assert_eq!(pool.previous(WalPosition(0)), None);
        assert_eq!(pool.recycle(WalPosition(40_959)), 0);
        assert_eq!(pool.recycle(WalPosition(40_960)), 1);
        assert_eq!(pool.free_slot(), Some(0));
        assert_eq!(pool.locate(WalPosition(0)), None, "its file may be written again");
        assert_eq!(pool.locate(WalPosition(45_056)), Some((1, FILE_HEADER_LEN + 4096)));
        assert_eq!(pool.recycle(WalPosition(u64::MAX)), 1, "never the file being written");
    }

    #[test]
    fn an_empty_file_is_opened_again_instead_of_using_up_the_pool() {
        let mut pool = Pool::new(2);
        pool.add_free(0);
        pool.add_free(1);
        pool.open(0, WalPosition(0));
        pool.open(1, WalPosition(0));
        assert_eq!(pool.free_slot(), Some(0));
        assert_eq!(pool.next_generation(), 3);
    }
}
