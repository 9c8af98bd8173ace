//! `cargo xtask link --bench`: a link, and then MirrorMaker 2, copy the same backlog from one node of Kafka to one broker of
//! Chronik.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::process::{Run, Running, until};
use chronik_rig::server::Server;
use serde_json::Value;

use super::Args;
use super::commands::Link;
use crate::bench::host::{Disk, machine, processor_s};
use crate::bench::perf_tools::PerfTools;
use crate::bench::table::columns;

const TOPIC: &str = "backlog";
const PARTITIONS: usize = 12;
const RECORD_BYTES: u64 = 1024;
const COPY_LIMIT: Duration = Duration::from_secs(1200);
/// Between two looks at the copy, which take processor time from it.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Large fetches and batches, and several requests in flight.
const MIRROR_MAKER: [&str; 13] = [
    "clusters=kafka,chronik",
    "kafka->chronik.enabled=true",
    "chronik->kafka.emit.heartbeats.enabled=false",
    "plugin.discovery=service_load",
    "scheduled.rebalance.max.delay.ms=0",
    "kafka.consumer.max.poll.records=4000",
    "kafka.consumer.receive.buffer.bytes=-1",
    "chronik.producer.batch.size=524288",
    "chronik.producer.linger.ms=50",
    "chronik.producer.send.buffer.bytes=-1",
    "chronik.producer.enable.idempotence=true",
    "chronik.producer.max.in.flight.requests.per.connection=5",
    // By default it writes a record to Kafka for every 100 that it copies.
    "offset.lag.max=10000",
];
/// The prefixes of its settings `replication.factor`.
const MIRROR_MAKER_TOPICS: [&str; 7] = [
    "",
    "checkpoints.topic.",
    "heartbeats.topic.",
    "offset-syncs.topic.",
    "offset.storage.",
    "status.storage.",
    "config.storage.",
];

/// The progress of a copy at one moment.
struct Sample {
    at: Instant,
    records: u64,
    /// Of the broker and of MirrorMaker, since their start.
    processor_s: [f64; 2],
}

/// How a copy went after its first quarter, which is for starting and warming up.
struct Figures {
    /// In 2^20 bytes of values, like the other benchmarks.
    mb_per_second: f64,
    /// For each GiB, of the broker and of MirrorMaker.
    processor_s: [f64; 2],
}

struct Destination<'a> {
    program: &'a Path,
    tools: &'a PerfTools<'a>,
    broker: Server,
    /// The size of the backlog.
    records: u64,
}

pub fn run(root: &Path, args: &Args, program: &Path, jars: &Path, dir: &Path) -> Result<()> {
    let disk = Disk::below(dir)?;
    let mirror_maker_jars = kafka::fetch_mirror_maker(root)?;
    let mut source = kafka::start(jars, &dir.join("kafka"), &[])?;
    let mut broker = Server::chronik(program, &dir.join("chronik"), &args.place.set)?;
    broker.wait_ready().context("Chronik")?;
    source.wait_ready().context("Kafka")?;
    let (tools, records) = (PerfTools { jars }, (args.mib << 20) / RECORD_BYTES);
    let create = ["topics", "create", TOPIC, "--partitions", &PARTITIONS.to_string()];
    Run::new(program).args(create).args(["--bootstrap", &source.bootstrap]).output()?;
    tools.produce(&source.bootstrap, TOPIC, records, RECORD_BYTES)?;
    // So that neither is the first to read from this Kafka.
    tools.consume(&source.bootstrap, TOPIC, records)?;
    let link = Link { program, bootstrap: broker.bootstrap.clone(), name: TOPIC };
    let mut destination = Destination { program, tools: &tools, broker, records };

    rustix::fs::sync();
    link.create(&source.bootstrap).output()?;
    let of_link = destination.measure(TOPIC, None).context("the link")?;
    link.command("promote").output()?;

    rustix::fs::sync();
    let tasks = machine(&disk).cpus.min(PARTITIONS);
    let mut mirror_maker =
        start_mirror_maker(&mirror_maker_jars, dir, [&source, &destination.broker], tasks)?;
    let of_mirror_maker =
        destination.measure(&format!("kafka.{TOPIC}"), Some(&mut mirror_maker)).context("MirrorMaker")?;

    println!("\n{}", machine(&disk));
    println!(
        "{} MiB in records of {RECORD_BYTES} bytes, {PARTITIONS} partitions, {tasks} tasks of MirrorMaker; \
         without the first quarter of each copy\n",
        args.mib
    );
    print!("{}", table(&of_link, &of_mirror_maker));
    Ok(())
}

/// With the heap and the collector of Kafka's start scripts.
fn start_mirror_maker(jars: &Path, dir: &Path, [from, to]: [&Server; 2], tasks: usize) -> Result<Running> {
    let mut settings = MIRROR_MAKER.map(str::to_owned).to_vec();
    settings.extend(MIRROR_MAKER_TOPICS.map(|topic| format!("{topic}replication.factor=1")));
    settings.extend([
        format!("kafka.bootstrap.servers={}", from.bootstrap),
        format!("chronik.bootstrap.servers={}", to.bootstrap),
        format!("kafka->chronik.topics={TOPIC}"),
        format!("tasks.max={tasks}"),
    ]);
    let properties = dir.join("mirror-maker.properties");
    fs::write(&properties, settings.join("\n") + "\n")?;
    Run::new("java")
        .args(["-Xmx2G", "-XX:+UseG1GC", "-Dlog4j2.level=INFO", "-cp", &format!("{}/*", jars.display())])
        .args(["org.apache.kafka.connect.mirror.MirrorMaker".as_ref(), properties.as_os_str()])
        .args(["--clusters", "chronik"])
        .start_with_log(&dir.join("mirror-maker.log"))
}

impl Destination<'_> {
    /// Watches the copy until it is complete, and reads it back.
    fn measure(&mut self, topic: &str, mut copier: Option<&mut Running>) -> Result<Figures> {
        let first = self.await_records(topic, self.records / 4, copier.as_deref_mut())?;
        let last = self.await_records(topic, self.records, copier)?;
        ensure!(last.records == self.records, "{} of {} records have arrived", last.records, self.records);
        ensure!(first.records < last.records, "the backlog is too small to be measured");
        self.tools.consume(&self.broker.bootstrap, topic, self.records)?;
        let mb = ((last.records - first.records) * RECORD_BYTES) as f64 / f64::from(1 << 20);
        Ok(Figures {
            mb_per_second: mb / (last.at - first.at).as_secs_f64(),
            processor_s: [0, 1].map(|at| (last.processor_s[at] - first.processor_s[at]) * 1024.0 / mb),
        })
    }

    fn await_records(&mut self, topic: &str, least: u64, mut copier: Option<&mut Running>) -> Result<Sample> {
        let mut records = 0;
        until("the records arrive", COPY_LIMIT, || {
            std::thread::sleep(LOOK_EVERY);
            self.broker.check_alive()?;
            copier.as_deref_mut().map_or(Ok(()), Running::check_alive)?;
            records = self.records_in(topic)?;
            Ok(records >= least)
        })?;
        let of_copier = copier.map_or(0.0, |copier| processor_s(copier.pid()));
        Ok(Sample { at: Instant::now(), records, processor_s: [processor_s(self.broker.pid()), of_copier] })
    }

    /// 0 while there is no such topic.
    fn records_in(&self, topic: &str) -> Result<u64> {
        let describe = ["topics", "describe", topic, "--json", "--bootstrap", &self.broker.bootstrap];
        let output = Run::new(self.program).args(describe).may_fail().output()?;
        let described: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        Ok(described["partitions"].as_array().into_iter().flatten().filter_map(|it| it["end"].as_u64()).sum())
    }
}

fn table(link: &Figures, mirror_maker: &Figures) -> String {
    let sum = |figures: &Figures| figures.processor_s.iter().sum::<f64>();
    let line = |name: &str, figures: &Figures| {
        let [broker, copier] = figures.processor_s;
        let seconds = [broker, copier, sum(figures)].map(|seconds| format!("{seconds:.2}"));
        [&[name.to_owned(), format!("{:.1}", figures.mb_per_second)][..], &seconds].concat()
    };
    let head = ["", "MB/s", "CPU s/GiB: Chronik", "MirrorMaker", "both"].map(str::to_owned).to_vec();
    format!(
        "{}\nthe link has {:.2} times the rate of MirrorMaker (goal: 2), with {:.2} times its processor time\n",
        columns(&[head, line("link", link), line("MirrorMaker 2", mirror_maker)]),
        link.mb_per_second / mirror_maker.mb_per_second,
        sum(link) / sum(mirror_maker),
    )
}
