//! What a leader remembers of one of a follower's fetchers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use chronik_base_protocol::ids::{
    BrokerEpoch, BrokerId, ByPartition, Offset, PartitionSet, TopicIdPartition, Uuid,
};
use chronik_base_threads::lock;
use chronik_logic_data::replication::Fetcher;
use chronik_logic_data::replication::order::{Candidate, Share, sending_order};
use chronik_logic_data::replication::{Fetch, FetchResult};
use chronik_store_disk::partition::changed::ChangedPartitions;
use tokio::sync::Notify;

use super::error::ReplicationError;

/// How many requests wait for records. When another arrives, the oldest is answered without records.
const WAITING_MAX: u64 = 2;
/// How often the lag is measured in partitions whose records wait for the follower.
const REPEAT_REPORTS_MS: i64 = 250;
/// What quiet topics may send to a follower that has no room, until it has some again.
const BYTES_WITHOUT_ROOM_MAX: usize = 256 << 10;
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
    /// Whether the follower takes all topics, according to its last request. If not: the bytes that it was sent since, and the
    /// changed partitions that wait for its room.
    has_room: bool,
    bytes_without_room: usize,
    held_back: PartitionSet,
    /// Whether the last answer had no room for all records.
    was_full: bool,
    /// Counts the reads of all streams, for [`Stream::last_send`].
    sends: u64,
    /// When [`Subscription::reports_to_repeat`] has last returned any.
    repeated_ms: i64,
}

/// What an answer may contain.
pub struct AnswerPlan {
    /// In the order of sending.
    pub shares: Vec<Share>,
    pub bytes_max: usize,
    /// As of the planning: another request may change it while the records are read.
    has_room: bool,
}

impl Subscription {
    /// Notes whether the follower has room. Returns the changed partitions that have waited for it.
    pub fn set_room(&mut self, has_room: bool) -> PartitionSet {
        self.has_room = has_room;
        if !has_room {
            return PartitionSet::default();
        }
        self.bytes_without_room = 0;
        self.was_full |= !self.held_back.is_empty();
        std::mem::take(&mut self.held_back)
    }

    /// Plans an answer for the `changed` partitions. Those that have to wait for the follower's room are kept.
    /// `priority` says whether a partition is quiet, and its weight.
    pub fn plan_answer(
        &mut self,
        changed: PartitionSet,
        priority: impl Fn(TopicIdPartition) -> (bool, u32),
    ) -> AnswerPlan {
        let has_room = self.has_room;
        if has_room && !self.was_full {
            let shares = changed.into_iter().map(Share::even).collect();
            return AnswerPlan { shares, bytes_max: self.answer_bytes, has_room };
        }

        let bytes_max = if has_room {
            self.answer_bytes
        } else {
            BYTES_WITHOUT_ROOM_MAX.saturating_sub(self.bytes_without_room)
        };
        let mut candidates = Vec::new();
        for partition in changed {
            let (is_quiet, weight) = priority(partition);
            if has_room || (is_quiet && bytes_max > 0) {
                let last_send = self.streams.get(&partition).map_or(0, |stream| stream.last_send);
                candidates.push(Candidate { partition, is_quiet, weight, last_send });
            } else {
                self.held_back.insert(partition);
            }
        }
        AnswerPlan { shares: sending_order(candidates), bytes_max, has_room }
    }

    /// Notes the bytes of the planned answer, and whether it had no room for all records.
    pub fn answer_found(&mut self, plan: &AnswerPlan, bytes: usize, is_full: bool) {
        if !plan.has_room {
            self.bytes_without_room += bytes;
        }
        self.was_full = is_full;
    }

    /// The last report of each partition whose records are being sent.
    pub fn reports(&self) -> impl Iterator<Item = (TopicIdPartition, Fetch)> {
        let flowing = self.streams.iter().filter(|(_, stream)| stream.state == StreamState::Flowing);
        flowing.map(|(partition, stream)| (*partition, stream.reported))
    }

    /// All [reports](Self::reports) from time to time, while the follower takes less than there is. It reports nothing of the
    /// partitions that wait for their turn, so their lag would go unnoticed, and their producers would not be paused.
    pub fn reports_to_repeat(&mut self) -> Vec<(TopicIdPartition, Fetch)> {
        let has_backlog = self.was_full || !self.has_room;
        if !has_backlog || self.last_ms - self.repeated_ms < REPEAT_REPORTS_MS {
            return Vec::new();
        }
        self.repeated_ms = self.last_ms;
        self.reports().collect()
    }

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
        self.sends += 1;
        let send = self.sends;

        // While the log was read, the follower may have dropped the partition, or asked for it again.
        let Some(stream) = self.open(partition).filter(|stream| stream.number == number) else {
            return Delivery::Skip;
        };

        match (found, next) {
            (FetchResult::Records { high_watermark, log_start, .. }, Some(next)) => {
                stream.next = next;
                stream.last_send = send;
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
    on_arrival: Notify,
    on_answer: Notify,
}

impl RequestOrder {
    pub fn arrive(&self) {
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
    /// The higher this is, the later it has sent records. 0 before the first.
    pub last_send: u64,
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_base_protocol::ids::TopicId;

    use super::*;

    fn partitions() -> impl Iterator<Item = TopicIdPartition> {
        (0..100).map(|partition| TopicIdPartition { topic_id: TopicId::default(), partition })
    }

    fn subscription() -> Subscription {
        let (reported, next, state) = (Fetch::default(), Fetch::default(), StreamState::Flowing);
        let stream = |id| (id, Stream { number: 0, reported, next, state, last_send: 0, sent_bounds: None });
        Subscription {
            streams: partitions().map(stream).collect(),
            last_ms: 1_000,
            answer_bytes: 1 << 20,
            has_room: true,
            ..Subscription::default()
        }
    }

    #[test]
    fn partitions_that_do_not_all_fit_into_an_answer_take_turns() {
        let mut wanted = Subscription { was_full: true, ..subscription() };
        let found =
            FetchResult::Records { batches: Bytes::new(), high_watermark: 0, log_start: 0, held_from: None };
        let mut sent = PartitionSet::default();
        for _ in 0..10 {
            let plan = wanted.plan_answer(partitions().collect(), |_| (false, 10));
            for Share { partition, .. } in plan.shares.into_iter().take(10) {
                wanted.advance(partition, 0, &found, Some(Fetch::default()));
                sent.insert(partition);
            }
        }
        assert_eq!(sent.len(), 100);
    }

    #[test]
    fn the_lag_of_all_partitions_is_measured_regularly_while_records_wait_for_the_follower() {
        let mut wanted = subscription();
        assert_eq!(wanted.reports_to_repeat().len(), 0);
        wanted.set_room(false);
        assert_eq!([(); 2].map(|()| wanted.reports_to_repeat().len()), [100, 0]);
        wanted.last_ms += REPEAT_REPORTS_MS;
        assert_eq!(wanted.reports_to_repeat().len(), 100);
    }

    #[test]
    fn a_follower_without_room_gets_only_quiet_topics_and_only_so_much() {
        let mut wanted = subscription();
        let plan = |wanted: &mut Subscription| {
            let plan = wanted.plan_answer(partitions().collect(), |id| (id.partition < 3, 10));
            wanted.answer_found(&plan, plan.bytes_max, true);
            (plan.shares.len(), plan.bytes_max >> 10)
        };
        wanted.set_room(false);
        assert_eq!(plan(&mut wanted), (3, 256));
        assert_eq!(plan(&mut wanted), (0, 0));

        assert_eq!(wanted.set_room(true).len(), 100);
        assert_eq!(plan(&mut wanted), (100, 1024));
        wanted.set_room(false);
        assert_eq!(plan(&mut wanted), (3, 256));
    }
}
