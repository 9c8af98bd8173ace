//! A producer, Kafka Streams and a consumer group move from Kafka to Chronik, and each record counts exactly once.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use chronik_rig::process::{Running, until};

use super::WITHIN;
use super::clients::{Clients, await_next};
use super::cluster::Cluster;
use super::commands::Link;

/// What `Application.java` prints when all of its parts have worked.
const PROGRESS: [&str; 3] = ["purged", "purged", "consumed "];
/// The numbers that the producer writes. On Kafka, it is stopped long before.
const ON_KAFKA_MAX: u32 = 1_000_000;
const ON_CHRONIK: u32 = 300;

pub fn run(program: &Path, clients: &Clients, kafka: &Cluster, chronik: &Cluster) -> Result<()> {
    let began = Instant::now();
    let link = Link { program, bootstrap: chronik.bootstrap.clone(), name: "app" };
    let mut before = start(clients, "on-kafka", kafka, 0..ON_KAFKA_MAX)?;
    await_next(&mut before, &PROGRESS).context("on Kafka")?;
    // Streams deletes the records of its repartition topic that it has processed, without waiting for the link.
    link.create(&kafka.bootstrap).args(["--skip-deleted"]).output()?;
    link.await_caught_up()?;
    // A pause makes that happen, as a restart of a broker would.
    link.command("pause").output()?;
    await_next(&mut before, &PROGRESS).context("on Kafka, with the link")?;
    link.command("resume").output()?;
    link.await_caught_up().context("after a pause")?;

    before.stop()?;
    let on_kafka = Printed::by(&before)?;
    let (last, stopped_ms) = *on_kafka.acknowledged.last().context("nothing was written to Kafka")?;
    let promoting = Instant::now();
    let promoted = link.command("promote").output()?.text();
    let promotion = promoting.elapsed();
    let end = last + 1 + ON_CHRONIK;
    let mut after = start(clients, "on-chronik", chronik, last + 1..end)?;
    print!("{promoted}");

    after.wait_for_line(&[&format!("acknowledged {} ", end - 1)])?;
    let check_results = || clients.program(&["results", &chronik.bootstrap, &end.to_string()]).output();
    check_results().with_context(|| after.tail())?;
    until("the group has consumed all numbers", WITHIN, || {
        after.check_alive()?;
        Ok(on_kafka.consumed.len() + Printed::by(&after)?.consumed.len() >= end as usize)
    })?;
    after.stop()?;
    // Nothing may have come after the last result.
    check_results()?;
    let on_chronik = Printed::by(&after)?;
    let mut consumed = [on_kafka.consumed, on_chronik.consumed].concat();
    consumed.sort_unstable();
    let wrong = (0..).zip(&consumed).find(|(expected, number)| expected != *number || *expected == end);
    if let Some((expected, number)) = wrong {
        bail!("the group has consumed {number} {}", if *number < expected { "twice" } else { "after a gap" });
    }

    let (_, started_ms) = on_chronik.acknowledged.first().context("nothing was written to Chronik")?;
    println!(
        "Streams and a group have processed {end} records exactly once, {} of them written to Kafka ({:.0?})",
        last + 1,
        began.elapsed()
    );
    println!(
        "nobody could write for {:.1?} (goal: under 5s), with the start of a JVM; promote took {promotion:.1?}",
        Duration::from_millis(started_ms.saturating_sub(stopped_ms))
    );
    Ok(())
}

/// Starts the application with an empty state directory. Its producer writes these numbers.
fn start(clients: &Clients, name: &str, cluster: &Cluster, numbers: Range<u32>) -> Result<Running> {
    let [first, end] = [numbers.start, numbers.end].map(|number| number.to_string());
    let state = clients.dir.join(name);
    clients.start(name, &["application", &cluster.bootstrap, &first, &end, &state.to_string_lossy()])
}

/// What the application has printed.
#[derive(Default)]
struct Printed {
    /// Numbers, each with its time in milliseconds.
    acknowledged: Vec<(u32, u64)>,
    consumed: Vec<u32>,
}

impl Printed {
    fn by(application: &Running) -> Result<Printed> {
        let (output, mut printed) = (application.output(), Printed::default());
        for line in output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            match Vec::from_iter(line.split(' '))[..] {
                ["acknowledged", number, ms] => printed.acknowledged.push((number.parse()?, ms.parse()?)),
                ["consumed", number] => printed.consumed.push(number.parse()?),
                _ => {}
            }
        }
        Ok(printed)
    }
}
