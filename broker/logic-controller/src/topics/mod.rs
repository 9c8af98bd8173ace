//! Topics: their creation and deletion, new partitions, the reassignment of replicas, and the limit on replicas in a
//! cluster. Also the changes of dynamic settings (`configs`), for brokers and groups as well as topics.

pub(crate) mod capacity;
pub(crate) mod configs;
mod creation;
pub mod dead_letter_topic;
mod deletion;
pub(crate) mod growth;
pub(crate) mod internal;
mod names;
mod new_partitions;
pub(crate) mod reassignments;

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;

pub(crate) use self::creation::NewPartition;
pub use self::creation::{
    CreatedTopic, NewTopic, auto_create_topics, create_streams_topics, create_topics, create_topics_within,
};
pub use self::deletion::{DeletedTopic, TopicRef, delete_topics, delete_topics_within};
pub(crate) use self::names::check_new_name;
pub use self::names::check_topic_name;
pub(crate) use self::new_partitions::added_partitions;
pub use self::new_partitions::{NewPartitions, create_partitions, create_partitions_within};
use super::ControllerError;

/// Checks a valid change of one topic against the client's quota (KIP-599). The argument is the number of partitions.
pub type Admit<'a> = &'a dyn Fn(usize) -> Result<(), ControllerError>;

/// One result per topic, in the order of the request.
pub type TopicResults<T> = Vec<(String, Result<T, ControllerError>)>;

fn reject<T>(code: ResponseError, message: impl Into<String>) -> Result<T, ControllerError> {
    Err(ControllerError::new(code, message))
}

/// The elements that occur more than once; all of their occurrences are rejected.
fn repeated<T: Ord + Copy>(all: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    all.filter(|one| !seen.insert(*one)).collect()
}

fn duplicate<T>() -> Result<T, ControllerError> {
    reject(ResponseError::InvalidRequest, "Duplicate topic name.")
}
