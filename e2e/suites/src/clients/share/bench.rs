//! `cargo xtask share --bench`: Java's share consumers work on the same backlog in one broker of Kafka and in one of Chronik.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::server::Server;

use super::super::install::Places;
use crate::bench::host::{Disk, machine};
use crate::bench::perf_tools::PerfTools;

const TOPIC: &str = "backlog";
const PARTITIONS: &str = "4";
const RECORDS: u64 = 20_000_000;
const RECORD_BYTES: u64 = 100;
/// Consumers, and records in each acknowledgement.
const ROWS: [(u32, u32); 4] = [(1, 1), (16, 1), (1, 500), (16, 500)];

pub fn run(root: &Path, places: &Places, program: &Path, dir: &Path, settings: &[String]) -> Result<()> {
    let (disk, jars) = (Disk::below(dir)?, kafka::fetch_jars(root)?);
    let mut servers = [
        kafka::start(&jars, &dir.join("kafka"), &[])?,
        Server::chronik(program, &dir.join("chronik"), settings)?,
    ];
    let chronik = |server: &Server, args: &[&str]| {
        Run::new(program).args(args).args(["--bootstrap", &server.bootstrap]).output()
    };
    for server in &mut servers {
        server.wait_ready()?;
        chronik(server, &["topics", "create", TOPIC, "--partitions", PARTITIONS])?;
        PerfTools { jars: &jars }.produce(&server.bootstrap, TOPIC, RECORDS, RECORD_BYTES)?;
    }
    rustix::fs::sync();
    let measure = |server: &Server, group: &str, (consumers, per_poll): (u32, u32)| {
        chronik(server, &["configs", "alter", "--group", group, "-c", "share.auto.offset.reset=earliest"])?;
        let java = places.java_with(&["-Xmx2G"], "chronik.clients.Main").limit(Duration::from_secs(300));
        let run = java.args([
            "share-bench",
            "--bootstrap",
            &server.bootstrap,
            "--records",
            &RECORDS.to_string(),
            TOPIC,
            group,
        ]);
        let output = run.args([consumers.to_string(), per_poll.to_string()]).output()?.text();
        let result = output.lines().find_map(|line| line.strip_prefix("result ")).context("no result")?;
        match result.split(' ').map(str::parse).collect::<Result<Vec<f64>, _>>()?[..] {
            [rate, p50, p99] => Ok([rate, p50, p99]),
            _ => bail!("an unexpected result: {result}"),
        }
    };
    // For Kafka's compiler.
    measure(&servers[0], "warm-up", ROWS[1])?;
    println!(
        "\n{}\n{PARTITIONS} partitions, records of {RECORD_BYTES} bytes; times are those of commitSync\n",
        machine(&disk)
    );
    println!("consumers  per ack  server              records/s          p50 ms          p99 ms");
    for row @ (consumers, per_poll) in ROWS {
        let group = format!("{consumers}-by-{per_poll}");
        let (of_kafka, own) = (
            measure(&servers[0], &group, row).context("Kafka")?,
            measure(&servers[1], &group, row).context("Chronik")?,
        );
        let ([rate, p50, p99], [by_rate, by_p50, by_p99]) = (own, [0, 1, 2].map(|at| own[at] / of_kafka[at]));
        println!(
            "{consumers:9}  {per_poll:7}  Kafka    {:12.0}          {:6.2}          {:6.2}",
            of_kafka[0], of_kafka[1], of_kafka[2]
        );
        println!(
            "{:18}  Chronik  {rate:12.0} ({by_rate:.2}x)  {p50:6.2} ({by_p50:.2}x)  {p99:6.2} ({by_p99:.2}x)",
            ""
        );
    }
    Ok(())
}
