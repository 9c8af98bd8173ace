//! Runs a function for many items, some of them in parallel.

use std::sync::{Mutex, PoisonError};

/// Calls `act` for each item. Items are started in order, `at_once` of them in parallel.
pub fn each<T: Send>(at_once: usize, items: Vec<T>, act: impl Fn(T) + Sync) {
    let items = Mutex::new(items.into_iter());
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    std::thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                while let Some(item) = next() {
                    act(item);
                }
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn all_items_are_handled_and_some_in_parallel() {
        let sum = AtomicU32::new(0);
        // The barrier only opens if two items are handled in parallel.
        let together = Barrier::new(2);
        each(2, vec![1, 2, 3, 4], |n| {
            together.wait();
            sum.fetch_add(n, Ordering::Relaxed);
        });
        assert_eq!(sum.into_inner(), 10);
    }
}
