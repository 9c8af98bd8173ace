//! The state of one transactional id: its producer, and its current or last transaction.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::{Producer, TransactionVersion};
use crate::coordinator::own;

/// Kafka's states. Kafka has two more that only exist during a transition, which is atomic here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Empty,
    Ongoing,
    /// The outcome is decided, and markers are being written.
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

impl State {
    pub const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::PrepareCommit => "PrepareCommit",
            State::PrepareAbort => "PrepareAbort",
            State::CompleteCommit => "CompleteCommit",
            State::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether Kafka has a state of this name.
    pub fn is_name(name: &str) -> bool {
        State::ALL.iter().any(|state| state.name() == name) || ["Dead", "PrepareEpochFence"].contains(&name)
    }

    /// Those that a filter names, or all if it is empty.
    pub fn matching(filter: &[StrBytes]) -> Vec<State> {
        let is_named =
            |state: &State| filter.is_empty() || filter.iter().any(|name| name.as_str() == state.name());
        State::ALL.into_iter().filter(is_named).collect()
    }

    /// The number of the state in the log.
    pub(super) fn number(self) -> i8 {
        match self {
            State::Empty => 0,
            State::Ongoing => 1,
            State::PrepareCommit => 2,
            State::PrepareAbort => 3,
            State::CompleteCommit => 4,
            State::CompleteAbort => 5,
        }
    }

    pub(super) fn prepared(commit: bool) -> State {
        if commit { State::PrepareCommit } else { State::PrepareAbort }
    }

    pub(super) fn completed(commit: bool) -> State {
        if commit { State::CompleteCommit } else { State::CompleteAbort }
    }

    /// The outcome that is being carried out: true for a commit, false for an abort.
    pub(super) fn pending_outcome(self) -> Option<bool> {
        match self {
            State::PrepareCommit => Some(true),
            State::PrepareAbort => Some(false),
            _ => None,
        }
    }
}

/// The partitions of a transaction by topic. No set is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Partitions(pub BTreeMap<StrBytes, BTreeSet<i32>>);

impl Partitions {
    pub fn contains(&self, topic: &StrBytes, partition: i32) -> bool {
        self.0.get(topic).is_some_and(|partitions| partitions.contains(&partition))
    }

    pub fn insert(&mut self, topic: &StrBytes, partition: i32) {
        match self.0.get_mut(topic) {
            Some(partitions) => {
                partitions.insert(partition);
            }
            None => {
                self.0.insert(own(topic), BTreeSet::from([partition]));
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn to_vec(&self) -> Vec<(TopicName, i32)> {
        let topics = self.0.iter();
        topics
            .flat_map(|(topic, partitions)| partitions.iter().map(|index| (TopicName(topic.clone()), *index)))
            .collect()
    }
}

/// The last epoch that is assigned to a client. The one after it is reserved for fencing that client's transaction.
pub(super) const LAST_EPOCH: i16 = i16::MAX - 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transaction {
    pub producer: Producer,
    /// The producer id before the last change. A producer whose epochs were exhausted still uses it in retries.
    pub previous_id: ProducerId,
    /// The producer's next id. Set while its epochs are exhausted and markers with the old id are still being
    /// written.
    pub next_id: Option<ProducerId>,
    /// The epoch that the producer may still have: the one before the last change, unless a successor has made that change.
    pub last_epoch: Option<ProducerEpoch>,
    pub timeout_ms: i32,
    pub state: State,
    pub partitions: Partitions,
    /// ms since 1970; `None` before the first transaction.
    pub started_ms: Option<i64>,
    pub updated_ms: i64,
    pub version: TransactionVersion,
    /// No transaction of this producer id was aborted from this epoch on; `None` if that is not known of any. It decides
    /// transactions whose markers a partition has lost.
    pub not_aborted_since: Option<ProducerEpoch>,
}

impl Transaction {
    /// A new transactional id. Its first change raises the epoch to 0.
    pub fn new(id: ProducerId, timeout_ms: i32, now_ms: i64) -> Transaction {
        Transaction {
            producer: Producer { id, epoch: ProducerEpoch(-1) },
            previous_id: id,
            next_id: None,
            last_epoch: None,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::default(),
            started_ms: None,
            updated_ms: now_ms,
            version: TransactionVersion::V0,
            not_aborted_since: None,
        }
    }

    pub fn epochs_exhausted(&self) -> bool {
        self.producer.epoch.0 >= LAST_EPOCH
    }

    /// Decides the outcome. A transaction without partitions is complete at once; otherwise markers must be written.
    pub fn prepare(
        &mut self,
        commit: bool,
        version: TransactionVersion,
        next_id: Option<ProducerId>,
        now_ms: i64,
    ) {
        if !commit {
            self.not_aborted_since = None;
        }
        if version.bumps_epoch() {
            self.last_epoch = Some(self.producer.epoch.min(ProducerEpoch(LAST_EPOCH)));
            self.producer.epoch = next_epoch(self.producer.epoch);
            self.not_aborted_since.get_or_insert(self.producer.epoch);
        }
        if self.state != State::Ongoing {
            // An empty transaction: it starts and ends now.
            self.started_ms = Some(now_ms);
        }
        self.previous_id = self.producer.id;
        self.next_id = next_id;
        self.state = State::prepared(commit);
        self.updated_ms = now_ms;
        self.version = version;
        if self.partitions.is_empty() {
            self.complete(commit, now_ms);
        }
    }

    /// Aborts the transaction for its producer, which may continue. It learns the next epoch by aborting, too, or by InitProducerId.
    pub fn abort_for_producer(&mut self, now_ms: i64) {
        self.prepare(false, TransactionVersion::V2, None, now_ms);
    }

    /// Aborts the transaction for a successor. An epoch is skipped, so that no request of the old producer looks like a retry.
    pub fn fence(&mut self, now_ms: i64) {
        self.producer.epoch = next_epoch(self.producer.epoch);
        self.abort_for_producer(now_ms);
        self.last_epoch = None;
    }

    /// Whether the transaction of the producer's last epoch was aborted for it, so that it needs a new id to continue.
    pub fn owes_new_id_to(&self, producer: Producer) -> bool {
        self.producer.epoch.0 > LAST_EPOCH
            && self.producer.id == producer.id
            && self.last_epoch == Some(producer.epoch)
    }

    /// All markers have been written.
    pub fn complete(&mut self, commit: bool, now_ms: i64) {
        self.previous_id = self.producer.id;
        self.producer = self.producer_after_completion();
        if self.next_id.take().is_some() {
            self.not_aborted_since = Some(self.producer.epoch);
        }
        self.state = State::completed(commit);
        self.partitions = Partitions::default();
        self.updated_ms = now_ms;
    }

    /// The producer's id and epoch after the current transaction.
    pub fn producer_after_completion(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer { id, epoch: ProducerEpoch(0) })
    }
}

/// The next epoch. Nothing follows the highest one, which is never assigned to a client.
fn next_epoch(epoch: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch(epoch.0.saturating_add(1))
}
