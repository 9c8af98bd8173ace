//! Admits producers' batches to the write-ahead log: at once while nobody waits, and otherwise in the order of `logic-data/flow/fair_queue`.
//!
//! A batch needs room in the queues of its profile and of the broker, a device that does not have enough to do already, and the
//! consent of the brake. It holds none of these while it waits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::TopicId;
use chronik_base_protocol::record_batch::BatchSummary;
use chronik_base_threads::lock;
use chronik_logic_data::flow::fair_queue::{FairQueue, Standing, Waiter};
use tokio::sync::{Notify, oneshot};

use super::Flow;
use super::brake::ASK_AGAIN_AFTER;
use super::profiles::ProfileEntry;
use super::saturation::Bottleneck;

/// How often the waiters are checked if no room is released: a limit may have risen.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The room that a batch takes in the queues.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub records: u64,
    pub bytes: u64,
}

impl Size {
    #[inline]
    pub fn of(batch: &BatchSummary, body: &[u8]) -> Size {
        Size { records: u64::from(batch.record_count.unsigned_abs()), bytes: body.len() as u64 }
    }
}

/// Reserved room in the queues. It is released when this is dropped, or, after [`Reservation::submitted`], when the
/// batch is durable.
pub(crate) struct Reservation {
    flow: Arc<Flow>,
    profile: usize,
    /// `None` once it is submitted.
    size: Option<Size>,
}

impl Reservation {
    /// The batch was submitted to the write-ahead log, which releases the room later.
    pub fn submitted(mut self) {
        self.size = None;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(Size { records, bytes }) = self.size {
            self.flow.profiles.with(self.profile, |profile| profile.queue.release(records, bytes));
            self.flow.queue.release(records, bytes);
            self.flow.waiters.room_was_released();
        }
    }
}

struct Batch {
    topic: TopicId,
    profile: Arc<ProfileEntry>,
    size: Size,
    is_quiet: bool,
    admitted: oneshot::Sender<Reservation>,
}

impl Waiter for Batch {
    fn topic(&self) -> TopicId {
        self.topic
    }

    fn profile(&self) -> usize {
        self.profile.index
    }

    fn weight(&self) -> u32 {
        self.profile.weight()
    }

    fn bytes(&self) -> u64 {
        self.size.bytes
    }

    fn is_quiet(&self) -> bool {
        self.is_quiet
    }
}

/// Why a batch cannot be admitted yet.
#[derive(Clone, Copy)]
enum Obstacle {
    Device,
    ProfileQueue,
    BrokerQueue,
    Brake(Duration),
}

/// What the queue waits for, apart from released room.
#[derive(Default)]
struct Awaited {
    brake: Option<Duration>,
    is_device_busy: bool,
}

/// The batches that wait for admission.
#[derive(Default)]
pub struct Waiters {
    queue: Mutex<FairQueue<Batch>>,
    /// A waiter sets this before it reads the queues, and whoever releases room reads it afterwards. So no wake-up is lost.
    has_waiters: AtomicBool,
    /// One of the waiters holds this, and admits the others. So only one task wakes up for a timer or for released room.
    serving: tokio::sync::Mutex<()>,
    changed: Notify,
}

impl Waiters {
    pub(crate) fn are_any(&self) -> bool {
        self.has_waiters.load(Ordering::SeqCst)
    }

    pub(crate) fn room_was_released(&self) {
        if self.are_any() {
            self.changed.notify_one();
        }
    }
}

/// What admission has to know about the disk behind it.
pub(crate) trait Destination: Sync {
    fn refuses_produce(&self) -> bool;
    /// Whether a batch of this size and profile would bypass the write-ahead log now.
    fn bypasses(&self, bytes: u64, profile: &ProfileEntry) -> bool;
}

/// The admission to a disk's write-ahead log.
#[derive(Clone, Copy)]
pub(crate) struct Admitting<'a> {
    pub flow: &'a Arc<Flow>,
    pub destination: &'a dyn Destination,
}

impl Admitting<'_> {
    /// Reserves room for a batch, unless it has to wait, or others do.
    #[inline]
    pub fn try_reserve(self, profile: &ProfileEntry, size: Size) -> Option<Reservation> {
        let is_free = !self.flow.waiters.are_any();
        (is_free && self.take_room(profile, size, 0).is_ok()).then(|| self.reservation(profile.index, size))
    }

    /// Waits for the batch's turn, and reserves its room. If it is cancelled, nothing stays reserved.
    pub async fn reserve(
        self,
        topic: TopicId,
        is_quiet: bool,
        profile: Arc<ProfileEntry>,
        size: Size,
    ) -> Reservation {
        let waiters = &self.flow.waiters;
        let (admitted, mut reservation) = oneshot::channel();
        let is_first_of_topic = {
            let mut queue = lock(&waiters.queue);
            let is_first = queue.push(Batch { topic, profile, size, is_quiet, admitted });
            self.admit_from(&mut queue);
            is_first
        };
        if let Ok(reservation) = reservation.try_recv() {
            return reservation;
        }

        // The brake may let this batch pass sooner than those for which the timer is set.
        if is_first_of_topic {
            waiters.changed.notify_one();
        }
        tokio::select! {
            biased;
            reservation = reservation => reservation.expect("a batch leaves the queue only with its reservation"),
            never = self.serve_queue() => match never {},
        }
    }

    /// Reserves room even if the queues are full. This is for batches that the broker itself writes: other brokers and clients wait
    /// for them, and their number is bounded by the requests that cause them.
    pub fn force_reserve(self, profile: &ProfileEntry, size: Size) -> Reservation {
        profile.queue.force(size.records, size.bytes);
        self.flow.queue.force(size.records, size.bytes);
        self.reservation(profile.index, size)
    }

    /// Stands for room that is taken already.
    pub fn reservation(self, profile: usize, size: Size) -> Reservation {
        Reservation { flow: self.flow.clone(), profile, size: Some(size) }
    }

    /// Admits batches whenever there may be room, once no other waiter does so.
    async fn serve_queue(self) -> ! {
        let waiters = &self.flow.waiters;
        let _serving = waiters.serving.lock().await;
        loop {
            let awaited = self.admit_from(&mut lock(&waiters.queue));

            let count = |bottleneck| self.flow.saturation.begin_wait(bottleneck);
            let _for_segments = awaited.brake.map(|_| count(Bottleneck::Segments));
            let _for_wal = awaited.is_device_busy.then(|| count(Bottleneck::Wal));
            let limit = awaited.brake.map_or(CHECK_EVERY, |wait| wait.min(ASK_AGAIN_AFTER));
            // An error means that the time is up.
            let _ = tokio::time::timeout(limit, waiters.changed.notified()).await;
        }
    }

    /// Admits all batches that can be, and returns what the others wait for.
    fn admit_from(self, queue: &mut FairQueue<Batch>) -> Awaited {
        let has_waiters = &self.flow.waiters.has_waiters;
        has_waiters.store(true, Ordering::SeqCst);
        loop {
            let mut awaited = Awaited::default();
            let Some((batch, has_room)) = self.take_next(queue, &mut awaited) else {
                has_waiters.store(!queue.is_empty(), Ordering::SeqCst);
                return awaited;
            };
            if has_room {
                // If the request was cancelled meanwhile, dropping the reservation releases its room.
                let _ = batch.admitted.send(self.reservation(batch.profile.index, batch.size));
            }
        }
    }

    /// Removes the next batch that has got its room (true), or whose request was cancelled (false).
    fn take_next(self, queue: &mut FairQueue<Batch>, awaited: &mut Awaited) -> Option<(Batch, bool)> {
        let margin_bytes = self.flow.profiles.margin_bytes();
        let mut has_room = false;
        let mut is_broker_queue_full = false;
        let batch = queue.pop(margin_bytes, |batch: &Batch, standing: Standing| {
            if batch.admitted.is_closed() {
                return true;
            }
            // Smaller batches of other profiles must not keep a large one out.
            if is_broker_queue_full {
                return false;
            }
            match self.take_room(&batch.profile, batch.size, standing.margin(margin_bytes)) {
                Ok(()) => has_room = true,
                Err(Obstacle::ProfileQueue) if !batch.profile.waits_for_device() => {}
                Err(Obstacle::Device | Obstacle::ProfileQueue) => {
                    awaited.is_device_busy = true;
                    batch.profile.note_wait();
                }
                Err(Obstacle::BrokerQueue) => is_broker_queue_full = true,
                Err(Obstacle::Brake(wait)) => awaited.brake = Some(wait.min(awaited.brake.unwrap_or(wait))),
            }
            has_room
        })?;
        Some((batch, has_room))
    }

    /// Takes all that a batch needs, or nothing. It may exceed the limits of the device and of the brake by `margin` bytes.
    #[inline]
    fn take_room(
        self,
        profile: &ProfileEntry,
        Size { records, bytes }: Size,
        margin: u64,
    ) -> Result<(), Obstacle> {
        let flow = self.flow;
        if !flow.profiles.is_device_ready_for(profile, flow.queue.held().1, margin) {
            return Err(Obstacle::Device);
        }
        if !profile.queue.try_admit(records, bytes) {
            return Err(Obstacle::ProfileQueue);
        }

        // The brake comes last, since what it has charged cannot be given back.
        let obstacle = if flow.queue.try_admit(records, bytes) {
            let Some(wait) = self.charge_or_wait(profile, bytes, margin) else { return Ok(()) };
            flow.queue.release(records, bytes);
            Obstacle::Brake(wait)
        } else {
            Obstacle::BrokerQueue
        };
        profile.queue.release(records, bytes);
        Err(obstacle)
    }

    /// Charges a batch at the brake, or returns how long it has to wait for that.
    #[inline]
    fn charge_or_wait(self, profile: &ProfileEntry, bytes: u64, margin: u64) -> Option<Duration> {
        // A batch that is about to be refused costs the disk nothing, and its producer should learn the reason at once.
        if self.flow.brake.is_free() || self.destination.refuses_produce() {
            return None;
        }
        // A batch that bypasses the log adds nothing to the segment writer's backlog. It only waits for the debts of others.
        let charged_bytes = if self.destination.bypasses(bytes, profile) { 0 } else { bytes };
        self.flow.brake.charge_or_wait(charged_bytes, margin)
    }
}

#[cfg(test)]
mod tests;
