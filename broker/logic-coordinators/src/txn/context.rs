//! The context of one call or tick: time, settings and timers, and the resulting [`Step`].

use std::fmt::Display;

use chronik_logic_data::clock::Now;
use chronik_logic_data::expired::Expired;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::expiry::Timer;
use super::transaction::{State, Transaction};
use super::{Markers, Record, Step, Timers, Transactions, TxnConfig, record};
use crate::coordinator::{for_log, own};

/// How much the record may still grow until the transaction is complete: by a next producer id, and two epochs.
const GROWTH_BYTES: usize = 32;

pub(super) struct Context<'a> {
    /// The system clock: for times to store.
    pub now_ms: i64,
    /// For the age of stored times, and for deadlines.
    pub now: Now,
    pub config: &'a TxnConfig,
    pub timers: &'a mut Timers,
    pub loaded_ms: i64,
    pub step: Step,
}

impl Context<'_> {
    /// Stores the new state of a transactional id in the log and in memory, and updates its timers. Markers are added
    /// if it is prepared.
    ///
    /// # Errors
    /// When the record would exceed the size limit. Nothing has changed then. The limit does not apply to changes that
    /// end a transaction.
    pub fn put(
        &mut self,
        transactions: &mut Transactions,
        id: &StrBytes,
        transaction: Transaction,
    ) -> Result<(), ResponseError> {
        let record = Record { key: record::key(id), value: Some(transaction.encode()) };
        let may_grow = matches!(transaction.state, State::Empty | State::Ongoing);
        if may_grow && record.size() + GROWTH_BYTES > self.config.max_batch_bytes {
            self.step.refusals.push(format!(
                "a transaction of {} is refused with UNKNOWN_SERVER_ERROR: the list of its partitions exceeds {} bytes; raise \
                 max.message.bytes of __transaction_state",
                for_log(id),
                self.config.max_batch_bytes
            ));
            return Err(ResponseError::UnknownServerError);
        }
        self.step.records.push(record);
        let id = transactions.get_key_value(id).map_or_else(|| own(id), |(known, _)| known.clone());
        self.schedule(&id, &transaction);
        self.add_markers(&id, &transaction);
        transactions.insert(id, transaction);
        Ok(())
    }

    /// The error for a new transactional id for which there is no memory.
    pub fn refuse_new(&mut self, id: &StrBytes) -> ResponseError {
        self.step.refusals.push(format!(
            "the new transactional id {} is refused with POLICY_VIOLATION: the ids of this broker have used up \
             chronik.transaction.memory.bytes; raise it, or lower transactional.id.expiration.ms; a sink that takes a new id for each \
             checkpoint, as Flink's does, keeps parallelism * expiration / checkpoint interval ids of about 500 bytes",
            for_log(id)
        ));
        ResponseError::PolicyViolation
    }

    pub fn add_markers(&mut self, id: &StrBytes, transaction: &Transaction) {
        if let Some(commit) = transaction.state.pending_outcome() {
            let Transaction { producer, partitions, version, .. } = transaction;
            self.step.markers.push(Markers {
                transactional_id: id.clone(),
                producer: *producer,
                commit,
                has_own_epoch: version.bumps_epoch(),
                partitions: partitions.to_vec(),
            });
        }
    }

    /// Notes that something has ended because its time was over.
    pub fn expired(&mut self, what: &'static str, name: impl Display) {
        Expired::add_to(&mut self.step.expired, what, name);
    }

    /// Sets the timers for a transaction in this state.
    pub fn schedule(&mut self, id: &StrBytes, transaction: &Transaction) {
        let config = self.config;
        let abort_ms = match transaction.state {
            State::Ongoing => {
                let started_ms = transaction.started_ms.unwrap_or(transaction.updated_ms);
                let over_ms = self.ends_ms(started_ms, i64::from(transaction.timeout_ms) + 1);
                Some(self.next_check_ms(over_ms, config.abort_timed_out_interval_ms))
            }
            _ => None,
        };
        let expire_ms = match transaction.state {
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                let over_ms = self.ends_ms(transaction.updated_ms, config.id_expiration_ms);
                Some(self.next_check_ms(over_ms, config.remove_expired_interval_ms))
            }
            _ => None,
        };

        match abort_ms {
            // The first deadline stays while the transaction continues: the clock may have shown its start again since.
            Some(at_ms) => self.timers.schedule_if_absent(Timer::Abort(id.clone()), at_ms),
            None => self.timers.cancel(Timer::Abort(id.clone())),
        }
        match expire_ms {
            Some(at_ms) => self.timers.schedule(Timer::Expire(id.clone()), at_ms),
            None => self.timers.cancel(Timer::Expire(id.clone())),
        }
    }

    /// When a period ends that began at a stored time.
    fn ends_ms(&self, stored_ms: i64, period_ms: i64) -> i64 {
        self.now.steady_ms.saturating_add(period_ms.saturating_sub(self.now.age_ms(stored_ms)))
    }

    /// The time of the first periodic check that sees a deadline at `over_ms`. Checks run once per interval since
    /// loading. The result is always in the future, so that a tick terminates.
    fn next_check_ms(&self, over_ms: i64, interval_ms: i64) -> i64 {
        let interval_ms = interval_ms.max(1);
        let over_ms = over_ms.max(self.now.steady_ms.saturating_add(1));
        let since_ms = over_ms.saturating_sub(self.loaded_ms);
        let elapsed_ms = since_ms.rem_euclid(interval_ms);
        if elapsed_ms == 0 { over_ms } else { over_ms.saturating_add(interval_ms - elapsed_ms) }
    }
}
