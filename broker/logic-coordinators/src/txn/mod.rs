//! The transaction coordinator's state for one partition of `__transaction_state`. It behaves like Apache Kafka's,
//! for both protocols: the one whose clients add their partitions (KIP-98), and the one that raises the epoch with
//! each transaction (KIP-890).
//!
//! As with groups, requests and time go in; records, answers and transaction markers come out ([`Step`]). State
//! changes immediately and is never rolled back: answers and markers are sent once the step's records, and those of
//! all previous steps, are durable. If they cannot be written, the whole [`Shard`] is dropped and loaded again.

mod context;
mod describe;
mod end;
mod expiry;
mod init;
mod inquiry;
mod partitions;
mod record;
mod subjects;
#[cfg(test)]
mod tests;
mod transaction;

use std::sync::Arc;

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_logic_data::clock::Now;
use chronik_logic_data::expired::Expired;
use chronik_logic_data::log::{NotAborted, Transactor};
use context::Context;
use expiry::Timer;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::describe_transactions_response::TransactionState as Described;
use kafka_protocol::messages::list_transactions_response::TransactionState as Listed;
use kafka_protocol::protocol::StrBytes;
use serde::{Deserialize, Serialize};
pub use transaction::State;
use transaction::Transaction;

use crate::coordinator::{ById, Limits};
pub use crate::coordinator::{Record, RecordError, Ticket};

/// The settings of the coordinator. The comments give Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnConfig {
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`
    pub abort_timed_out_interval_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub remove_expired_interval_ms: i64,
    /// `max.message.bytes` of `__transaction_state`. Requests that would lead to a larger record are rejected, so
    /// that no client can make an append fail.
    pub max_batch_bytes: usize,
    /// See [`Limits::has_room`].
    pub has_room: bool,
}

impl Default for TxnConfig {
    fn default() -> TxnConfig {
        TxnConfig {
            max_timeout_ms: 900_000,
            id_expiration_ms: 7 * 24 * 3_600_000,
            abort_timed_out_interval_ms: 10_000,
            remove_expired_interval_ms: 3_600_000,
            max_batch_bytes: 1_048_576,
            has_room: true,
        }
    }
}

/// A producer. The epoch distinguishes the instances that used the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl Producer {
    pub fn new(id: i64, epoch: i16) -> Producer {
        Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
    }
}

/// The version of Kafka's feature `transaction.version` that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionVersion(pub i16);

impl TransactionVersion {
    /// The client adds partitions itself, and keeps its epoch.
    pub const V0: TransactionVersion = TransactionVersion(0);
    /// Partitions are added by the first write to them, and each transaction has its own epoch (KIP-890).
    pub const V2: TransactionVersion = TransactionVersion(2);

    fn bumps_epoch(self) -> bool {
        self >= TransactionVersion::V2
    }
}

/// A request to a shard. `fresh` is an unused producer id. If one is needed and missing, the answer is
/// [`Answer::NeedsProducerId`].
#[derive(Clone, Debug)]
pub enum Call {
    InitProducerId {
        transactional_id: StrBytes,
        timeout_ms: i32,
        /// The producer's current id and epoch, if it has one (KIP-360).
        expected: Option<Producer>,
        /// If the stored producer id is lower than this, a new producer gets a fresh one instead.
        first_reliable_id: ProducerId,
        fresh: Option<ProducerId>,
    },
    AddPartitions {
        transactional_id: StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
        version: TransactionVersion,
    },
    /// Asks whether these partitions are in the producer's transaction.
    Verify {
        transactional_id: StrBytes,
        producer: Producer,
        partitions: Vec<(TopicName, i32)>,
    },
    EndTxn {
        transactional_id: StrBytes,
        producer: Producer,
        commit: bool,
        version: TransactionVersion,
        fresh: Option<ProducerId>,
    },
    Describe(StrBytes),
    /// Empty filters match everything.
    List {
        states: Vec<State>,
        /// Sorted, and shared by all shards. If it is empty, all match.
        producer_ids: Arc<Vec<i64>>,
        /// Only transactions that have been running for longer than this, unless negative (KIP-994).
        duration_ms: i64,
    },
    /// Asks about the transactions of these producers in a partition that may have lost their markers.
    Inquire {
        producers: Vec<Transactor>,
        partition: (TopicName, i32),
        /// False if this shard has had an unclean election.
        is_reliable: bool,
    },
    /// The markers returned by a step are durable in all of its partitions that still exist.
    MarkersWritten {
        transactional_id: StrBytes,
        producer: Producer,
    },
}

/// The answer to the [`Call`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    InitProducerId(Result<Producer, ResponseError>),
    AddPartitions(Result<(), ResponseError>),
    /// For each partition, in the order of the call, whether it is in the transaction.
    Verify(Result<Vec<bool>, ResponseError>),
    /// The producer's id and epoch from now on.
    EndTxn(Result<Producer, ResponseError>),
    /// Nothing was changed. The call must be repeated with a fresh producer id.
    NeedsProducerId,
    Describe(Described),
    List(Vec<Listed>),
    /// The producers that this shard has. With `None`, a transaction may have been aborted.
    Inquire(Vec<(Transactor, Option<NotAborted>)>),
    MarkersWritten,
}

/// Transaction markers to write to the given partitions. The caller adds the coordinator's epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    pub transactional_id: StrBytes,
    pub producer: Producer,
    pub commit: bool,
    /// Each transaction of this producer has its own epoch. A marker in the epoch of an ongoing one is late.
    pub has_own_epoch: bool,
    pub partitions: Vec<(TopicName, i32)>,
}

/// The result of a call or a tick. A tick may affect many transactions, so its records may be split into several
/// batches, in this order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    pub records: Vec<Record>,
    pub answers: Vec<(Ticket, Answer)>,
    /// To be written once this step's records are durable, and retried until they succeed. [`Call::MarkersWritten`]
    /// must follow.
    pub markers: Vec<Markers>,
    /// The transactions and transactional ids that have expired, for the caller to log.
    pub expired: Vec<Expired>,
    /// Why requests were refused whose error codes do not say it, for the caller to log.
    pub refusals: Vec<String>,
}

/// The number of transactional ids in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub empty: usize,
    pub ongoing: usize,
    pub prepare_commit: usize,
    pub prepare_abort: usize,
    pub complete_commit: usize,
    pub complete_abort: usize,
}

/// By transactional id.
type Transactions = ById<Transaction>;
type Timers = crate::coordinator::Timers<Timer>;

/// All transactional ids of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct Shard {
    config: TxnConfig,
    transactions: Transactions,
    timers: Timers,
    /// When the shard was loaded, by [`Now::steady_ms`]: the start of the first interval of periodic checks.
    loaded_ms: i64,
}

impl Shard {
    pub fn new(config: TxnConfig) -> Shard {
        Shard { config, transactions: Transactions::default(), timers: Timers::default(), loaded_ms: 0 }
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.config.max_batch_bytes = limits.batch_bytes_max;
        self.config.has_room = limits.has_room;
    }

    /// About how much memory the transactional ids take, without the partitions of open transactions.
    pub fn memory_bytes(&self) -> usize {
        self.transactions.memory_bytes()
    }

    /// Applies a record of this broker while loading. Records must come in offset order.
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        self.replay_at(None, key, value)
    }

    /// Like [`Shard::replay`], for a record of any broker. `at_ms` [replaces](chronik_logic_data::terms::Terms) its times.
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    pub fn replay_at(
        &mut self,
        at_ms: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        let id = record::decode_key(key)?;
        match value {
            Some(value) => {
                let mut transaction = Transaction::decode(value)?;
                if let Some(at_ms) = at_ms {
                    transaction.updated_ms = at_ms;
                    transaction.started_ms = transaction.started_ms.map(|_| at_ms);
                }
                self.transactions.insert(id, transaction);
            }
            None => {
                self.transactions.remove(&id);
            }
        }
        Ok(())
    }

    /// Ends loading. Returns the markers of transactions that were being ended.
    pub fn loaded(&mut self, now: impl Into<Now>) -> Step {
        let now = now.into();
        self.loaded_ms = now.steady_ms;
        let (transactions, mut ctx) = self.context(now);
        for (id, transaction) in transactions.iter() {
            ctx.schedule(id, transaction);
            ctx.add_markers(id, transaction);
        }
        ctx.step
    }

    fn context(&mut self, now: Now) -> (&mut Transactions, Context<'_>) {
        let Shard { config, transactions, timers, loaded_ms } = self;
        let now_ms = now.clock_ms;
        let loaded_ms = *loaded_ms;
        (transactions, Context { now_ms, now, config, timers, loaded_ms, step: Step::default() })
    }

    /// Handles a call. Its answer carries the `ticket`, and may be sent when the records of the step are committed.
    /// [`Answer::NeedsProducerId`] asks for the same call again, with an unused producer id in `fresh`.
    pub fn handle(&mut self, now: impl Into<Now>, ticket: Ticket, call: Call) -> Step {
        let (transactions, mut ctx) = self.context(now.into());

        let answer = match call {
            Call::InitProducerId { transactional_id, timeout_ms, expected, first_reliable_id, fresh } => {
                let request = init::Request { timeout_ms, expected, first_reliable_id, fresh };
                init::init_producer_id(&mut ctx, transactions, &transactional_id, request)
                    .map_or(Answer::NeedsProducerId, Answer::InitProducerId)
            }
            Call::AddPartitions { transactional_id, producer, partitions, version } => {
                let added = partitions::add(
                    &mut ctx,
                    transactions,
                    &transactional_id,
                    producer,
                    &partitions,
                    version,
                );
                Answer::AddPartitions(added)
            }
            Call::Verify { transactional_id, producer, partitions } => {
                Answer::Verify(partitions::verify(transactions, &transactional_id, producer, &partitions))
            }
            Call::EndTxn { transactional_id, producer, commit, version, fresh } => {
                let request = end::Request { producer, commit, version, fresh };
                end::end(&mut ctx, transactions, &transactional_id, request)
                    .map_or(Answer::NeedsProducerId, Answer::EndTxn)
            }

            Call::Describe(id) => Answer::Describe(describe::describe(transactions, id)),
            Call::List { states, producer_ids, duration_ms } => {
                Answer::List(describe::list(transactions, &states, &producer_ids, duration_ms, &ctx.now))
            }
            Call::Inquire { producers, partition, is_reliable } => {
                Answer::Inquire(inquiry::inquire(&mut ctx, transactions, &producers, &partition, is_reliable))
            }

            // This comes from the coordinator itself, when all partitions have committed their markers.
            Call::MarkersWritten { transactional_id, producer } => {
                end::markers_written(&mut ctx, transactions, &transactional_id, producer);
                Answer::MarkersWritten
            }
        };

        ctx.step.answers.push((ticket, answer));
        ctx.step
    }

    /// Aborts transactions that have timed out, and removes expired transactional ids.
    pub fn tick(&mut self, now: impl Into<Now>) -> Step {
        let (transactions, mut ctx) = self.context(now.into());
        while let Some(timer) = ctx.timers.pop(ctx.now.steady_ms) {
            match timer {
                Timer::Abort(id) => end::abort_ongoing(
                    &mut ctx,
                    transactions,
                    &id,
                    "transactions aborted that exceeded their timeout",
                ),
                Timer::Expire(id) => expiry::expire(&mut ctx, transactions, &id),
            }
        }
        ctx.step
    }

    /// When [`Shard::tick`] must be called next, if at all, by [`Now::steady_ms`].
    pub fn next_tick_ms(&self) -> Option<i64> {
        self.timers.next_ms()
    }

    /// Whether this producer's transaction has been decided, and its markers are still being written.
    pub fn has_decided(&self, transactional_id: &StrBytes, producer: Producer) -> bool {
        let known = self.transactions.get(transactional_id).filter(|known| known.producer == producer);
        known.is_some_and(|known| known.state.pending_outcome().is_some())
    }

    /// The numbers for the metrics. Takes time in proportion to the number of transactional ids.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for transaction in self.transactions.values() {
            let count = match transaction.state {
                State::Empty => &mut counts.empty,
                State::Ongoing => &mut counts.ongoing,
                State::PrepareCommit => &mut counts.prepare_commit,
                State::PrepareAbort => &mut counts.prepare_abort,
                State::CompleteCommit => &mut counts.complete_commit,
                State::CompleteAbort => &mut counts.complete_abort,
            };
            *count += 1;
        }
        counts
    }
}
