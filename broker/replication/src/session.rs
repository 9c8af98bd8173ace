//! What a leader remembers of one of a follower's fetchers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use chronik_core::replication::{Fetch, FetchResult};
use chronik_protocol::ids::{
    BrokerEpoch, BrokerId, ByPartition, Offset, PartitionSet, TopicIdPartition, Uuid,
};
use chronik_storage::lock;
use chronik_storage::partition::changed::ChangedPartitions;
use chronik_storage::partition::replica::fetchers::Fetcher;
use tokio::sync::Notify;

use super::error::ReplicationError;

/// How many requests wait for records. When another arrives, the oldest is answered without records.
const WAITING_MAX: u64 = 2;
const ENDED: u64 = u64::MAX;

/// The session of one fetcher. Its requests are answered in order.
pub struct Session {
    pub id: Uuid,
    pub follower: (BrokerId, BrokerEpoch),
    pub fetcher: Fetcher,
    /// The partitions of this fetcher that have new records, or a new high watermark.
    pub changed: Arc<ChangedPartitions>,
    pub order: RequestOrder,
    pub wanted: Mutex<Subscription>,
}

impl Session {
    /// Locks what the follower wants.
    ///
    /// # Errors
    /// When another session has replaced this one.
    pub fn with<T>(&self, act: impl FnOnce(&mut Subscription) -> T) -> Result<T, ReplicationError> {
        let mut wanted = lock(&self.wanted);
        if self.order.has_ended() { Err(ReplicationError::UnknownSession) } else { Ok(act(&mut wanted)) }
    }

    /// Ends the session. From now on, it takes none of the changed partitions, which the next session needs.
    pub fn end(&self) {
        let _ = self.with(|_| self.order.answered.store(ENDED, Ordering::SeqCst));
        self.order.on_arrival.notify_waiters();
        self.order.on_answer.notify_waiters();
        self.changed.wake();
    }
}

/// The partitions that the follower wants, and what it has been sent of them.
#[derive(Default)]
pub struct Subscription {
    pub streams: ByPartition<Stream>,
    /// The partitions of which it may not know the high watermark or the start of the log.
    pub moved: PartitionSet,
    /// When the follower's last request arrived.
    pub last_ms: i64,
    /// The most bytes of records in one answer, according to the last request. A larger batch comes alone.
    pub answer_bytes: usize,
}

impl Subscription {
    /// A partition of which something can be sent.
    pub fn open(&mut self, partition: TopicIdPartition) -> Option<&mut Stream> {
        self.streams.get_mut(&partition).filter(|stream| stream.state != StreamState::Over)
    }

    /// Moves the stream that request `number` has opened past what was `found` for it. `next` is the request that would
    /// follow on that.
    pub fn advance(
        &mut self,
        partition: TopicIdPartition,
        number: u64,
        found: &FetchResult,
        next: Option<Fetch>,
    ) -> Delivery {
        // While the log was read, the follower may have dropped the partition, or asked for it again.
        let Some(stream) = self.open(partition).filter(|stream| stream.number == number) else {
            return Delivery::Skip;
        };

        match (found, next) {
            (FetchResult::Records { high_watermark, log_start, .. }, Some(next)) => {
                stream.next = next;
                stream.state = StreamState::Flowing;
                stream.sent_bounds = Some((*high_watermark, *log_start));
                Delivery::Send
            }
            // There are no records. The bounds are added when the answer is completed.
            (FetchResult::Records { .. }, None) => {
                stream.state = StreamState::Flowing;
                self.moved.insert(partition);
                Delivery::Skip
            }
            _ => {
                stream.state = StreamState::Over;
                Delivery::Send
            }
        }
    }
}

/// Whether what was found for a partition goes into the answer.
#[derive(PartialEq, Eq)]
pub enum Delivery {
    Send,
    Skip,
}

/// The progress of a session's requests. It changes only within [`Session::with`].
///
/// Only the oldest request waits for records. The others wait here, so that records and high watermarks do not wake them.
#[derive(Default)]
pub struct RequestOrder {
    arrived: AtomicU64,
    answered: AtomicU64,
    /// Whether the follower takes records, according to its last request.
    has_room: AtomicBool,
    on_arrival: Notify,
    on_answer: Notify,
}

impl RequestOrder {
    pub fn arrive(&self, has_room: bool) {
        self.has_room.store(has_room, Ordering::SeqCst);
        self.arrived.fetch_add(1, Ordering::SeqCst);
        self.on_arrival.notify_waiters();
    }

    pub fn answer(&self) {
        self.answered.fetch_add(1, Ordering::SeqCst);
        self.on_answer.notify_waiters();
    }

    /// Waits until the requests before this one have arrived, which it may have overtaken.
    pub async fn earlier_arrived(&self, number: u64) {
        self.until(&self.on_arrival, || self.arrived.load(Ordering::SeqCst) >= number).await;
    }

    /// Waits until this is the oldest request.
    pub async fn earlier_answered(&self, number: u64) {
        self.until(&self.on_answer, || self.answered.load(Ordering::SeqCst) == number).await;
    }

    /// Also returns when the session ends.
    async fn until(&self, event: &Notify, condition: impl Fn() -> bool) {
        loop {
            // Created before the check, so that nothing is missed.
            let happened = event.notified();
            if condition() || self.has_ended() {
                return;
            }
            happened.await;
        }
    }

    pub fn has_room(&self) -> bool {
        self.has_room.load(Ordering::SeqCst)
    }

    pub fn has_ended(&self) -> bool {
        self.answered.load(Ordering::SeqCst) == ENDED
    }

    /// Whether the oldest request must be answered now, even without records. The first one always is: it confirms the session.
    pub fn is_due(&self, number: u64) -> bool {
        number == 0 || self.arrived.load(Ordering::SeqCst) > number + WAITING_MAX
    }
}

/// A partition whose records are sent as they come.
pub struct Stream {
    /// The request that asked for it.
    pub number: u64,
    /// The follower's last report.
    pub reported: Fetch,
    /// The request that would ask for what is sent next.
    pub next: Fetch,
    pub state: StreamState,
    /// The high watermark and the start of the log that were sent last.
    pub sent_bounds: Option<(Offset, Offset)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StreamState {
    /// The follower's log must be compared with this one first.
    New,
    Flowing,
    /// The logs differ. The follower asks again when it has truncated its own.
    Over,
}
