//! The flags of `chronik broker`, and how each becomes a configuration key.

use std::path::PathBuf;

/// Flags for the most common keys; `--set` sets any key.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct BrokerArgs {
    /// Address on which to accept Kafka clients (the listener PLAINTEXT)
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Address of the HTTP server for health checks, metrics and the admin API, or `none`
    #[arg(long, value_name = "HOST:PORT")]
    pub admin_listen: Option<String>,
    /// File with the bearer token that the admin API requires
    #[arg(long, value_name = "FILE")]
    pub admin_token_file: Option<String>,
    /// Directory for segments and metadata
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Directory for the write-ahead log, if not inside the data directory
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<String>,
    /// WAL profile of topics that do not set one: low, medium, high, ultra, or a custom one
    #[arg(long, value_name = "NAME")]
    pub wal_profile: Option<String>,
    /// Whether the WAL uses io_uring: auto, required or disabled
    #[arg(long, value_name = "CHOICE")]
    pub wal_engine: Option<String>,
    /// Configuration file, Chronik's or Kafka's: Java properties or YAML
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Apply the KAFKA_* and KAFKA_CFG_* environment variables, as the images of Apache, Confluent and Bitnami do
    #[arg(long)]
    pub kafka_environment: bool,
    /// Set any configuration key; can be repeated, and takes precedence over every other source
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

impl BrokerArgs {
    /// The flags that were given, each with the key it sets and the value.
    pub(super) fn keys(&self) -> Vec<(&'static str, &'static str, String)> {
        let listeners = self.listen.as_ref().map(|address| format!("PLAINTEXT://{address}"));
        let flags = [
            ("--listen", "listeners", &listeners),
            ("--admin-listen", "chronik.admin.listen", &self.admin_listen),
            ("--admin-token-file", "chronik.admin.token.file", &self.admin_token_file),
            ("--data-dir", "chronik.data.dir", &self.data_dir),
            ("--wal-dir", "chronik.wal.dir", &self.wal_dir),
            ("--wal-profile", "chronik.wal.profile", &self.wal_profile),
            ("--wal-engine", "chronik.wal.engine", &self.wal_engine),
        ];
        flags.into_iter().filter_map(|(flag, key, value)| Some((flag, key, value.clone()?))).collect()
    }
}
