//! The context of one call or tick: time, settings, metadata and timers, and the resulting [`Step`].

use std::fmt::Display;

use bytes::Bytes;
use chronik_logic_data::clock::Now;
use chronik_logic_data::expired::Expired;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::events::{Cause, Event};
use super::timers::{Timer, Timers};
use super::{Answer, GroupConfig, GroupRecord, Step, Ticket};
use crate::coordinator::for_log;
/// A rejected request: the error code and the message for the client.
#[derive(Debug)]
pub(super) struct Refusal {
    pub error: ResponseError,
    pub message: String,
}

impl Refusal {
    pub fn new(error: ResponseError, message: impl Into<String>) -> Refusal {
        Refusal { error, message: message.into() }
    }
}

pub(super) use crate::coordinator::own;

pub(super) struct Context<'a> {
    /// The system clock: for times to store.
    pub now_ms: i64,
    /// For the age of stored times, and for deadlines.
    pub now: Now,
    pub config: &'a GroupConfig,
    pub image: &'a MetadataImage,
    pub timers: &'a mut Timers,
    pub step: Step,
}

impl<'a> Context<'a> {
    pub fn new(
        now: Now,
        config: &'a GroupConfig,
        image: &'a MetadataImage,
        timers: &'a mut Timers,
    ) -> Context<'a> {
        Context { now_ms: now.clock_ms, now, config, image, timers, step: Step::default() }
    }

    pub fn answer(&mut self, ticket: Ticket, answer: Answer) {
        self.step.answers.push((ticket, answer));
    }

    pub fn record(&mut self, key: Bytes, value: Option<Bytes>) {
        self.step.records.push(GroupRecord { key, value });
    }

    /// Notes that something was removed because its time was over.
    pub fn expired(&mut self, what: &'static str, name: impl Display) {
        Expired::add_to(&mut self.step.expired, what, name);
    }

    /// Notes why a group rebalances. For `next_epoch`, see [`Event`].
    pub fn rebalance(&mut self, group: &StrBytes, next_epoch: Option<i32>, cause: Cause) {
        self.step.events.push(Event { group: own(group), next_epoch, cause });
    }

    /// Checks that there is memory for a group that does not exist yet.
    pub fn admit_new(&mut self, group: &str) -> Result<(), Refusal> {
        if self.config.has_room {
            return Ok(());
        }
        let why = "the groups of this broker have used up chronik.group.memory.bytes; raise it, or delete unused groups";
        self.step
            .refusals
            .push(format!("the new group {} is refused with POLICY_VIOLATION: {why}", for_log(group)));
        Err(Refusal::new(ResponseError::PolicyViolation, format!("The group cannot be created: {why}.")))
    }

    /// Kafka's error for requests for which the protocol has no better one. The cause is logged, since the client may not get it.
    pub fn unknown_error(&mut self, group: &str, why: &str) -> ResponseError {
        let line =
            format!("a request of group {} is refused with UNKNOWN_SERVER_ERROR: {why}", for_log(group));
        self.step.refusals.push(line);
        ResponseError::UnknownServerError
    }

    /// The refusal of records that do not [fit](Context::fits).
    pub fn too_large(&mut self, group: &str) -> Refusal {
        let why = format!(
            "the group's records exceed {} bytes; raise max.message.bytes of __consumer_offsets",
            self.config.max_batch_bytes
        );
        Refusal::new(self.unknown_error(group, &why), why)
    }

    /// The delay is at least one millisecond: clients choose some of these times, and a tick must terminate.
    pub fn schedule(&mut self, timer: Timer, delay_ms: i32) {
        let at_ms = self.now.steady_ms.saturating_add(i64::from(delay_ms.max(1)));
        self.timers.schedule(timer, at_ms);
    }

    /// Like [`Context::schedule`], but keeps an existing timer.
    pub fn schedule_if_absent(&mut self, timer: Timer, delay_ms: i32) {
        let at_ms = self.now.steady_ms.saturating_add(i64::from(delay_ms.max(1)));
        self.timers.schedule_if_absent(timer, at_ms);
    }

    /// Whether these records fit into one batch.
    pub fn fits<'r>(&self, records: impl IntoIterator<Item = &'r GroupRecord>) -> bool {
        records.into_iter().map(GroupRecord::size).sum::<usize>() <= self.config.max_batch_bytes
    }
}

/// Like [`own`], for bytes.
pub(super) fn own_bytes(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
