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
pub mod tier;
pub mod topics;
pub mod transactions;
pub mod users;
pub mod wal;

use std::time::Duration;

use anyhow::{Context, Result};
use chronik_client::{Client, ClientError, Position, Topic};
use chronik_logic_controller::check_topic_name;
pub use chronik_node_config::ClientConfig;
use chronik_node_config::time;
use clap::Args;

pub use self::output::{DeferredErrorWriter, Table, count, is_closed_pipe, note, table};

/// The servers to connect to.
#[derive(Debug, Clone, Args)]
pub struct Server {
    /// Kafka server to connect to first; separate several with commas
    #[arg(long, short, value_name = "HOST:PORT", default_value = "127.0.0.1:9092", value_parser = with_ports)]
    #[arg(env = "CHRONIK_BOOTSTRAP", aliases = ["bootstrap-server", "bootstrap-servers", "broker-list", "brokers"])]
    pub bootstrap: String,
    /// Client properties file with security.protocol, ssl.* and sasl.* keys, as for Kafka's tools
    #[arg(long = "command-config", value_name = "FILE", global = true, value_parser = ClientConfig::read)]
    #[arg(env = "CHRONIK_COMMAND_CONFIG", aliases = ["config", "producer.config", "consumer.config"])]
    pub client_config: Option<ClientConfig>,
}

/// How long a tool waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

impl Server {
    /// Connects a client that waits while brokers restart.
    ///
    /// # Errors
    /// At once when no server responds.
    pub async fn connect_with_retries(&self) -> Result<Client, ClientError> {
        let mut client = self.connect().await?;
        retry::enable(&mut client).await?;
        Ok(client)
    }

    /// Connects a client that reports each failure, as a benchmark needs.
    ///
    /// # Errors
    /// When no server responds.
    pub async fn connect(&self) -> Result<Client, ClientError> {
        let config = self.config();
        let unusable = |why: String| ClientError::Connect {
            address: self.bootstrap.clone(),
            source: std::io::Error::other(why),
        };
        Client::connect_with(
            &self.bootstrap,
            RESPONSE_TIMEOUT,
            config.transport(config.uses_tls).map_err(unusable)?,
        )
        .await
    }

    pub fn config(&self) -> ClientConfig {
        self.client_config.clone().unwrap_or_default()
    }
}

/// Completes servers as Kafka's tools accept them: without a port, without a host, or after the name of a listener.
fn with_ports(servers: &str) -> Result<String, std::convert::Infallible> {
    let with_port =
        |server: &str| match server.split_once("://").map_or(server, |(_, address)| address).trim() {
            port if port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()) => {
                format!("localhost{port}")
            }
            host if host.is_empty() || host.contains(':') && !host.ends_with(']') => host.to_owned(),
            host => format!("{host}:9092"),
        };
    Ok(servers.split(',').map(with_port).collect::<Vec<_>>().join(","))
}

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

/// Whether the server returned this error code.
fn is_refused(error: &ClientError, code: i16) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.code == code)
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

    #[test]
    fn servers_without_a_port_get_kafkas() {
        for (given, used) in [
            ("localhost", "localhost:9092"),
            ("a:1, b", "a:1,b:9092"),
            ("[::1]", "[::1]:9092"),
            ("[::1]:7", "[::1]:7"),
            (":7", "localhost:7"),
            ("PLAINTEXT://a:1,PLAINTEXT://:2", "a:1,localhost:2"),
        ] {
            assert_eq!(with_ports(given).unwrap(), used);
        }
    }
}
