//! Bounded queues: for the write-ahead log, one per WAL profile and one for the whole broker, and for the memory of requests.
//!
//! A request that does not fit waits, and the broker does not read from its connection meanwhile. This bounds memory
//! and slows the client down through TCP; no request fails because a queue is full.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use chronik_base_threads::lock;
use tokio::sync::oneshot;

#[derive(Debug)]
struct Usage {
    records: AtomicU64,
    bytes: AtomicU64,
    max_records: AtomicU64,
    max_bytes: AtomicU64,
}

impl Usage {
    fn held(&self) -> (u64, u64) {
        (self.records.load(SeqCst), self.bytes.load(SeqCst))
    }

    /// No request counts as more than seven eighths of the queue. So any size fits into a queue that is nearly empty, and a trickle
    /// of small requests cannot keep a large one out.
    fn fits(&self, held: (u64, u64), records: u64, bytes: u64) -> bool {
        let fits = |held: u64, more: u64, max: u64| held + more.min(max - max / 8) <= max;
        fits(held.0, records, self.max_records.load(Relaxed))
            && fits(held.1, bytes, self.max_bytes.load(Relaxed))
    }

    /// Returns what was held before.
    fn add(&self, records: u64, bytes: u64) -> (u64, u64) {
        // Some queues count only one of the two, and reading costs much less than adding nothing.
        let add = |held: &AtomicU64, more: u64| {
            if more == 0 { held.load(SeqCst) } else { held.fetch_add(more, SeqCst) }
        };
        (add(&self.records, records), add(&self.bytes, bytes))
    }

    fn subtract(&self, records: u64, bytes: u64) {
        for (held, less) in [(&self.records, records), (&self.bytes, bytes)] {
            if less > 0 {
                held.update(SeqCst, SeqCst, |held| held.saturating_sub(less));
            }
        }
    }

    /// An attempt that fails holds its room for a moment, which can make others fail, too.
    fn try_add(&self, records: u64, bytes: u64) -> bool {
        let fits = self.fits(self.add(records, bytes), records, bytes);
        if !fits {
            self.subtract(records, bytes);
        }
        fits
    }
}

#[derive(Debug)]
struct Waiter {
    records: u64,
    bytes: u64,
    admitted: oneshot::Sender<()>,
}

/// Counts the records and bytes in one bounded queue. All workers share it, so it takes its lock only while requests wait.
#[derive(Debug)]
pub struct Admission {
    usage: Usage,
    /// The oldest first.
    waiters: Mutex<VecDeque<Waiter>>,
    /// A waiter sets this before it reads the usage, and a thread that lowers the usage reads it afterwards. So no
    /// wake-up is lost.
    has_waiters: AtomicBool,
}

impl Admission {
    pub fn new(max_records: u64, max_bytes: u64) -> Admission {
        let [records, bytes, max_records, max_bytes] = [0, 0, max_records, max_bytes].map(AtomicU64::new);
        let usage = Usage { records, bytes, max_records, max_bytes };
        Admission { usage, waiters: Mutex::default(), has_waiters: AtomicBool::new(false) }
    }

    fn waiters(&self) -> MutexGuard<'_, VecDeque<Waiter>> {
        lock(&self.waiters)
    }

    pub fn set_limits(&self, max_records: u64, max_bytes: u64) {
        self.usage.max_records.store(max_records, Relaxed);
        self.usage.max_bytes.store(max_bytes, Relaxed);
        self.admit_waiters();
    }

    /// Reserves room if there is enough.
    pub fn try_admit(&self, records: u64, bytes: u64) -> bool {
        let is_admitted = self.usage.try_add(records, bytes);
        if !is_admitted && self.has_waiters.load(SeqCst) {
            self.admit_waiters();
        }
        is_admitted
    }

    /// Reserves room even if the queue is full. The caller must limit how often this happens.
    pub fn force(&self, records: u64, bytes: u64) {
        self.usage.add(records, bytes);
    }

    /// Waits for room and reserves it. If it is cancelled, nothing stays reserved.
    pub async fn admit(&self, records: u64, bytes: u64) {
        if self.try_admit(records, bytes) {
            return;
        }
        let (sender, admitted) = oneshot::channel();
        self.waiters().push_back(Waiter { records, bytes, admitted: sender });
        // Room may have been released meanwhile.
        self.admit_waiters();
        let mut wait = Wait { queue: self, records, bytes, admitted };
        // The sender is dropped only after it has sent.
        let _ = (&mut wait.admitted).await;
    }

    /// Releases reserved room.
    pub fn release(&self, records: u64, bytes: u64) {
        self.usage.subtract(records, bytes);
        if self.has_waiters.load(SeqCst) {
            self.admit_waiters();
        }
    }

    /// The records and bytes in the queue.
    pub fn held(&self) -> (u64, u64) {
        self.usage.held()
    }

    /// Whether a request is waiting for room.
    pub fn has_waiters(&self) -> bool {
        !self.waiters().is_empty()
    }

    /// Reserves room for the waiters that fit, and wakes only those.
    fn admit_waiters(&self) {
        let usage = &self.usage;
        let mut waiters = self.waiters();
        let mut at = 0;
        self.has_waiters.store(true, SeqCst);
        while let Some(&Waiter { records, bytes, .. }) = waiters.get(at)
            && usage.fits(usage.held(), 1, 1)
        {
            if !(usage.fits(usage.held(), records, bytes) && usage.try_add(records, bytes)) {
                at += 1;
            } else if waiters.remove(at).is_none_or(|waiter| waiter.admitted.send(()).is_err()) {
                usage.subtract(records, bytes);
            }
        }
        self.has_waiters.store(!waiters.is_empty(), SeqCst);
    }
}

/// Cleans up after a request that is cancelled while it waits.
struct Wait<'a> {
    queue: &'a Admission,
    records: u64,
    bytes: u64,
    admitted: oneshot::Receiver<()>,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if self.admitted.is_terminated() {
            return;
        }
        self.admitted.close();
        match self.admitted.try_recv() {
            Ok(()) => self.queue.release(self.records, self.bytes),
            Err(_) => self.queue.waiters().retain(|waiter| !waiter.admitted.is_closed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(wait: &mut Pin<Box<impl Future>>) -> bool {
        wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn a_full_queue_makes_the_next_request_wait() {
        let queue = Admission::new(10, 1000);
        assert!(is_ready(&mut Box::pin(queue.admit(50, 10))));
        assert!(!queue.try_admit(1, 1), "an oversized request fills the queue");
        let mut waiter = Box::pin(queue.admit(4, 150));
        assert!(!is_ready(&mut waiter));
        queue.release(50, 10);
        assert!(is_ready(&mut waiter));
        assert_eq!(queue.held(), (4, 150));
        assert!(!queue.try_admit(1, 851), "bytes are bounded too");
        queue.set_limits(10, 2000);
        assert!(queue.try_admit(1, 851));
    }

    #[test]
    fn released_room_goes_to_the_oldest_requests_that_fit() {
        let queue = Admission::new(10, 1000);
        queue.force(10, 0);
        let mut waiters = [8, 2, 2, 1].map(|records| Box::pin(queue.admit(records, 0)));
        assert_eq!(waiters.each_mut().map(is_ready), [false; 4]);
        queue.release(3, 0);
        assert_eq!(waiters.each_mut().map(is_ready), [false, true, false, true]);
        assert_eq!(queue.held(), (10, 0));
    }

    #[test]
    fn a_cancelled_request_keeps_no_room() {
        let queue = Admission::new(1, 1000);
        queue.force(1, 0);
        let mut waiters = [(); 3].map(|()| Box::pin(queue.admit(1, 0)));
        assert_eq!(waiters.each_mut().map(is_ready), [false; 3]);
        let [cancelled_early, cancelled_late, mut last] = waiters;
        drop(cancelled_early);
        queue.release(1, 0);
        assert!(!is_ready(&mut last));
        drop(cancelled_late);
        assert!(is_ready(&mut last));
        assert_eq!((queue.held(), queue.waiters().len()), ((1, 0), 0));
    }

    #[test]
    fn competing_threads_keep_the_limits_and_are_all_admitted() {
        let (queue, inside) = (Admission::new(2, 100), AtomicU64::new(0));
        let work = async |bytes: u64| {
            for _ in 0..5_000 {
                queue.admit(1, bytes).await;
                // An oversized request counts as seven eighths of the queue.
                let counted = bytes.min(88);
                let before = inside.fetch_add(counted, SeqCst);
                assert!(before + counted <= 100, "{bytes} bytes beside {before}");
                inside.fetch_sub(counted, SeqCst);
                queue.release(1, bytes);
            }
        };
        std::thread::scope(|scope| {
            for bytes in [10, 50, 60, 200] {
                scope.spawn(move || {
                    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work(bytes))
                });
            }
        });
        assert_eq!(queue.held(), (0, 0));
    }
}
