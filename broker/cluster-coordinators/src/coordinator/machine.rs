//! The interface of a coordinator's state machine.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchBuilder, EndMarker, Verified};
use chronik_logic_coordinators::coordinator::{Limits, RecordError, Subject};
use chronik_logic_data::clock::Now;
use chronik_logic_data::expired::Expired;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use tokio::sync::oneshot;

use super::Answered;

/// A state machine without I/O, which holds the state of one partition of an internal topic. A step changes the state
/// immediately. Its answer is sent to the client only when its records, and those of all earlier steps, are durable. If they
/// cannot be written, the whole machine is discarded and loaded again.
pub trait Machine: Send + Sized + 'static {
    /// The internal topic in which the state is stored.
    const TOPIC: &'static str;
    /// What the machine manages, for log messages.
    const MANAGES: &'static str;

    type Config: Send + Sync + 'static;
    type Call: Send + 'static;
    type Answer: Send + 'static;
    /// An action outside of the machine, which is carried out once the step is durable.
    type Effect: Send + 'static;

    /// An empty machine.
    fn new(config: &Self::Config) -> Self;

    /// Called before each step.
    fn set_limits(&mut self, _limits: Limits) {}

    /// About how much memory its state takes. Called after each step.
    fn memory_bytes(&self) -> usize {
        0
    }

    /// The memory of all machines of a broker from which they have no [room](Limits::has_room).
    fn memory_limit(_image: &MetadataImage) -> usize {
        usize::MAX
    }

    /// Whether a step may take too long for a thread that serves connections.
    fn is_slow(&self, _work: &Work<Self>) -> bool {
        false
    }

    /// Applies a record while loading. Records are replayed in the order of their offsets. If another broker has
    /// written it, `at_ms` replaces its times: see [`chronik_logic_data::terms::Terms`].
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    fn replay(
        &mut self,
        at_ms: Option<i64>,
        origin: Origin,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError>;

    /// Applies the end of a producer's transaction while loading.
    fn replay_end(&mut self, _marker: EndMarker) {}

    /// Called while loading: all records so far are from before a restore. `later_restores` counts the restores after that one.
    fn replayed_restored(&mut self, _later_restores: usize) {}

    /// Passes the cluster's metadata to the machine: before anything is replayed, and whenever it has changed.
    fn metadata(&mut self, _now: Now, _image: Arc<MetadataImage>) -> Outcome<Self> {
        Outcome::default()
    }

    /// Called when everything is replayed.
    fn loaded(&mut self, now: Now) -> Outcome<Self>;

    /// Handles a request. `ticket` identifies it in [`Outcome::answers`] and is unique.
    fn handle(&mut self, now: Now, ticket: u64, call: Self::Call) -> Outcome<Self>;

    /// What a call would write as part of a producer's transaction. It is checked against the log before the call is
    /// handled, since the machine cannot undo a step.
    fn transactional(_call: &Self::Call) -> Option<Transactional> {
        None
    }

    /// Whether a call is refused while its records could not be committed, because too few replicas are in sync. Other calls may
    /// write records, too, but must not be refused: members would lose their place in the group.
    fn needs_replicas(_call: &Self::Call) -> bool {
        false
    }

    /// Whether a call that writes no records is answered without waiting for the records of earlier steps. Such an answer must be
    /// harmless if those records are lost.
    fn is_answered_at_once(_call: &Self::Call) -> bool {
        false
    }

    /// What a call shows, if it is a query. It waits for earlier steps only if they have [changed](Outcome::changed) any of that.
    fn shown(_call: &Self::Call) -> Option<Vec<Subject>> {
        None
    }

    /// Performs all actions that are due.
    fn tick(&mut self, now: Now) -> Outcome<Self>;

    /// When [`Machine::tick`] must be called next, by [`Now::steady_ms`].
    fn next_tick_ms(&self) -> Option<i64>;
}

pub type AnswerSender<A> = oneshot::Sender<Answered<A>>;
type Inspection<M> = Box<dyn FnOnce(&M) + Send>;

/// What a machine has to do in one step.
pub enum Work<M: Machine> {
    Call(M::Call, AnswerSender<M::Answer>),
    Metadata(Arc<MetadataImage>),
    Loaded,
    Tick,
    Inspect(Inspection<M>),
}

impl<M: Machine> Work<M> {
    pub(super) fn refuse(self, error: ResponseError) {
        if let Work::Call(_, sender) = self {
            // Fails if the request was cancelled.
            let _ = sender.send(Err(error));
        }
    }
}

/// The producer of a batch; -1 and -1 for batches without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
}

/// Data to be written as part of a producer's transaction.
#[derive(Clone, Copy, Debug)]
pub enum Transactional {
    /// Records, and the state of their verification by the transaction coordinator.
    Records(Origin, Verified),
    /// The end of the transaction.
    Marker(EndMarker),
}

impl Transactional {
    /// A batch with the same producer and kind as the one to be appended, for checking it against the log.
    pub(super) fn sample(&self) -> (Bytes, Verified) {
        match self {
            Transactional::Records(origin, verified) => {
                let batch = origin.batch().record(0, Some(b""), None).build();
                (batch.into(), *verified)
            }
            Transactional::Marker(marker) => (marker.batch(0).into(), Verified::Own),
        }
    }
}

impl Origin {
    /// The origin of a batch without a producer.
    pub const NONE: Origin = Origin { producer_id: ProducerId(-1), producer_epoch: ProducerEpoch(-1) };

    /// A builder for a batch of this producer's transaction, if there is a producer. These batches have no sequence numbers.
    pub(super) fn batch(self) -> BatchBuilder {
        if self == Origin::NONE {
            return BatchBuilder::new();
        }
        BatchBuilder::new().producer(self.producer_id, self.producer_epoch, -1).transactional()
    }
}

/// A record for the machine's partition. Without a value, it is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

/// The result of a step of the machine.
pub struct Outcome<M: Machine> {
    /// Written as one batch, or as several in this order if one would be too large.
    pub records: Vec<Record>,
    /// The producer to whose transaction the records belong, if any. They must fit into one batch then.
    pub origin: Origin,
    /// A transaction marker, which is written instead of records.
    pub marker: Option<EndMarker>,
    /// What the records or the marker change.
    pub changed: Vec<Subject>,
    pub answers: Vec<(u64, M::Answer)>,
    /// Carried out when the records of this and all earlier steps are durable.
    pub effects: Vec<M::Effect>,
    /// What has expired in this step, for the broker's log.
    pub expired: Vec<Expired>,
    /// Why requests were refused, for the broker's log.
    pub refusals: Vec<String>,
}

impl<M: Machine> Default for Outcome<M> {
    fn default() -> Self {
        Outcome {
            records: Vec::new(),
            origin: Origin::NONE,
            marker: None,
            changed: Vec::new(),
            answers: Vec::new(),
            effects: Vec::new(),
            expired: Vec::new(),
            refusals: Vec::new(),
        }
    }
}
