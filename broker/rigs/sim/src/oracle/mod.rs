//! The checks. They know what clients have sent and received, and nothing of the brokers' state.

mod groups;
mod queue;
mod records;

pub use groups::{Groups, Ownership};
pub use queue::Queue;
pub use records::{Outcome, Partition, Read, RecordId, Records, Topic, TransactionId};
