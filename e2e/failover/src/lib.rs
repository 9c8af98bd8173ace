//! Three to five real brokers, each in a network namespace of its own, under load and under faults: killed, paused, cut off,
//! restarted, drained, added and removed. What the clients saw is compared with the log at the end, and the replicas with each other.
//!
//! `lifecycle` runs such brokers under maintenance, and `memory` with little memory. `growth` compares their costs at two
//! sizes. `client` checks every record, also for the tests in Kubernetes. None of this is a stable interface.

mod admin;
mod broker;
pub mod check;
mod churn;
pub mod client;
mod cluster;
pub mod growth;
pub mod http;
mod inject;
pub mod launch;
pub mod lifecycle;
mod member;
pub mod memory;
mod net;
mod operation;
mod plan;
pub mod process;
pub mod reader;
mod saturated;
pub mod silence;
mod work;

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use chronik_client::Acks;

use self::broker::Peers;
use self::check::{Anomaly, History, Kind as Wrong, check};
use self::churn::Churn;
use self::cluster::{Cluster, REPLICAS};
use self::inject::{Happened, Injector};
use self::plan::{Kind, Plan};
use self::work::{Traffic, Work};

pub(crate) const PARTITIONS: i32 = 6;
const VALUE_BYTES: usize = 100;
/// How long anything may take once all faults are mended. It only decides when a run has failed.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// Anomalies of a kind that are described. All are counted.
const LISTED: usize = 10;
/// Faults this long before an anomaly are named with it.
const AROUND_US: u64 = 15_000_000;

/// What a run does.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// The broker's program
    #[arg(long, default_value = "target/ci/chronik")]
    pub program: PathBuf,
    /// Directory on a real disk for data and logs; it is emptied, and kept after a failure
    #[arg(long, default_value = "target/failover")]
    pub dir: PathBuf,
    /// How long faults are injected, in minutes; at least until each kind has happened
    #[arg(long, default_value_t = 20.0)]
    pub minutes: f64,
    /// How long the brokers get more load than they can take before that, in seconds; 0 for never
    #[arg(long, default_value_t = 15)]
    pub saturate: u32,
    /// Decides which faults happen, in which order; printed by each run
    #[arg(long)]
    pub seed: Option<u64>,
    /// Records a second
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u64).range(2..=100_000))]
    pub rate: u64,
    /// Inject only this kind of fault; can be repeated
    #[arg(long = "fault", value_name = "KIND")]
    pub faults: Vec<Kind>,
    /// Keep logs and data also if nothing has failed
    #[arg(long)]
    pub keep: bool,
    /// Required acknowledgements. With 1, acknowledged records get lost, and the run must fail
    #[arg(long, default_value = "all")]
    pub acks: Acks,
    /// Set a configuration key of all brokers; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

/// Runs the test.
///
/// # Errors
/// If something is lost, duplicated, in the wrong order or taken back, if the brokers do not recover, or if something waits
/// for ever.
pub async fn run(options: &Options) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = options.seed.unwrap_or(now.as_nanos() as u64 % 1_000_000_000);
    println!("seed {seed}");
    let dir = std::path::absolute(&options.dir)?;
    let _lock = launch::prepare(&dir)?;
    let program = std::path::absolute(&options.program)?;
    let traffic = Traffic { seed, rate: options.rate, acks: options.acks, value_bytes: VALUE_BYTES };
    let clients = traffic.clients(Instant::now());
    let begun_at = clients.begun_at();
    let settings = [&churn::SETTINGS.map(str::to_owned)[..], &options.set].concat();
    let mut cluster = Cluster::new(&program, &dir, &settings)?;
    cluster.found(&program, REPLICAS, Peers::Listener).await?;
    println!("{:>7.1} s  the brokers are ready", clients.begun.elapsed().as_secs_f64());

    if options.saturate > 0 {
        let saturated = saturated::run(&program, &clients.servers, options.saturate, &mut cluster);
        saturated
            .await
            .with_context(|| format!("logs and data of the brokers are in {}/broker-*", dir.display()))?;
        println!("{:>7.1} s  the brokers have withstood the load", clients.begun.elapsed().as_secs_f64());
    }
    let churn = Churn::start(&mut cluster, seed).await?;
    let work = Work::start(&clients, &traffic, &dir);
    let mut injector = Injector::new(clients.clone(), cluster);
    let result = inject(options, seed, &mut injector).await;
    let result = match result {
        Ok(()) => work.finish(&clients, &mut injector.cluster).await,
        Err(error) => Err(error),
    };
    let happened = &injector.happened;
    let found = match result {
        Ok((history, ledgers)) => {
            println!("\n{}", silence::table(happened, &ledgers, PARTITIONS));
            let judged = judge(&history, happened, begun_at);
            judged.and(churn.finish(&mut injector.cluster).await)
        }
        Err(error) => {
            println!("\nfaults:");
            happened.iter().for_each(|fault| println!("  {}", describe(fault, begun_at)));
            Err(error)
        }
    };
    match found {
        Ok(()) if options.keep => Ok(()),
        Ok(()) => {
            // This ends the brokers, which write until then.
            drop(injector);
            std::fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())
        }
        Err(error) => Err(error.context(format!(
            "seed {seed} failed; logs and data of the brokers are in {}/broker-*",
            dir.display()
        ))),
    }
}

async fn inject(options: &Options, seed: u64, injector: &mut Injector) -> Result<()> {
    let begun = Instant::now();
    let kinds = if options.faults.is_empty() { &Kind::ALL[..] } else { &options.faults };
    for strike in Plan::new(seed, kinds) {
        let is_time_up = begun.elapsed().as_secs_f64() > options.minutes * 60.0;
        let is_missing = |kind: Kind| injector.hits(kind) == 0;
        if !is_time_up || strike.faults.iter().any(|fault| is_missing(fault.kind)) {
            injector.strike(&strike).await?;
        } else if !kinds.iter().copied().any(is_missing) {
            break;
        }
    }
    Ok(())
}

/// Checks every record, and prints the anomalies with the faults around them.
pub(crate) fn judge(history: &History, happened: &[Happened], begun_at: Duration) -> Result<()> {
    let read: usize = history.readings.iter().map(|reading| reading.seen.len()).sum();
    println!(
        "{} records acknowledged, {read} read by consumers, {} commits and fetches of offsets",
        history.acknowledged.len(),
        history.offsets.len()
    );
    let found = check(history);
    for kind in Wrong::ALL {
        let all: Vec<&Anomaly> = found.iter().filter(|anomaly| anomaly.kind == kind).collect();
        println!("{:>6} {}", all.len(), kind.name());
        for anomaly in all.iter().take(LISTED) {
            println!("         {} {}", clock(begun_at, anomaly.at_us), anomaly.what);
            let around = |fault: &&Happened| {
                fault.from_us <= anomaly.at_us && anomaly.at_us <= fault.to_us.saturating_add(AROUND_US)
            };
            happened
                .iter()
                .filter(around)
                .for_each(|fault| println!("           {}", describe(fault, begun_at)));
        }
    }
    ensure!(found.is_empty(), "{} anomalies", found.len());
    Ok(())
}

fn describe(fault: &Happened, begun_at: Duration) -> String {
    let until = if fault.to_us == u64::MAX { "the end".to_owned() } else { clock(begun_at, fault.to_us) };
    format!("{} to {until} {}: {}", clock(begun_at, fault.from_us), fault.kind.name(), fault.what)
}

/// The time of day in UTC, as in the brokers' logs.
pub(crate) fn clock(begun_at: Duration, at_us: u64) -> String {
    let at = begun_at + Duration::from_micros(at_us);
    let (seconds, millis) = (at.as_secs() % 86_400, at.subsec_millis());
    format!("{:02}:{:02}:{:02}.{millis:03}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
