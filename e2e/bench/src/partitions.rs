//! `cargo xtask partitions`: three brokers with thousands of partitions of which few are written to. Idle partitions should
//! cost next to nothing, so the same load runs in a cluster that has no others. Then brokers die.

pub(super) mod topics;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::server::{Server, chronik_cluster};
use chronik_rig::workspace::{build_dist, target_dir};
use serde::Serialize;

use self::topics::{LOADED, Topics, until};
use crate::Testbed;
use crate::host::{Disk, machine, resident_mib};
use crate::rows::median;
use crate::table::columns;
use crate::used::Used;
use chronik_rig::place::Place;

/// How long the brokers rest after a change, before they are measured.
const REST: Duration = Duration::from_secs(5);
/// Preferred leaders get their partitions back within this time.
const BALANCED: Duration = Duration::from_secs(15);

/// Options of `cargo xtask partitions`.
#[derive(clap::Args)]
pub struct Args {
    /// The number of partitions, each with three replicas
    #[arg(long, default_value_t = 10_000)]
    partitions: usize,
    /// How many of them are written to
    #[arg(long, default_value_t = 100)]
    loaded: usize,
    /// Records per second, to all of these together
    #[arg(long, default_value_t = 1_000)]
    rate: u32,
    /// How long the brokers are measured while idle, and again under load
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
    /// A short run with few partitions, to check that everything works. The results are not meaningful.
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    place: Place,
}

/// The size of the clusters and of their load.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    /// Those of the larger cluster.
    pub partitions: usize,
    /// How many of them are written to. The smaller cluster has only these.
    pub loaded: usize,
    /// Records per second.
    pub rate: u32,
    /// How long the brokers are measured while idle, and again under load.
    pub seconds: f64,
    /// Whether to go on after a restart without waiting for the preferred leaders.
    pub quick: bool,
}

/// What three brokers use, all together.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Usage {
    /// Processor time per second, in milliseconds.
    pub processor_ms: f64,
    /// Resident memory.
    pub memory_mib: f64,
    /// Messages between the brokers per second.
    messages: Option<f64>,
}

/// What follows the death of a broker. All times are in seconds, and begin with the kill or with the start.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Death {
    /// Whether it was the active controller.
    pub of_controller: bool,
    /// Until all partitions have a leader that lives.
    leaders_s: f64,
    /// Until a producer has an acknowledgement from each loaded partition.
    pub acknowledged_s: f64,
    /// Until the broker is ready again.
    ready_s: f64,
    /// Until all of its replicas are in sync again.
    pub in_sync_s: f64,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Figures {
    pub partitions: usize,
    pub create_s: f64,
    pub idle: Usage,
    pub loaded: Usage,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub deaths: Vec<Death>,
}

/// Measures both clusters, and prints a table.
///
/// # Errors
/// When something cannot be built or started, or takes too long.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = target_dir(root);
    let out = target.join("partitions");
    fs::create_dir_all(&out)?;
    let dir = args.place.run_dir(&out)?;
    let disk = Disk::below(&dir)?;
    let program = args.place.program(|| build_dist(root))?;
    let (partitions, seconds) =
        if args.quick { (args.loaded * 3, 1.0) } else { (args.partitions, args.seconds) };
    ensure!(args.loaded > 0 && partitions > args.loaded, "--partitions must be greater than --loaded");
    let bed = Testbed::new(&program, None, &dir, &disk, &args.place.set);
    let plan = Plan { partitions, loaded: args.loaded, rate: args.rate, seconds, quick: args.quick };
    let [few, many] = plan.measure(&bed)?;
    println!("\n{}", machine(&disk));
    println!("3 brokers, 3 replicas, acks=all, {} records/s to {} partitions\n", args.rate, args.loaded);
    println!("{}", table(&few, &many));
    let json = serde_json::json!({ "few": few, "many": many });
    fs::write(out.join("latest.json"), serde_json::to_string_pretty(&json)?)?;
    fs::remove_dir_all(&dir)?;
    Ok(())
}

impl Plan {
    /// Measures the smaller cluster, and then the larger one.
    ///
    /// # Errors
    /// When a broker does not start, or something takes too long.
    pub fn measure(self, bed: &Testbed<'_>) -> Result<[Figures; 2]> {
        let measure = |partitions: usize| {
            let topics = Topics { program: bed.program, partitions, loaded: self.loaded };
            let figures = Setup { plan: self, bed, topics }.measure(&bed.dir.join(partitions.to_string()));
            figures.with_context(|| format!("{partitions} partitions; the logs are in {}", bed.dir.display()))
        };
        Ok([measure(self.loaded)?, measure(self.partitions)?])
    }
}

struct Setup<'a> {
    plan: Plan,
    bed: &'a Testbed<'a>,
    topics: Topics<'a>,
}

impl Setup<'_> {
    fn measure(&self, dir: &Path) -> Result<Figures> {
        let mut brokers = chronik_cluster(self.bed.program, dir, self.bed.settings, 3)?;
        let begun = Instant::now();
        self.topics.create(&brokers[0])?;
        let create_s = begun.elapsed().as_secs_f64();
        self.note(format_args!("created after {create_s:.1} s"));
        std::thread::sleep(REST);

        let (idle, ()) = self.usage(&brokers, || {
            std::thread::sleep(Duration::from_secs_f64(self.plan.seconds));
            Ok(())
        })?;
        let (loaded, report) = self.usage(&brokers, || self.load(&brokers, dir))?;
        self.note("measured idle and loaded");
        let latency = |name: &str| {
            let us = report["latency"][name].as_f64();
            us.map(|us| us / 1e3).with_context(|| format!("no {name} in {report}"))
        };
        let (p50_ms, p99_ms) = (latency("p50_us")?, latency("p99_us")?);
        let mut deaths = Vec::new();
        for of_controller in [false, true] {
            deaths.push(self.kill(&mut brokers, of_controller)?);
            self.note(format_args!("{:?}", deaths.last()));
        }
        Ok(Figures { partitions: self.topics.partitions, create_s, idle, loaded, p50_ms, p99_ms, deaths })
    }

    /// What the brokers use while something happens.
    fn usage<T>(&self, brokers: &[Server], act: impl FnOnce() -> Result<T>) -> Result<(Usage, T)> {
        let (before, begun) = (Used::until_now(brokers, self.bed.disk), Instant::now());
        let result = act()?;
        let used = Used::until_now(brokers, self.bed.disk).since(&before);
        let seconds = begun.elapsed().as_secs_f64();
        let memory = brokers.iter().map(|broker| resident_mib(broker.pid())).sum::<Result<f64>>()?;
        let usage = Usage {
            processor_ms: used.processor_us.unwrap_or_default() / 1e3 / seconds,
            memory_mib: memory,
            messages: used.peer_messages.map(|messages| messages / seconds),
        };
        Ok((usage, result))
    }

    fn note(&self, what: impl std::fmt::Display) {
        eprintln!("{} partitions: {what}", self.topics.partitions);
    }

    /// A constant load on the partitions that are written to.
    fn load(&self, brokers: &[Server], dir: &Path) -> Result<serde_json::Value> {
        let json = dir.join("load.json");
        let (producers, rate) = (self.plan.loaded.to_string(), self.plan.rate.to_string());
        let load = ["bench", "--quiet", "--topic", LOADED, "--acks", "all", "--warmup", "0"];
        let seconds = self.plan.seconds.to_string();
        let shape = ["--producers", &producers, "--rate", &rate, "--duration", &seconds];
        let output =
            self.topics.tool(&brokers[0], &[&load[..], &shape].concat()).arg("--json").arg(&json).output()?;
        ensure!(output.status.success(), "the load: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&fs::read(&json)?)?)
    }

    /// Kills a broker, and starts it again.
    fn kill(&self, brokers: &mut [Server], of_controller: bool) -> Result<Death> {
        let controller = cluster(&brokers[0])?["controllerId"].as_u64().context("there is no controller")?;
        let is_wanted = |id: &u64| (*id == controller) == of_controller;
        let id = (1..=brokers.len() as u64).find(is_wanted).context("no such broker")?;
        let at = id as usize - 1;
        let other = (at + 1) % brokers.len();
        brokers[at].kill()?;
        let begun = Instant::now();
        let (leaders_s, acknowledged_s) = std::thread::scope(|scope| {
            let other = &brokers[other];
            let producing = scope.spawn(move || until(begun, || self.topics.take_records(other)));
            let leaders = until(begun, || Ok(all_are_led(&cluster(other)?, id)));
            let produced = producing.join().map_err(|_| anyhow::anyhow!("the producer panicked"))?;
            Ok::<_, anyhow::Error>((leaders.context("leaders")?, produced.context("a producer")?))
        })?;
        let begun = Instant::now();
        brokers[at].start_again()?;
        brokers[at].wait_ready()?;
        let ready_s = begun.elapsed().as_secs_f64();
        let in_sync = || Ok(cluster(&brokers[other])?["partitions"]["underReplicated"] == 0);
        let in_sync_s = until(begun, in_sync).context("replicas in sync")?;
        if !self.plan.quick {
            std::thread::sleep(BALANCED);
        }
        Ok(Death { of_controller, leaders_s, acknowledged_s, ready_s, in_sync_s })
    }
}

/// The cluster as a broker sees it.
fn cluster(broker: &Server) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(&broker.get("/v1/cluster")?)?)
}

/// Whether all partitions have leaders although this broker is dead. It is fenced after the last one has another.
fn all_are_led(cluster: &serde_json::Value, dead: u64) -> bool {
    let brokers = cluster["brokers"].as_array().into_iter().flatten();
    let is_fenced = |broker: &serde_json::Value| broker["id"] == dead && broker["fenced"] == true;
    brokers.into_iter().any(is_fenced) && cluster["partitions"]["offline"] == 0
}

fn table(few: &Figures, many: &Figures) -> String {
    let mut lines =
        vec![vec!["partitions".to_owned(), few.partitions.to_string(), many.partitions.to_string()]];
    let mut line = |title: &str, of: &dyn Fn(&Figures) -> Option<f64>| {
        let shown = [few, many].map(|f| of(f).map_or("-".to_owned(), |value| format!("{value:.1}")));
        lines.push([vec![title.to_owned()], shown.to_vec()].concat());
    };
    line("created after s", &|f| Some(f.create_s));
    for (name, of) in [("idle", (|f| f.idle) as fn(&Figures) -> Usage), ("loaded", |f| f.loaded)] {
        line(&format!("{name}: processor time, ms per second"), &|f| Some(of(f).processor_ms));
        line(&format!("{name}: memory, MiB"), &|f| Some(of(f).memory_mib));
        line(&format!("{name}: messages between brokers per second"), &|f| of(f).messages);
    }
    line("loaded: p50 ms", &|f| Some(f.p50_ms));
    line("loaded: p99 ms", &|f| Some(f.p99_ms));
    for (of_controller, who) in [(false, "another broker"), (true, "the active controller")] {
        let mut of = |what: &str, of: fn(&Death) -> f64| {
            let deaths =
                |f: &Figures| median(f.deaths.iter().filter(|d| d.of_controller == of_controller).map(of));
            line(&format!("{who} killed: {what} after s"), &deaths);
        };
        of("all partitions led", |d| d.leaders_s);
        of("all loaded ones acknowledge", |d| d.acknowledged_s);
        of("started again, ready", |d| d.ready_s);
        of("started again, in sync", |d| d.in_sync_s);
    }

    format!("{}An idle replica takes {:.1} KiB.\n", columns(&lines), idle_replica_kib(few, many))
}

/// The memory that the larger cluster needs more, for each of its additional replicas.
pub(super) fn idle_replica_kib(few: &Figures, many: &Figures) -> f64 {
    let idle_replicas = (many.partitions - few.partitions) as f64 * 3.0;
    (many.idle.memory_mib - few.idle.memory_mib) * 1024.0 / idle_replicas
}
