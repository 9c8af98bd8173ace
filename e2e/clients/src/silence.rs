//! `cargo xtask clients --silent-broker`: how long clients wait for a broker whose connections stay open, as those of a lost machine
//! do. Each broker is frozen in turn, so that every client loses a leader and its group's coordinator.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_rig::process::until;
use rustix::process::{Signal, kill_process};

use super::cluster::{BROKERS, Cluster};
use super::report::Report;
use super::table::Client;
use super::tests::Tests;
use super::work::Work;
use super::{PARTITIONS, Places};

/// The client, its file of settings, and those that the manual advises.
const SHORTER_TIMEOUTS: [(&str, &str, &str); 2] = [
    ("java", "client.properties", "request.timeout.ms=10000\n"),
    ("confluent", "librdkafka.properties", "socket.timeout.ms=10000\n"),
];
const WITHIN: Duration = Duration::from_secs(240);
/// More than can be under way when a broker is frozen.
const RECORDS: u32 = 10;

/// How long it took until a client made progress in all partitions again.
#[derive(Clone, Copy, Default)]
struct Pause {
    producer: Option<Duration>,
    consumer: Option<Duration>,
}

pub fn is_measured(client: &Client) -> bool {
    SHORTER_TIMEOUTS.iter().any(|(name, ..)| *name == client.name)
}

pub fn measure(places: &Places, clients: &[&Client], bin: &Path, dir: &Path, report: &Report) -> Result<()> {
    let cluster = Cluster::start(bin, dir, &[])?;
    let tests = || Tests::new(places, &cluster.brokers.bootstrap, dir.to_owned(), Vec::new(), report);
    let (mut default, mut advised) = (tests()?, tests()?);
    default.prefix = "default".to_owned();
    advised.prefix = "advised".to_owned();
    advised.settings_dir = Some(dir.to_owned());
    std::fs::write(dir.join("mechanism"), "none")?;
    for (_, file, settings) in SHORTER_TIMEOUTS {
        std::fs::write(dir.join(file), settings)?;
    }

    let (mut names, mut working) = (Vec::new(), Vec::new());
    for client in clients {
        for tests in [&default, &advised] {
            names.push(format!("{:10} {}", client.name, tests.prefix));
            working.push(Work::begin(tests, client, 1, |topic| cluster.create(topic, PARTITIONS))?);
        }
    }

    println!(
        "frozen  client     settings  producer  consumer (seconds; a consumer also waits for its producer)"
    );
    for broker in 1..=BROKERS {
        working.iter_mut().try_for_each(|work| work.make_progress("with all brokers"))?;
        let pid = cluster.brokers.pid(broker)?;
        kill_process(pid, Signal::STOP)?;
        let pauses = time_pauses(&mut working);
        kill_process(pid, Signal::CONT)?;

        for (name, pause) in names.iter().zip(pauses?) {
            let [producer, consumer] =
                [pause.producer, pause.consumer].map(|time| time.unwrap_or(WITHIN).as_secs_f64());
            println!("{broker:6}  {name}   {producer:8.1}  {consumer:8.1}");
        }
        cluster.await_in_sync()?;
    }

    for work in working {
        work.conclude()?.conclude()?;
    }
    cluster.brokers.stop()
}

fn time_pauses(working: &mut [Work<'_, '_>]) -> Result<Vec<Pause>> {
    let begun = Instant::now();
    let mut goals = Vec::new();
    for work in working.iter_mut() {
        goals.push(work.progress()?.into_iter().max().unwrap_or(0) + RECORDS);
    }

    let mut pauses = vec![Pause::default(); working.len()];
    until("all clients continue", WITHIN, || {
        for ((work, goal), pause) in working.iter_mut().zip(&goals).zip(&mut pauses) {
            let progress = work.progress()?;
            let (acknowledged, read) = progress.split_at(PARTITIONS as usize);
            let reached = |counts: &[u32]| counts.iter().all(|count| count >= goal).then(|| begun.elapsed());
            pause.producer = pause.producer.or(reached(acknowledged));
            pause.consumer = pause.consumer.or(reached(read));
        }
        Ok(pauses.iter().all(|pause| pause.producer.is_some() && pause.consumer.is_some()))
    })?;
    Ok(pauses)
}
