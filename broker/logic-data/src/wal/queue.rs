//! The entries that wait for a commit group. Those of [quiet](crate::flow::quiet) topics overtake the others, by up to half of
//! the bytes. A partition's entries keep their order: a quiet one takes the earlier ones along.

use std::collections::VecDeque;

use chronik_base_protocol::ids::{ByPartition, TopicIdPartition};

use super::format::{Entry, ITEM_LEN};

/// The first busy entry is overtaken by at most this much, and one more entry.
const OVERTAKEN_BYTES_MAX: usize = 256 << 10;

pub(super) struct Waiting<C> {
    pub entry: Entry<C>,
    pub arrived_us: u64,
}

impl<C> Waiting<C> {
    fn bytes(&self) -> usize {
        self.entry.body.len() + ITEM_LEN
    }
}

/// Entries leave in the order of `priority`, and then in that of `normal`. An entry moves to the back of `priority` only if it is the first
/// of its partition in `normal`.
pub(super) struct Queue<C> {
    priority: VecDeque<Waiting<C>>,
    normal: VecDeque<Waiting<C>>,
    /// The bytes that have overtaken the first entry of `normal`.
    overtaken_bytes: usize,
    /// The number of the first entry of `normal`, among all that it has ever had.
    first_number: u64,
    /// The number of each partition's last entry in `normal`, for the entries before `indexed_to`. It is updated only when a quiet
    /// entry asks, so it costs nothing without one.
    last_numbers: ByPartition<u64>,
    indexed_to: u64,
}

impl<C> Queue<C> {
    pub fn new() -> Queue<C> {
        Queue {
            priority: VecDeque::new(),
            normal: VecDeque::new(),
            overtaken_bytes: 0,
            first_number: 0,
            last_numbers: ByPartition::default(),
            indexed_to: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.priority.len() + self.normal.len()
    }

    pub fn is_empty(&self) -> bool {
        self.priority.is_empty() && self.normal.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Waiting<C>> {
        self.priority.iter().chain(&self.normal)
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Waiting<C>> {
        let Queue { priority, normal, .. } = std::mem::replace(self, Queue::new());
        priority.into_iter().chain(normal)
    }

    #[inline]
    pub fn push(&mut self, waiting: Waiting<C>) {
        if !waiting.entry.is_quiet {
            return self.normal.push_back(waiting);
        }
        if self.has_in_normal(waiting.entry.tp) {
            self.promote_partition(waiting.entry.tp);
        }

        self.overtaken_bytes =
            if self.normal.is_empty() { 0 } else { self.overtaken_bytes + waiting.bytes() };
        self.priority.push_back(waiting);
        while self.overtaken_bytes >= OVERTAKEN_BYTES_MAX
            && let Some(overtaken) = self.pop_normal()
        {
            self.overtaken_bytes = self.overtaken_bytes.saturating_sub(overtaken.bytes());
            self.priority.push_back(overtaken);
        }
    }

    /// Moves all entries of a partition to `priority`. Otherwise, a partition that has become quiet would stay in `normal` for as long
    /// as each new entry finds an earlier one there.
    #[cold]
    fn promote_partition(&mut self, partition: TopicIdPartition) {
        for waiting in std::mem::take(&mut self.normal) {
            if waiting.entry.tp == partition {
                self.overtaken_bytes += waiting.bytes();
                self.priority.push_back(waiting);
            } else {
                self.normal.push_back(waiting);
            }
        }
        // The others have new numbers.
        self.indexed_to = self.first_number;
    }

    fn has_in_normal(&mut self, partition: TopicIdPartition) -> bool {
        if self.normal.is_empty() {
            return false;
        }
        if self.indexed_to <= self.first_number {
            self.last_numbers.clear();
            self.indexed_to = self.first_number;
        }
        for waiting in self.normal.range((self.indexed_to - self.first_number) as usize..) {
            self.last_numbers.insert(waiting.entry.tp, self.indexed_to);
            self.indexed_to += 1;
        }
        self.last_numbers.get(&partition).is_some_and(|last| *last >= self.first_number)
    }

    /// The next entry. Without `with_busy`, only those count that are ahead of the busy ones.
    #[inline]
    pub fn front(&self, with_busy: bool) -> Option<&Waiting<C>> {
        self.priority.front().or_else(|| self.normal.front().filter(|_| with_busy))
    }

    #[inline]
    pub fn pop(&mut self) -> Option<Waiting<C>> {
        self.priority.pop_front().or_else(|| {
            self.overtaken_bytes = 0;
            self.pop_normal()
        })
    }

    #[inline]
    fn pop_normal(&mut self) -> Option<Waiting<C>> {
        self.normal.pop_front().inspect(|_| self.first_number += 1)
    }

    #[cfg(test)]
    pub fn back_mut(&mut self) -> Option<&mut Waiting<C>> {
        self.normal.back_mut()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use chronik_base_protocol::ids::{LeaderEpoch, TopicId};
    use proptest::prelude::*;

    use super::*;
    use crate::wal::format::EntryKind;

    fn waiting(number: u64, partition: i32, is_quiet: bool, bytes: usize) -> Waiting<u64> {
        static BODY: [u8; 300_000] = [0; 300_000];
        let entry = Entry {
            kind: if bytes == 0 { EntryKind::LogStart } else { EntryKind::Append },
            tp: TopicIdPartition { topic_id: TopicId::default(), partition },
            first: 0,
            last: 0,
            leader_epoch: LeaderEpoch(0),
            records: 1,
            patch: false,
            body: Bytes::from_static(&BODY[..bytes]),
            profile: number as usize % 3,
            is_from_leader: false,
            is_quiet,
            client: number,
        };
        Waiting { entry, arrived_us: number }
    }

    fn order(mut queue: Queue<u64>) -> Vec<u64> {
        std::iter::from_fn(|| queue.pop()).map(|waiting| waiting.entry.client).collect()
    }

    #[test]
    fn a_quiet_entry_overtakes_and_takes_the_earlier_ones_of_its_partition_along() {
        let mut queue = Queue::new();
        for (number, (partition, is_quiet)) in
            (0..).zip([(0, false), (1, false), (2, true), (1, true), (2, true)])
        {
            queue.push(waiting(number, partition, is_quiet, 100));
        }
        assert_eq!(order(queue), [2, 1, 3, 4, 0]);
    }

    #[test]
    fn quiet_entries_without_end_leave_half_of_the_bytes_to_the_others() {
        let mut queue = Queue::new();
        (0..100).for_each(|number| queue.push(waiting(number, 0, false, 100_000)));
        (100..1100).for_each(|number| queue.push(waiting(number, 1, true, 10_000)));
        let busy = order(queue).into_iter().take(550).filter(|number| *number < 100).count();
        assert!((47..=50).contains(&busy), "{busy}");
    }

    proptest! {
        /// The profile changes with each entry, and a partition is quiet and busy at random.
        #[test]
        fn the_entries_of_a_partition_keep_their_order(
            steps in prop::collection::vec(
                (0..4, any::<bool>(), prop::sample::select(&[0, 100, 20_000, 300_000][..]), 0..6_usize),
                0..200,
            ),
        ) {
            let (mut queue, mut taken) = (Queue::new(), Vec::new());
            for (number, &(partition, is_quiet, bytes, pops)) in (0..).zip(&steps) {
                queue.push(waiting(number, partition, is_quiet, bytes));
                taken.extend(std::iter::from_fn(|| queue.pop()).take(pops.saturating_sub(3)));
            }
            taken.extend(queue.drain());

            prop_assert_eq!(taken.len(), steps.len());
            let mut last = BTreeMap::new();
            for Waiting { entry, .. } in taken {
                prop_assert!(last.insert(entry.tp, entry.client) < Some(entry.client));
            }
        }
    }
}
