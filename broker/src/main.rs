//! `chronik`: the broker and the tools around it.

#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod allocated;
mod allocator;

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use chronik_broker::bench::{self, BenchArgs};
use chronik_broker::cli::acls::{self, AclsArgs};
use chronik_broker::cli::cluster::{self, ClusterArgs};
use chronik_broker::cli::configs::{self, ConfigsArgs};
use chronik_broker::cli::consume::{self, ConsumeArgs};
use chronik_broker::cli::dev_cluster::{self, DevClusterArgs};
use chronik_broker::cli::examples::with_examples;
use chronik_broker::cli::groups::{self, GroupsArgs};
use chronik_broker::cli::kafka_flags::{with_command_config, with_kafka_flags};
use chronik_broker::cli::link::{self, LinkArgs};
use chronik_broker::cli::log_dirs::{self, LogDirsArgs};
use chronik_broker::cli::produce::{self, ProduceArgs};
use chronik_broker::cli::quorum::{self, QuorumArgs};
use chronik_broker::cli::quotas::{self, QuotasArgs};
use chronik_broker::cli::segment::{self, SegmentArgs};
use chronik_broker::cli::tier::{self, TierArgs};
use chronik_broker::cli::topics::{self, TopicsArgs};
use chronik_broker::cli::transactions::{self, TransactionsArgs};
use chronik_broker::cli::users::{self, UsersArgs};
use chronik_broker::cli::wal::{self, WalArgs};
use chronik_broker::cli::{install, is_closed_pipe, kafka_tools, note};
use chronik_cluster_monitoring::version;
use chronik_node_config::{BrokerArgs, Config, ProcessContext};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

/// A Kafka-protocol broker that flushes records to disk before it acknowledges them.
#[derive(Parser)]
#[command(name = "chronik", version = &*version::with_commit().leak(), about, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    broker: BrokerArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Run a broker (the default without a command)
    Broker(BrokerArgs),
    /// List every configuration key with its meaning, accepted values and default
    Config {
        #[command(subcommand)]
        command: Option<ConfigCommand>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run several brokers on this machine, for development and tests
    DevCluster(DevClusterArgs),
    /// Measure a broker: write records, optionally read them back, and print the results
    ///
    /// Each producer has its own connection, and sends its next request when it gets a response. With --verify,
    /// all records are read back and compared with the acknowledgements, by offset and contents.
    Bench(Box<BenchArgs>),
    /// Measure a storage device, or inspect and verify a write-ahead log
    Wal(WalArgs),
    /// Inspect and verify segment files, or print their records
    Segment(SegmentArgs),
    /// List, create, describe, alter and delete topics
    Topics(TopicsArgs),
    /// List, describe and delete consumer, share and streams groups, and manage their offsets
    Groups(GroupsArgs),
    /// List, add and remove access rules (ACLs)
    Acls(AclsArgs),
    /// List and describe transactional ids
    Transactions(TransactionsArgs),
    /// Show the state of a cluster, reassign replicas, and take brokers out of service
    Cluster(ClusterArgs),
    /// Inspect the disks of stopped brokers, and recover a cluster that has lost most of its voters
    Quorum(QuorumArgs),
    /// Show the state of the tier (object storage), undelete topics, and list and verify backups
    Tier(TierArgs),
    /// Manage cluster links, which copy topics from another cluster with the same offsets, to migrate or to keep a standby
    Link(Box<LinkArgs>),
    /// Show and alter settings of brokers, topics and groups, and log levels
    Configs(ConfigsArgs),
    /// Show the disk space used by each partition
    LogDirs(LogDirsArgs),
    /// List, create and delete users, and change their passwords
    Users(UsersArgs),
    /// List, set and remove quotas of users, client ids and addresses
    Quotas(QuotasArgs),
    /// Write lines from standard input to a topic
    ///
    /// Each line becomes the value of a record. With --key-separator, the text before the first separator is the key, and
    /// empty lines are skipped. Records with the same key go to the same partition, which Kafka's Java client would also
    /// choose. Line endings and a byte-order mark are not part of a record, and UTF-16 is converted to UTF-8.
    ///
    /// A line that cannot be sent is reported with its number. The other lines are sent, and the exit status is 1.
    Produce(ProduceArgs),
    /// Print the records of a topic
    ///
    /// By default, reads from the beginning and stops at the end. On a terminal, each record is printed as
    /// one line with partition, offset, time, key, value and headers; otherwise, only values are printed.
    Consume(ConsumeArgs),
    /// Print completions for a shell
    Completions {
        /// Shell to complete commands in
        shell: Shell,
    },
    /// Install the manual pages for `man`
    Man {
        /// Directory for the pages [default: share/man/man1 beside the program's bin directory]
        dir: Option<PathBuf>,
    },
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Check a configuration file and a broker's flags, and show how a broker would use it, without starting one
    Check {
        /// Configuration file of Chronik or Kafka, as Java properties or YAML
        #[arg(conflicts_with = "config")]
        file: Option<PathBuf>,
        #[command(flatten)]
        broker: BrokerArgs,
    },
}

fn main() {
    chronik_base_threads::panic::exit_on_panic("chronik");
    version::set_commit(env!("BUILT_FROM_COMMIT"));
    chronik_server_startup::permissions::restrict_new_files();

    // If the program was started under the name of one of Kafka's tools, it acts as that tool, and exits.
    if let Some(tool) = kafka_tools::Tool::called() {
        exit(tool.name, tool.run());
    }

    let mut program = with_kafka_flags(with_examples(Cli::command()));
    let parsed = program.try_get_matches_from_mut(with_command_config(std::env::args_os()));
    let cli = parsed.and_then(|found| Cli::from_arg_matches(&found)).unwrap_or_else(|error| error.exit());

    let result = match cli.command {
        None => run_broker(&cli.broker),
        Some(Command::Broker(args)) => run_broker(&args),
        Some(Command::Config { command: None, json }) => {
            let keys = if json { configs::keys_as_json() } else { chronik_node_config::listing() };
            std::io::stdout().write_all(keys.as_bytes()).map_err(Into::into)
        }
        Some(Command::Config { command: Some(ConfigCommand::Check { file, broker }), .. }) => {
            check_config(&BrokerArgs { config: file.or(broker.config), ..broker })
        }
        Some(Command::DevCluster(args)) => dev_cluster::run(args),
        Some(Command::Bench(args)) => bench::run(*args),
        Some(Command::Wal(args)) => wal::run(args),
        Some(Command::Segment(args)) => segment::run(args),
        Some(Command::Topics(args)) => topics::run(args),
        Some(Command::Groups(args)) => groups::run(args),
        Some(Command::Acls(args)) => acls::run(args),
        Some(Command::Transactions(args)) => transactions::run(args),
        Some(Command::Cluster(args)) => cluster::run(args),
        Some(Command::Quorum(args)) => quorum::run(args),
        Some(Command::Tier(args)) => tier::run(args),
        Some(Command::Link(args)) => link::run(*args),
        Some(Command::Configs(args)) => configs::run(args),
        Some(Command::LogDirs(args)) => log_dirs::run(args),
        Some(Command::Users(args)) => users::run(args),
        Some(Command::Quotas(args)) => quotas::run(args),
        Some(Command::Produce(args)) => produce::run(args),
        Some(Command::Consume(args)) => consume::run(args),
        Some(Command::Completions { shell }) => install::completions(Cli::command(), shell),
        Some(Command::Man { dir }) => install::manual(with_examples(Cli::command()), dir),
    };
    exit("chronik", result)
}

fn exit(program: &str, result: Result<()>) -> ! {
    match result {
        // A closed pipe is not a failure, as in `chronik config | head`.
        Err(e) if !is_closed_pipe(&e) => {
            note(format_args!("{program}: {}", in_one_line(&e)));
            std::process::exit(1)
        }
        _ => std::process::exit(0),
    }
}

/// An error and its causes in one line, without causes that the message already contains.
fn in_one_line(e: &anyhow::Error) -> String {
    let mut line = e.to_string();
    for cause in e.chain().skip(1).map(ToString::to_string) {
        if !line.contains(&cause) {
            line.push_str(": ");
            line.push_str(&cause);
        }
    }
    line
}

fn check_config(args: &BrokerArgs) -> Result<()> {
    let (report, result) = chronik_node_config::check(args, &ProcessContext::current());
    std::io::stdout().write_all(report.as_bytes())?;
    Ok(result?)
}

fn run_broker(args: &BrokerArgs) -> Result<()> {
    let filter = std::env::var("CHRONIK_LOG").ok();
    let shown = || format!("CHRONIK_LOG={}", filter.as_deref().unwrap_or_default());
    chronik_base_logging::start(filter.as_deref()).with_context(shown)?;

    let process = ProcessContext::current();
    let config = Config::load(args, &process)?;
    allocated::report_if_requested().context("CHRONIK_TEST_ALLOCATED")?;
    allocator::limit_huge_pages();
    allocator::keep_freed_memory();
    if let Some(limit) = process.memory_limit {
        allocator::watch(limit).context("cannot start the thread `allocator`")?;
    }
    chronik_server_startup::run(config)
}
