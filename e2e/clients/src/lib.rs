//! `cargo xtask clients`: Kafka's own clients against the broker, over its restarts and theirs.
//!
//! The programs, their command line and the records they write are described in `e2e/clients/README.md`.

pub mod cluster;
mod each;
mod exactly_once;
mod install;
mod kcat;
mod losses;
mod members;
pub mod monitoring;
mod records;
mod report;
mod security;
pub mod share;
mod silence;
mod streams;
mod table;
mod tests;
pub mod tier;
mod tools;
mod work;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use chronik_rig::directory::empty_directory;
use chronik_rig::server::Server;
use chronik_rig::workspace::{build, target_dir};
use clap::builder::PossibleValuesParser;

use cluster::Cluster;
pub use install::Places;
use report::Report;
use security::{Extent, Security};
use table::{CLIENTS, Client};
use tests::Tests;
use tools::Tools;

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only these clients; all by default.
    #[arg(value_name = "NAME", value_parser = PossibleValuesParser::new(CLIENTS.map(|client| client.name)))]
    names: Vec<String>,
    /// A server that already runs. It is not restarted, and the topics stay there.
    #[arg(long, value_name = "HOST:PORT")]
    bootstrap: Option<String>,
    /// The broker to start; by default the one of the ci profile, which is built first.
    #[arg(long, value_name = "FILE", conflicts_with = "bootstrap")]
    broker_bin: Option<PathBuf>,
    /// Let a member of each client share one group, too
    #[arg(long)]
    mixed: bool,
    /// Only the part with a cluster, whose brokers are killed one after another
    #[arg(long, conflicts_with_all = ["bootstrap", "mixed"])]
    cluster: bool,
    /// Only the part with TLS, SASL and ACLs: in full, or briefly as without this option
    #[arg(long, value_name = "EXTENT", num_args = 0..=1, require_equals = true, default_missing_value = "full")]
    #[arg(conflicts_with_all = ["bootstrap", "mixed", "cluster"])]
    security: Option<Extent>,
    /// Only measure how long Java and librdkafka wait for a broker that has become silent
    #[arg(long, conflicts_with_all = ["names", "bootstrap", "mixed", "cluster", "security"])]
    silent_broker: bool,
}

impl Args {
    fn chooses(&self, client: &Client) -> bool {
        if self.silent_broker {
            return silence::is_measured(client);
        }
        self.names.is_empty() || self.names.iter().any(|name| name == client.name)
    }
}

const PARTITIONS: u32 = 3;
/// Of each partition of each topic, before the first restart.
const RECORDS: u32 = 60;
/// Appended after it.
const MORE_RECORDS: u32 = 30;

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = target_dir(root);
    let chosen: Vec<&Client> = CLIENTS.iter().filter(|client| args.chooses(client)).collect();
    let places = Places::new(root, &target);
    let begun = Instant::now();
    install(&places, &chosen)?;

    let report = Report::new(begun);
    let dir = target.join("clients/run");
    if let Some(bootstrap) = &args.bootstrap {
        std::fs::create_dir_all(&dir)?;
        let mut tests = Tests::new(&places, bootstrap, dir, chosen, &report)?;
        tests.may_be_kafka = true;
        tests.first_life();
        tests.disturb(None, args.mixed);
        tests.exactly_once(|| ());
        return report.conclude();
    }
    let bin = match &args.broker_bin {
        Some(bin) => bin.clone(),
        None => build(root, "chronik")?,
    };
    if args.silent_broker {
        return silence::measure(&places, &chosen, &bin, &target.join("clients/silence"), &report);
    }
    if !args.cluster {
        let security = Security { places: &places, clients: &chosen, report: &report };
        security.run(&bin, &target.join("clients/security"), args.security.unwrap_or(Extent::Brief))?;
        if args.security.is_some() {
            return report.conclude();
        }
        let mut broker = start_broker(&bin, &dir)?;
        println!("{} serves {}, its data in {}", bin.display(), broker.bootstrap, dir.display());
        let mut tests = Tests::new(&places, &broker.bootstrap, dir, chosen.clone(), &report)?;
        tests.over_restarts(&mut broker, args.mixed);
    }
    let has_tools = chosen.iter().any(|client| client.name == "tools");
    if has_tools || chosen.iter().any(|client| client.has("produce") || client.has("transform")) {
        let dir = target.join("clients/cluster");
        let mut cluster = Cluster::start(&bin, &dir, &[])?;
        println!("{} serves {}, its data in {}", bin.display(), cluster.brokers.bootstrap, dir.display());
        let tests = Tests::new(&places, &cluster.brokers.bootstrap, dir.clone(), chosen, &report)?;
        tests.exactly_once(|| tests.lose_each_broker(&mut cluster));
        if has_tools {
            let (since, tools) = (
                Instant::now(),
                Tools { places: &places, bootstrap: &cluster.brokers.bootstrap, topic: "moved" },
            );
            let result = cluster.create(tools.topic, 1).and_then(|()| tools.run_on_cluster(&dir));
            report.add("admin", "tools", since, result);
        }
        report.outcome("stop", "cluster", || cluster.brokers.stop());
    }
    report.conclude()
}

/// Starts a broker in `dir`, which is emptied first.
fn start_broker(bin: &Path, dir: &Path) -> Result<Server> {
    empty_directory(dir)?;
    // Each new group waits so long for more members: 3 s by default.
    let settings = ["group.initial.rebalance.delay.ms=300"].into_iter().chain(streams::BROKER_SETTINGS);
    let mut broker = Server::chronik(bin, dir, &settings.map(str::to_owned).collect::<Vec<_>>())?;
    broker.wait_ready()?;
    // For later stops and starts.
    broker.limit = Duration::from_secs(45);
    Ok(broker)
}

/// Installs the clients whose names `is_needed` accepts, unless that is done already.
pub fn install_where(root: &Path, is_needed: impl Fn(&str) -> bool) -> Result<()> {
    let needed: Vec<&Client> = CLIENTS.iter().filter(|client| is_needed(client.name)).collect();
    install(&Places::new(root, &target_dir(root)), &needed)
}

/// All languages at once: they wait for different registries.
fn install(places: &Places, chosen: &[&Client]) -> Result<()> {
    let languages: BTreeSet<_> = chosen.iter().map(|client| client.language).collect();
    std::thread::scope(|scope| {
        let installing: Vec<_> = languages
            .into_iter()
            .map(|language| {
                scope.spawn(move || {
                    let begun = Instant::now();
                    let installed = places.install(language)?;
                    let what = if installed { "installed" } else { "is installed" };
                    println!("{language} {what} ({:.1} s)", begun.elapsed().as_secs_f64());
                    anyhow::Ok(())
                })
            })
            .collect();
        installing
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|_| bail!("installing panicked")))
    })
}
