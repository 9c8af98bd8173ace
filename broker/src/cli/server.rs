//! Chooses the cluster that a command acts on, and connects to it.

use std::time::Duration;

use chronik_client::{Client, ClientError};
use clap::Args;

use super::{ClientConfig, note, retry};

const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";
/// How long a tool waits for a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The servers to connect to.
#[derive(Debug, Clone, Args)]
pub struct Server {
    /// Kafka server to connect to first; separate several with commas [default: bootstrap.servers of --command-config, or
    /// 127.0.0.1:9092]
    #[arg(long, short, value_name = "HOST:PORT")]
    #[arg(env = "CHRONIK_BOOTSTRAP", aliases = ["bootstrap-server", "bootstrap-servers", "broker-list", "brokers"])]
    pub bootstrap: Option<String>,
    /// Client properties file with bootstrap.servers, security.protocol, ssl.* and sasl.* keys, as for Kafka's tools
    #[arg(long = "command-config", value_name = "FILE", global = true, value_parser = ClientConfig::read)]
    #[arg(env = "CHRONIK_COMMAND_CONFIG", aliases = ["config", "producer.config", "consumer.config"])]
    pub client_config: Option<ClientConfig>,
}

impl Server {
    /// The servers of the flag or the environment, else those of the file, else the default. Servers that are named but empty,
    /// as by an unset variable of a script, fail instead of meaning the default.
    pub fn addresses(&self) -> String {
        let in_file = self.client_config.as_ref().and_then(|config| config.bootstrap.as_deref());
        with_ports(self.bootstrap.as_deref().or(in_file).unwrap_or(DEFAULT_BOOTSTRAP))
    }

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
        let addresses = self.addresses();
        let unusable = |why: String| ClientError::Connect {
            address: addresses.clone(),
            source: std::io::Error::other(why),
        };
        let transport = config.transport(config.uses_tls).map_err(unusable)?;

        let connecting = Client::connect_with(&addresses, RESPONSE_TIMEOUT, transport);
        retry::explained(format!("no answer from {addresses}"), connecting).await
    }

    pub fn config(&self) -> ClientConfig {
        self.client_config.clone().unwrap_or_default()
    }
}

/// Tells the user which cluster a command is about to delete something in.
pub(super) async fn name_target(client: &mut Client) -> Result<(), ClientError> {
    let cluster = client.cluster(Some(&[])).await?;
    let id = cluster.id.as_deref().unwrap_or("without an id");
    let addresses = cluster.brokers.values().map(|broker| broker.address.as_str());
    note(format_args!("Using cluster {id} ({}).", super::some_of(addresses)));
    Ok(())
}

/// Completes servers as Kafka's tools accept them: without a port, without a host, or after the name of a listener.
pub(super) fn with_ports(servers: &str) -> String {
    let with_port =
        |server: &str| match server.split_once("://").map_or(server, |(_, address)| address).trim() {
            port if port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()) => {
                format!("localhost{port}")
            }
            host if host.is_empty() || host.contains(':') && !host.ends_with(']') => host.to_owned(),
            host => format!("{host}:9092"),
        };
    servers.split(',').map(with_port).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(with_ports(given), used);
        }
    }

    #[test]
    fn the_default_never_overrides_a_named_server() {
        let chosen = |flag: Option<&str>, key: &str| {
            let config = ClientConfig::new(&[(key.to_owned(), "file".to_owned())].into()).unwrap();
            Server { bootstrap: flag.map(str::to_owned), client_config: Some(config) }.addresses()
        };
        assert_eq!(chosen(Some("flag"), "bootstrap.servers"), "flag:9092");
        assert_eq!(chosen(Some(""), "client.id"), "");
        assert_eq!(chosen(None, "bootstrap.servers"), "file:9092");
        assert_eq!(chosen(None, "metadata.broker.list"), "file:9092");
        assert_eq!(chosen(None, "client.id"), DEFAULT_BOOTSTRAP);
    }
}
