//! Tells the log whether the threads that submit entries have run out of work.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The worker threads of a runtime, which report through its `on_thread_park` and `on_thread_unpark`.
#[derive(Debug, Default)]
pub struct Workers {
    parked: AtomicUsize,
    is_awaited: AtomicBool,
    has_parked: Notify,
}

impl Workers {
    pub fn park(&self) {
        self.parked.fetch_add(1, Ordering::SeqCst);
        if self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst) {
            self.has_parked.notify_waiters();
        }
    }

    pub fn unpark(&self) {
        self.parked.fetch_sub(1, Ordering::SeqCst);
    }

    pub fn are_busy(&self) -> bool {
        self.parked.load(Ordering::SeqCst) == 0
    }

    /// Resolves when a worker has been idle, if only for a moment. Only one task may wait at a time.
    pub async fn until_idle(&self) {
        let _awaited = Awaited(self);
        let has_parked = self.has_parked.notified();
        self.is_awaited.store(true, Ordering::SeqCst);
        if self.are_busy() {
            has_parked.await;
        }
    }
}

/// Ends a wait, also if it was cancelled, so that parking costs no wake-up.
struct Awaited<'a>(&'a Workers);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.0.is_awaited.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_worker_that_parks_ends_the_wait_even_if_it_has_work_again() {
        let (workers, mut context) = (Workers::default(), Context::from_waker(Waker::noop()));
        workers.park();
        assert!(pin!(workers.until_idle()).poll(&mut context).is_ready());
        workers.unpark();
        let mut idle = pin!(workers.until_idle());
        assert!(idle.as_mut().poll(&mut context).is_pending());
        workers.park();
        workers.unpark();
        assert!(idle.poll(&mut context).is_ready());
    }
}
