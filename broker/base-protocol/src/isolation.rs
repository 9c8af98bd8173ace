//! Which records of transactions a consumer gets.

/// Kafka's `isolation.level`, with its numbers in requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted = 0,
    /// Reading ends at the first open transaction, and the result lists the aborted ones.
    ReadCommitted = 1,
}
