//! `chronik-e2e-client`: sends records at a fixed rate, keeps a ledger of the result of each, and reads everything
//! back.
//!
//! The last line of standard output is the report as JSON; standard error has it as text. The exit status is 0 if no
//! problem was found.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_client::Acks;
use chronik_failover::client::ledger::Ledger;
use chronik_failover::client::load::{self, Plan};
use chronik_failover::client::report::Report;
use chronik_failover::client::{retry, smoke, verify};
use clap::{Args, Parser, Subcommand};

/// A Kafka client that checks every record
#[derive(Parser)]
#[command(name = "chronik-e2e-client")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// A client.properties, which is read again for each new connection
    #[arg(long, global = true, value_name = "FILE", env = "CHRONIK_COMMAND_CONFIG")]
    command_config: Option<String>,
}

#[derive(Subcommand)]
enum Command {
    /// Send records at a fixed rate, and record the result of each in a ledger
    Load(Load),
    /// Read a topic back and compare it with a ledger
    Verify(Verify),
    /// Write a few records and read them back
    ProduceConsume(ProduceConsume),
    /// Stop a load by creating its --until file
    Stop {
        /// The file that was passed to `load --until`
        file: PathBuf,
    },
}

#[derive(Args)]
struct Server {
    /// HOST:PORT, several separated by commas
    #[arg(long, env = "CHRONIK_BOOTSTRAP")]
    bootstrap: String,
    #[arg(long)]
    topic: String,
    /// How long a request may take, in milliseconds
    #[arg(long, default_value_t = 5000)]
    request_timeout_ms: u64,
}

#[derive(Args)]
struct Load {
    #[command(flatten)]
    server: Server,
    /// Records a second
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Stop as soon as this file exists
    #[arg(long)]
    until: Option<PathBuf>,
    /// Required acknowledgements: all or 1
    #[arg(long, default_value = "all", value_parser = acks)]
    acks: Acks,
    /// The producers are idempotent
    #[arg(long)]
    idempotent: bool,
    /// Average length of a value in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Maximum number of records without a response
    #[arg(long, default_value_t = 500_000)]
    waiting_max: usize,
    /// How long delivery of a record is attempted, in milliseconds
    #[arg(long, default_value_t = 120_000)]
    delivery_timeout_ms: u64,
    /// Write the ledger to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Read everything back afterwards and compare it
    #[arg(long)]
    verify: bool,
}

#[derive(Args)]
struct Verify {
    /// HOST:PORT, several separated by commas
    #[arg(long, env = "CHRONIK_BOOTSTRAP")]
    bootstrap: String,
    /// The ledger file of `load --out`
    #[arg(long)]
    ledger: PathBuf,
    /// How long a request may take, in milliseconds
    #[arg(long, default_value_t = 5000)]
    request_timeout_ms: u64,
}

#[derive(Args)]
struct ProduceConsume {
    #[command(flatten)]
    server: Server,
    #[arg(long, default_value_t = 100)]
    count: u64,
}

fn acks(text: &str) -> Result<Acks, String> {
    match text.parse()? {
        Acks::None => Err("records without acknowledgement cannot be checked".to_owned()),
        acks => Ok(acks),
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Some(file) = cli.command_config {
        retry::PROPERTIES.get_or_init(|| file);
    }
    let result = match cli.command {
        Command::Load(args) => run_load(args).await,
        Command::Verify(args) => run_verify(args).await,
        Command::ProduceConsume(args) => run_smoke(args).await,
        Command::Stop { file } => std::fs::write(&file, "").map(|()| true).map_err(Into::into),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chronik-e2e-client: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run_load(args: Load) -> Result<bool> {
    let timeout = Duration::from_millis(args.server.request_timeout_ms);
    let plan = Plan {
        run: load::run_name(),
        begun: Instant::now(),
        bootstrap: args.server.bootstrap.clone(),
        topic: args.server.topic,
        rate: args.rate,
        seconds: args.seconds,
        until: args.until,
        acks: args.acks,
        idempotent: args.idempotent,
        value_bytes: args.value_bytes,
        waiting_max: args.waiting_max,
        request_timeout: timeout,
        delivery_timeout: Duration::from_millis(args.delivery_timeout_ms),
    };
    let ledger = load::run(plan).await?;
    if let Some(out) = &args.out {
        ledger.write(out)?;
    }
    let verdict = match args.verify {
        true => Some(verify::verify(&args.server.bootstrap, &ledger, timeout).await?),
        false => None,
    };
    print_report(&Report::new(&ledger, verdict))
}

async fn run_verify(args: Verify) -> Result<bool> {
    let ledger = Ledger::read(&args.ledger)?;
    let timeout = Duration::from_millis(args.request_timeout_ms);
    let verdict = verify::verify(&args.bootstrap, &ledger, timeout).await?;
    print_report(&Report::new(&ledger, Some(verdict)))
}

async fn run_smoke(args: ProduceConsume) -> Result<bool> {
    let timeout = Duration::from_millis(args.server.request_timeout_ms);
    let base =
        smoke::produce_consume(&args.server.bootstrap, &args.server.topic, args.count, timeout).await?;
    eprintln!("{} records written at offset {base} of {} and read back", args.count, args.server.topic);
    let (topic, count) = (&args.server.topic, args.count);
    println!("{}", serde_json::json!({ "topic": topic, "records": count, "baseOffset": base }));
    Ok(true)
}

fn print_report(report: &Report) -> Result<bool> {
    eprintln!("{report}");
    println!("{}", serde_json::to_string(report).context("cannot serialize the report")?);
    Ok(report.is_good())
}
