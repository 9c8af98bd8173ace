//! Lets a queue give back the memory of its largest size.

use std::collections::VecDeque;

/// A queue keeps room for this many elements, which is also the least that it allocates.
const CAPACITY_KEPT: usize = 4;

/// Leaves the queue half full if at most a quarter of it is used. So the copying is amortized over the removed elements.
#[inline]
pub fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > CAPACITY_KEPT && queue.len() <= queue.capacity() / 4 {
        queue.shrink_to(CAPACITY_KEPT.max(2 * queue.len()));
    }
}
