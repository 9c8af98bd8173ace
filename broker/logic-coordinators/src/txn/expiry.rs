//! Timers of transactional ids.

use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::{Record, Transactions, record};

/// There is at most one timer of each kind per transactional id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Timer {
    /// Abort a transaction that its producer has not ended in time.
    Abort(StrBytes),
    /// Remove a transactional id that has not been used for a long time.
    Expire(StrBytes),
}

/// Removes a transactional id. Its timer would have been moved or cancelled if it had been used.
pub(super) fn expire(ctx: &mut Context<'_>, transactions: &mut Transactions, id: &StrBytes) {
    if transactions.remove(id).is_some() {
        ctx.expired("transactional ids expired", id);
        ctx.step.records.push(Record { key: record::key(id), value: None });
    }
}
