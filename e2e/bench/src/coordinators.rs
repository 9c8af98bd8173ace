//! `cargo xtask coordinators`: benchmarks transactions and consumer groups with the Java clients, for Chronik and Kafka
//! on the same disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use chronik_rig::workspace::{build_dist, target_dir};

use crate::host::{Disk, machine, resident_mib};
use crate::pressure::{self, Pressure};
use crate::rounds::{Round, Rounds};
use crate::{Testbed, rows};
use chronik_rig::place::Place;

/// Options of `cargo xtask coordinators`.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds; the table shows medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measured duration of each measurement with a fixed duration, in seconds
    #[arg(long, default_value_t = 8.0)]
    seconds: f64,
    /// Number of groups for measuring memory
    #[arg(long, default_value_t = 10_000)]
    groups: u32,
    /// Do not benchmark Kafka
    #[arg(long)]
    no_kafka: bool,
    #[command(flatten)]
    place: Place,
}

/// One measurement: a command of `Coordinators.java`, with its own topic.
pub(super) struct Row {
    pub title: &'static str,
    command: &'static str,
    partitions: u32,
    /// Arguments of the command after the topic.
    more: Vec<String>,
    /// Number of records that are written to the topic first.
    filled: u32,
    /// Names of the resulting values.
    figures: &'static [&'static str],
}

/// What is measured, and how often.
pub(super) struct Plan<'a> {
    /// The root directory of the workspace.
    pub root: &'a Path,
    pub rows: &'a [Row],
    pub rounds: Rounds,
    pub with_kafka: bool,
}

/// The results of one server.
pub(super) struct Measured {
    pub server: &'static str,
    /// The counted runs of each row of the plan.
    pub rows: Vec<Vec<Sample>>,
}

/// One run of one row.
#[derive(Clone)]
pub(super) struct Sample {
    /// A value for each of the row's figures.
    pub figures: Vec<f64>,
    pub pressure: Pressure,
}

/// Time limit for a measurement.
const RUN_TIMEOUT: Duration = Duration::from_secs(900);
const MEMBERS: u32 = 8;
const MANY_MEMBERS: u32 = 100;
/// Number of records of 1 KiB that the group of eight reads.
const RECORDS: u32 = 512 << 10;

/// All measurements. Those that have a fixed duration take `seconds`.
pub(super) fn rows(seconds: f64) -> Vec<Row> {
    let transactions = |title, producers: u32, records: u32| Row {
        title,
        command: "transactions",
        partitions: MEMBERS,
        more: vec![seconds.to_string(), producers.to_string(), records.to_string()],
        filled: 0,
        figures: &["transactions/s"],
    };
    let commits = |title, members: u32| Row {
        title,
        command: "commits",
        partitions: MEMBERS,
        more: vec![seconds.to_string(), members.to_string()],
        filled: 0,
        figures: &["commits/s"],
    };
    vec![
        transactions("transactions of 1 record, 1 producer", 1, 1),
        transactions("transactions of 100 records, 1 producer", 1, 100),
        transactions("transactions of 1 record, 8 producers", 8, 1),
        transactions("transactions of 100 records, 8 producers", 8, 100),
        commits("offset commits, 1 member", 1),
        commits("offset commits, 8 members", MEMBERS),
        Row {
            title: "a group of 8 reads 512 MiB",
            command: "read",
            partitions: MEMBERS,
            more: vec![MEMBERS.to_string()],
            filled: RECORDS,
            figures: &["MB/s"],
        },
        Row {
            title: "100 members",
            command: "rebalance",
            partitions: MANY_MEMBERS,
            more: vec![MANY_MEMBERS.to_string()],
            filled: 0,
            figures: &["s until all have joined", "s after one has left"],
        },
    ]
}

/// Builds the programs, runs the measurements and prints the table.
///
/// # Errors
/// When something cannot be built, fetched or started, or when a measurement or its checks fail.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    ensure!(args.rounds > 0 && args.seconds > 0.0, "nothing to measure");
    let target = target_dir(root);
    let dir = args.place.run_dir(&target.join("coordinators"))?;
    let disk = Disk::below(&dir)?;
    let program = args.place.program(|| build_dist(root))?;
    let jars = kafka::fetch_jars(root)?;
    let bed = Testbed::new(&program, Some(&jars), &dir, &disk, &args.place.set);
    let rows = rows(args.seconds);
    let rounds = Rounds::after_warm_up(args.rounds);
    let plan = Plan { root, rows: &rows, rounds, with_kafka: !args.no_kafka };
    let servers = plan.measure(&bed)?;
    let groups_mib = plan.memory_of_groups(&bed, args.groups)?;

    println!("\n{}", machine(&disk));
    println!(
        "Java's clients, one broker, records of 100 bytes; medians of {} rounds, lowest and highest\n",
        args.rounds
    );
    print!("{:<68}", "");
    for measured in &servers {
        print!("{:>30}", measured.server);
    }
    println!();
    for (number, row) in rows.iter().enumerate() {
        for (at, figure) in row.figures.iter().enumerate() {
            print!("{:<68}", format!("{}: {figure}", row.title));
            for measured in &servers {
                let values: Vec<f64> =
                    measured.rows[number].iter().map(|sample| sample.figures[at]).collect();
                print!("{:>30}", summary(&values));
            }
            println!();
        }
    }
    print!("{:<68}", format!("resident memory: MiB more for {} groups", args.groups));
    for mib in groups_mib {
        print!("{mib:>30.1}");
    }
    println!();
    fs::remove_dir_all(&dir)?;
    Ok(())
}

impl Plan<'_> {
    /// Starts the servers, and runs all rounds.
    ///
    /// # Errors
    /// When a server does not start, or a measurement or its checks fail.
    pub fn measure(&self, bed: &Testbed<'_>) -> Result<Vec<Measured>> {
        let mut brokers = super::warm_side_by_side(bed, self.with_kafka)?;
        let tools = self.tools(bed)?;
        let mut servers = Vec::new();
        for (server, _) in &brokers {
            servers.push(Measured { server, rows: vec![Vec::new(); self.rows.len()] });
        }

        for round in self.rounds.iter() {
            for (number, row) in self.rows.iter().enumerate() {
                for ((name, broker), measured) in round.order(brokers.iter_mut().zip(&mut servers)) {
                    let sample = tools.measure(row, &broker.bootstrap, round);
                    broker.check_alive().context(*name)?;
                    let sample = sample.with_context(|| format!("{name}, {}", row.title))?;
                    eprintln!("{round}  {name:<12} {:<42} {:?}", row.title, sample.figures);
                    measured.rows[number].extend(round.is_counted().then_some(sample));
                }
            }
        }
        Ok(servers)
    }

    /// The additional resident memory of each server for this many groups, in MiB. The servers are new, because one that
    /// has had a load would reuse the memory that it has freed since.
    fn memory_of_groups(&self, bed: &Testbed<'_>, groups: u32) -> Result<Vec<f64>> {
        let dir = bed.dir.join("memory");
        fs::create_dir_all(&dir)?;
        let brokers = super::side_by_side(&Testbed { dir: &dir, ..*bed }, self.with_kafka)?;

        let tools = self.tools(bed)?;
        brokers
            .iter()
            .map(|(name, broker)| {
                tools.memory_of_groups(broker, groups).with_context(|| format!("{name}, groups"))
            })
            .collect()
    }

    fn tools<'b>(&self, bed: &Testbed<'b>) -> Result<Tools<'b>> {
        let source = self.root.join("e2e/bench/java/Coordinators.java");
        Ok(Tools { program: bed.program, jars: bed.jars()?, source })
    }
}

/// The median with the lowest and the highest value.
fn summary(figures: &[f64]) -> String {
    let [middle, low, high] = [
        rows::median(figures.iter().copied()),
        figures.iter().copied().reduce(f64::min),
        figures.iter().copied().reduce(f64::max),
    ]
    .map(|figure| figure.unwrap_or(f64::NAN));
    let digits = if middle < 20.0 { 2 } else { 0 };
    format!("{middle:.digits$} ({low:.digits$} to {high:.digits$})")
}

/// The programs that generate load.
struct Tools<'a> {
    program: &'a Path,
    jars: &'a Path,
    source: PathBuf,
}

impl Tools<'_> {
    fn measure(&self, row: &Row, bootstrap: &str, round: Round) -> Result<Sample> {
        let topic = format!("{}-{}-{}", row.command, round.number, row.more.join("-"));
        self.topics(bootstrap, &["create", &topic, "--partitions", &row.partitions.to_string()])?;
        if row.filled > 0 {
            let filled = [row.partitions.to_string(), row.filled.to_string()];
            self.java("fill", bootstrap, &topic, &filled)?;
        }
        let (figures, pressure) = pressure::watch(|| self.java(row.command, bootstrap, &topic, &row.more))?;
        ensure!(figures.len() == row.figures.len(), "unexpected output: {figures:?}");
        self.topics(bootstrap, &["delete", &topic])?;
        Ok(Sample { figures, pressure })
    }

    /// The additional resident memory of a server for groups that have committed one offset each, in MiB.
    fn memory_of_groups(&self, broker: &Server, groups: u32) -> Result<f64> {
        let bootstrap = &broker.bootstrap;
        self.topics(bootstrap, &["create", "groups", "--partitions", "1"])?;
        let before = resident_mib(broker.pid())?;
        self.java("groups", bootstrap, "groups", &[groups.to_string()])?;
        Ok(resident_mib(broker.pid())? - before)
    }

    fn topics(&self, bootstrap: &str, rest: &[&str]) -> Result<()> {
        Run::new(self.program).args(["topics", "--bootstrap", bootstrap]).args(rest).output()?;
        Ok(())
    }

    /// Runs a command of `Coordinators.java`, and returns the values in the last line of its output.
    fn java(&self, command: &str, bootstrap: &str, topic: &str, more: &[String]) -> Result<Vec<f64>> {
        let run = Run::new("java").limit(RUN_TIMEOUT).args([
            "-Xmx1G",
            "-cp",
            &format!("{}/*", self.jars.display()),
        ]);
        let run = run.args([&self.source]).args([command, bootstrap, topic]).args(more);
        let line = run.output()?.last_line();
        let figures: Result<Vec<f64>, _> = line.split(' ').map(str::parse).collect();
        figures.with_context(|| format!("unexpected output: {line}"))
    }
}
