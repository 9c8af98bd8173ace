//! Bounded queues for the write-ahead log, one per WAL profile and one for the whole broker.
//!
//! A request that does not fit waits here, and the broker does not read from its connection meanwhile. This bounds memory
//! and slows the client down through TCP; no request fails because a queue is full.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

#[derive(Debug)]
struct Room {
    records: u64,
    bytes: u64,
    max_records: u64,
    max_bytes: u64,
}

impl Room {
    /// A request larger than the whole queue is admitted when the queue is empty.
    fn fits(&self, records: u64, bytes: u64) -> bool {
        self.records + records <= self.max_records && self.bytes + bytes <= self.max_bytes
            || (self.records, self.bytes) == (0, 0)
    }

    fn take(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
    }

    fn try_take(&mut self, records: u64, bytes: u64) -> bool {
        self.fits(records, bytes).then(|| self.take(records, bytes)).is_some()
    }
}

#[derive(Debug)]
struct Waiter {
    records: u64,
    bytes: u64,
    admitted: oneshot::Sender<()>,
}

#[derive(Debug)]
struct State {
    room: Room,
    /// The oldest first. None of them fits.
    waiters: VecDeque<Waiter>,
}

impl State {
    /// Reserves room for the waiters that fit, and wakes only those.
    fn admit_waiters(&mut self) {
        let mut at = 0;
        while let Some(&Waiter { records, bytes, .. }) = self.waiters.get(at)
            && self.room.fits(1, 1)
        {
            if !self.room.fits(records, bytes) {
                at += 1;
            } else if self.waiters.remove(at).is_some_and(|waiter| waiter.admitted.send(()).is_ok()) {
                self.room.take(records, bytes);
            }
        }
    }
}

/// Counts the records and bytes in one bounded queue.
#[derive(Debug)]
pub struct Admission(Mutex<State>);

impl Admission {
    pub fn new(max_records: u64, max_bytes: u64) -> Admission {
        let room = Room { records: 0, bytes: 0, max_records, max_bytes };
        Admission(Mutex::new(State { room, waiters: VecDeque::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_limits(&self, max_records: u64, max_bytes: u64) {
        let mut state = self.lock();
        (state.room.max_records, state.room.max_bytes) = (max_records, max_bytes);
        state.admit_waiters();
    }

    /// Reserves room if there is enough.
    pub fn try_admit(&self, records: u64, bytes: u64) -> bool {
        self.lock().room.try_take(records, bytes)
    }

    /// Reserves room even if the queue is full. The caller must limit how often this happens.
    pub fn force(&self, records: u64, bytes: u64) {
        self.lock().room.take(records, bytes);
    }

    /// Waits for room and reserves it. If it is cancelled, nothing stays reserved.
    pub async fn admit(&self, records: u64, bytes: u64) {
        let admitted = {
            let mut state = self.lock();
            if state.room.try_take(records, bytes) {
                return;
            }
            let (sender, admitted) = oneshot::channel();
            state.waiters.push_back(Waiter { records, bytes, admitted: sender });
            admitted
        };
        let mut wait = Wait { queue: self, records, bytes, admitted };
        // The sender is dropped only after it has sent.
        let _ = (&mut wait.admitted).await;
    }

    /// Releases reserved room.
    pub fn release(&self, records: u64, bytes: u64) {
        let mut state = self.lock();
        state.room.records = state.room.records.saturating_sub(records);
        state.room.bytes = state.room.bytes.saturating_sub(bytes);
        state.admit_waiters();
    }

    /// The records and bytes in the queue.
    pub fn held(&self) -> (u64, u64) {
        let state = self.lock();
        (state.room.records, state.room.bytes)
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
            Err(_) => self.queue.lock().waiters.retain(|waiter| !waiter.admitted.is_closed()),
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
        let mut waiter = Box::pin(queue.admit(4, 100));
        assert!(!is_ready(&mut waiter));
        queue.release(50, 10);
        assert!(is_ready(&mut waiter));
        assert_eq!(queue.held(), (4, 100));
        assert!(!queue.try_admit(1, 901), "bytes are bounded too");
        queue.set_limits(10, 2000);
        assert!(queue.try_admit(1, 901));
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
        assert_eq!((queue.held(), queue.lock().waiters.len()), ((1, 0), 0));
    }
}
