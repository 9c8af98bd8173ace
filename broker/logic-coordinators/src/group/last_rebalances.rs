//! The cause of each group's last rebalance, for `chronik groups describe`. It is not stored in the log.

use chronik_logic_data::last_rebalance::LastRebalance;
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::{Groups, Step};
use crate::coordinator::ById;

/// The usual length of a cause. Its parts are limited.
const CAUSE_BYTES: usize = 256;

/// By group, the cause and its time by the steady clock.
#[derive(Debug, Default)]
pub(super) struct LastRebalances(ById<(String, i64)>);

impl LastRebalances {
    /// Keeps the causes of a finished step, and returns the step.
    pub fn keep(&mut self, ctx: Context<'_>) -> Step {
        for event in &ctx.step.events {
            self.0.insert(event.group.clone(), (event.cause.text.clone(), ctx.now.steady_ms));
        }
        ctx.step
    }

    pub fn of(&self, ctx: &Context<'_>, group: &StrBytes) -> Option<LastRebalance> {
        let (cause, at_ms) = self.0.get(group)?;
        Some(LastRebalance { age_ms: ctx.now.steady_ms - at_ms, cause: cause.clone() })
    }

    pub fn remove(&mut self, group: &StrBytes) {
        self.0.remove(group);
    }

    /// Forgets the groups that no longer exist.
    pub fn remove_others(&mut self, groups: &Groups) {
        let gone: Vec<StrBytes> = self.0.keys().filter(|id| !groups.contains_key(*id)).cloned().collect();
        for id in &gone {
            self.remove(id);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes() + self.0.len() * CAUSE_BYTES
    }
}
