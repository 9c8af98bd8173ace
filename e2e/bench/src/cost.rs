//! `cargo xtask cost`: a broker's processor time for a megabyte that is produced with each codec, or read from a backlog. Kafka's own
//! tools are the clients.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use chronik_rig::workspace::{build_dist, target_dir};

use super::host::{Disk, machine, processor_s};
use super::perf_tools::PerfTools;
use super::pressure::{self, Pressure};
use super::rounds::Rounds;
use super::rows::median;
use super::table::{cell, columns, grouped};
use super::{KAFKA, Testbed};
use chronik_rig::place::Place;

const CODECS: [&str; 5] = ["none", "lz4", "snappy", "zstd", "gzip"];
const RECORD_BYTES: usize = 1024;
/// The groups that read the backlog at the same time.
const GROUPS: u32 = 8;
/// With it, nearly all of the backlog comes from segments.
const SMALL_CACHE: &str = "chronik.tail.cache.bytes=16777216";

/// Options of `cargo xtask cost`.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds after the one that warms the brokers up; the table shows medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Amount of uncompressed data in a run, in MiB
    #[arg(long, default_value_t = 256)]
    mib: u32,
    /// Only read the backlog, without comparing the codecs
    #[arg(long)]
    backlog: bool,
    /// Also read the backlog from this other `chronik` program
    #[arg(long)]
    previous: Option<PathBuf>,
    #[command(flatten)]
    place: Place,
}

/// A broker with its name in tables.
type Named = (&'static str, Server);

/// The counted runs of one load on one broker.
pub(super) struct Row {
    pub server: &'static str,
    /// `None`: the backlog is read.
    pub codec: Option<&'static str>,
    pub us_per_mib: Vec<f64>,
    pub pressures: Vec<Pressure>,
}

/// What all runs have in common.
struct Loads<'a> {
    program: &'a Path,
    tools: PerfTools<'a>,
    lines: PathBuf,
    mib: u32,
}

/// Runs the measurements and prints the table.
///
/// # Errors
/// When something cannot be built, fetched or started, or a run fails.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    ensure!(args.rounds > 0 && args.mib > 0, "nothing to measure");
    let dir = args.place.run_dir(&target_dir(root).join("cost"))?;
    let (program, jars) = (args.place.program(|| build_dist(root))?, kafka::fetch_jars(root)?);
    let disk = Disk::below(&dir)?;
    let settings = [&[SMALL_CACHE.to_owned()], &args.place.set[..]].concat();
    let bed = Testbed::new(&program, Some(&jars), &dir, &disk, &settings);

    let start = |name: &'static str, program: &Path, more: &[String]| -> Result<Named> {
        let mut broker = Server::chronik(program, &dir.join(name), &[&settings[..], more].concat())?;
        broker.wait_ready()?;
        Ok((name, broker))
    };
    let both = super::warm_side_by_side(&bed, true)?;
    let unchecked =
        start("Chronik unchecked", &program, &["chronik.check.compressed.records=false".to_owned()])?;
    let previous =
        args.previous.as_ref().map(|previous| start("Chronik previous", previous, &[])).transpose()?;

    let mut runs = Vec::new();
    let codecs: &[&'static str] = if args.backlog { &[] } else { &CODECS };
    for codec in codecs.iter().copied().map(Some).chain([None]) {
        let third = if codec.is_some() { Some(&unchecked) } else { previous.as_ref() };
        runs.extend(both.iter().chain(third).map(|broker| (broker, codec)));
    }
    let rows = Loads::new(&bed, args.mib)?.in_rounds(&runs, Rounds::after_warm_up(args.rounds))?;

    println!("\n{}\n{}", machine(&disk), table(&rows));
    drop((both, unchecked, previous));
    Ok(fs::remove_dir_all(&dir)?)
}

/// Produces `mib` with each codec, to Chronik and to Kafka.
///
/// # Errors
/// When a server does not start, or a run fails.
pub(super) fn measure_codecs(bed: &Testbed<'_>, rounds: Rounds, mib: u32) -> Result<Vec<Row>> {
    let both = super::warm_side_by_side(bed, true)?;
    let mut runs = Vec::new();
    for codec in CODECS {
        runs.extend(both.iter().map(|broker| (broker, Some(codec))));
    }
    Loads::new(bed, mib)?.in_rounds(&runs, rounds)
}

impl<'a> Loads<'a> {
    fn new(bed: &Testbed<'a>, mib: u32) -> Result<Loads<'a>> {
        let lines = bed.dir.join("lines");
        fs::write(&lines, log_lines())?;
        Ok(Loads { program: bed.program, tools: PerfTools { jars: bed.jars()? }, lines, mib })
    }

    /// Returns a row for each broker and codec in `runs`.
    fn in_rounds(&self, runs: &[(&Named, Option<&'static str>)], rounds: Rounds) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for &(&(server, _), codec) in runs {
            rows.push(Row { server, codec, us_per_mib: Vec::new(), pressures: Vec::new() });
        }

        for round in rounds.iter() {
            for (number, row) in round.order(rows.iter_mut().enumerate()) {
                let ((_, broker), codec) = runs[number];
                let topic = format!("cost-{}-{number}", round.number);
                let (us, pressure) = pressure::watch(|| self.measure(broker, &topic, codec))?;
                eprintln!("{round}  {}: {us:.0} us", row.title());
                if round.is_counted() {
                    row.us_per_mib.push(us);
                    row.pressures.push(pressure);
                }
            }
        }
        Ok(rows)
    }

    /// The broker's processor time for a MiB of uncompressed records, in microseconds.
    fn measure(&self, broker: &Server, topic: &str, codec: Option<&str>) -> Result<f64> {
        let bootstrap = &*broker.bootstrap;
        let topics = |rest: &[&str]| {
            Run::new(self.program).args(["topics", "--bootstrap", bootstrap]).args(rest).output()
        };
        topics(&["create", topic, "--partitions", "6"])?;
        let records = (u64::from(self.mib) << 20) / RECORD_BYTES as u64;

        let mut used_s = used_by(broker, || {
            self.tools.produce_lines(bootstrap, topic, records, &self.lines, codec.unwrap_or("none"))
        })?;
        if codec.is_none() {
            used_s =
                used_by(broker, || self.consume_in_groups(bootstrap, topic, records))? / f64::from(GROUPS);
        }
        topics(&["delete", topic])?;
        Ok(used_s * 1e6 / f64::from(self.mib))
    }

    fn consume_in_groups(&self, bootstrap: &str, topic: &str, records: u64) -> Result<()> {
        std::thread::scope(|scope| {
            let groups: Vec<_> =
                (0..GROUPS).map(|_| scope.spawn(|| self.tools.consume(bootstrap, topic, records))).collect();
            for group in groups {
                group.join().map_err(|_| anyhow!("a consumer's thread has panicked"))??;
            }
            Ok(())
        })
    }
}

/// The seconds of processor time that a broker uses during a load.
fn used_by(broker: &Server, load: impl FnOnce() -> Result<()>) -> Result<f64> {
    let before = processor_s(broker.pid());
    load()?;
    Ok(processor_s(broker.pid()) - before)
}

/// Records that can be compressed like those of an access log. The tool's own are random letters.
fn log_lines() -> String {
    let event = |number: u64| {
        let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!(
            r#"{{"trace":"{id:016x}","path":"/orders/{}","status":200,"ms":{}}},"#,
            id % 100_000,
            id % 997
        )
    };
    let line = |number: u64| {
        (20 * number..20 * (number + 1)).map(event).collect::<String>()[..RECORD_BYTES].to_owned()
    };
    (0..4096).map(line).collect::<Vec<_>>().join("\n")
}

impl Row {
    fn title(&self) -> String {
        match self.codec {
            Some(codec) => format!("produce {codec}, {}", self.server),
            None => format!("backlog, {}", self.server),
        }
    }

    fn median(&self) -> Option<f64> {
        median(self.us_per_mib.iter().copied())
    }
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![["", "to Kafka", "CPU us per MiB", "highest"].map(str::to_owned).to_vec()];
    for row in rows {
        let kafka = rows.iter().find(|other| other.codec == row.codec && other.server == KAFKA);
        let ratio = row.median().zip(kafka.and_then(Row::median)).map(|(own, kafka)| own / kafka);
        let highest = row.us_per_mib.iter().copied().reduce(f64::max);
        lines.push(vec![
            row.title(),
            cell(ratio, |ratio| format!("{ratio:.2}")),
            cell(row.median(), grouped),
            cell(highest, grouped),
        ]);
    }
    columns(&lines)
}
