//! The command line tools, with one module for each command. `install` has the commands for completions and manual pages,
//! `kafka_flags` the flags of Kafka's tools and kcat, and `kafka_tools` stands in for those tools themselves.
//!
//! Each command consists of its options as a clap `Args`, and a function `run`, which creates its own small runtime if
//! it needs one. `run` returns the error of a closed pipe like any other, and `main` then ends the program quietly.

mod aborted;
pub mod acls;
pub mod cluster;
pub mod configs;
pub mod consume;
pub mod dev_cluster;
mod escape;
pub mod examples;
pub mod groups;
pub mod install;
pub mod kafka_flags;
pub mod kafka_tools;
pub mod link;
pub mod log_dirs;
mod lossless;
mod output;
pub mod produce;
pub mod quorum;
pub mod quotas;
mod retry;
pub mod segment;
mod server;
pub mod tier;
pub mod topics;
pub mod transactions;
pub mod users;
pub mod wal;

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use chronik_client::{Client, ClientError, Position, Topic};
use chronik_logic_controller::check_topic_name;
use chronik_logic_data::link::status::some_of;
pub use chronik_node_config::ClientConfig;
use chronik_node_config::time;

use self::output::note_without_blocking;
pub use self::output::{DeferredErrorWriter, Table, count, is_closed_pipe, note, table};
pub use self::server::Server;
use self::server::name_target;

/// A single-threaded runtime, which is sufficient for these tools.
///
/// # Errors
/// When the operating system does not provide the necessary resources.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime")
}

/// The metadata of a topic.
///
/// # Errors
/// When the name is invalid, the topic does not exist, or the server cannot be reached.
pub async fn find_topic(client: &mut Client, name: &str) -> Result<Topic> {
    check_topic_name(name).map_err(|error| anyhow::anyhow!(error.message))?;
    Ok(client.topic(name).await?)
}

/// The offset of the first record at or after a time. `None` if all records are older.
async fn offset_at_time(
    client: &mut Client,
    topic: &str,
    partition: i32,
    time_ms: i64,
) -> Result<Option<i64>, ClientError> {
    let offset = client.list_offset(topic, partition, Position::Time(time_ms)).await?;
    Ok((offset >= 0).then_some(offset))
}

/// A position in many partitions, without those whose leaders do not tell it within a few seconds.
async fn offsets_of(
    client: &mut Client,
    partitions: impl IntoIterator<Item = (String, i32)>,
    position: Position,
) -> BTreeMap<(String, i32), i64> {
    let listing = client.list_offsets(partitions, position, retry::SHORT_RETRY_LIMIT);
    retry::explained("not all partitions have a leader that answers", listing).await
}

/// Whether the server returned this error code.
fn is_refused(error: &ClientError, code: i16) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.code == code)
}

/// `None` if the topic has been deleted since it was listed.
fn unless_deleted<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if is_refused(&error, topics::NO_SUCH_TOPIC) => Ok(None),
        result => result.map(Some),
    }
}

/// Parses `NAME=VALUE`.
///
/// # Errors
/// When the name or the equals sign is missing.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not NAME=VALUE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_split_at_the_first_equals_sign() {
        let pair = |name: &str, value: &str| Ok((name.to_owned(), value.to_owned()));
        assert_eq!(key_value("a=b=c"), pair("a", "b=c"));
        assert_eq!(key_value("a="), pair("a", ""));
        assert!(key_value("a").is_err() && key_value("=b").is_err());
    }
}
