//! `cargo xtask share`: the share consumers of Java, franz-go and librdkafka work through a queue together, while they and the
//! brokers are killed.

mod history;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::process::{Running, until};
use chronik_rig::workspace::{build, target_dir};

use self::history::History;
use super::PARTITIONS;
use super::cluster::{BROKERS, Cluster};
use super::install::Places;
use super::table::CLIENTS;
use super::tools::Tools;
use chronik_rig::place::Place;

const WORKERS: [&str; 3] = ["java", "franz-go", "confluent"];
const TOPIC: &str = "queue.franz-go.idempotent";
const GROUP: &str = "workers";
const DEAD_LETTERS: &str = "dlq.workers";
/// Each worker has this many more records confirmed after a disturbance.
const PROGRESS: usize = 30;
const WITHIN: Duration = Duration::from_secs(180);
/// Locks and sessions end within seconds.
const SETTINGS: [&str; 9] = [
    "offsets.topic.num.partitions=2",
    "share.coordinator.state.topic.num.partitions=2",
    "group.share.min.record.lock.duration.ms=1000",
    "group.share.record.lock.duration.ms=2000",
    "group.share.min.heartbeat.interval.ms=500",
    "group.share.heartbeat.interval.ms=500",
    "group.share.min.session.timeout.ms=5000",
    "group.share.session.timeout.ms=5000",
    "errors.deadletterqueue.auto.create.topics.enable=true",
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    place: Place,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = target_dir(root);
    let program = args.place.program(|| build(root, "chronik"))?;
    let (dir, places) = (args.place.run_dir(&target.join("share"))?, Places::new(root, &target));
    super::install(&places, &Vec::from_iter(CLIENTS.iter().filter(|client| WORKERS.contains(&client.name))))?;
    test(&places, &program, &dir, &args.place.set).with_context(|| format!("kept: {}", dir.display()))?;
    Ok(fs::remove_dir_all(dir)?)
}

fn test(places: &Places, program: &Path, dir: &Path, more: &[String]) -> Result<()> {
    let began = Instant::now();
    let mut cluster =
        Cluster::start(program, &dir.join("cluster"), &[&SETTINGS.map(String::from), more].concat())?;
    let bootstrap = cluster.brokers.bootstrap.clone();
    cluster.create(TOPIC, PARTITIONS)?;
    let dead_letters = format!("errors.deadletterqueue.topic.name={DEAD_LETTERS}");
    cluster.chronik(&[
        "configs",
        "alter",
        "--group",
        GROUP,
        "-c",
        "share.auto.offset.reset=earliest",
        "-c",
        &dead_letters,
    ])?;
    let produce = ["produce", "--bootstrap", &bootstrap, "--partitions", &PARTITIONS.to_string(), TOPIC];
    let mut producer = places.go("franz-go").args(produce).start()?;
    let programs =
        [places.java("chronik.clients.Main"), places.go("franz-go"), places.python("confluent_worker.py")];
    let workers = programs.map(|run| run.args(["work", "--bootstrap", &bootstrap, TOPIC, GROUP]).start());
    let (mut workers, mut history) = (workers.into_iter().collect::<Result<Vec<_>>>()?, History::default());

    make_progress(&mut workers, &mut history).context("at first")?;
    for (number, broker) in (1..=BROKERS).enumerate() {
        cluster.brokers.kill(broker)?;
        make_progress(&mut workers, &mut history).with_context(|| format!("without broker {broker}"))?;
        history.hear(number, &workers[number].kill()?)?;
        workers[number].start_again()?;
        cluster.restart(broker)?;
        make_progress(&mut workers, &mut history).with_context(|| format!("with broker {broker} again"))?;
        println!(
            "broker {broker} and the worker of {} were killed ({:.0?})",
            WORKERS[number],
            began.elapsed()
        );
    }
    producer.stop()?;
    until("the queue is empty", WITHIN, || Ok(cluster.lag(GROUP).is_ok_and(|lag| lag == 0)))?;
    for (number, worker) in workers.iter_mut().enumerate() {
        history.hear(number, &worker.stop()?)?;
    }
    let read = |topic| cluster.chronik(&["consume", "--topic", topic, "--format", "json"]);
    println!("{} ({:.0?})", history.check(&read(TOPIC)?, &read(DEAD_LETTERS)?)?, began.elapsed());

    let tools = Tools { places, bootstrap: &bootstrap, topic: TOPIC };
    println!("{} ({:.0?})", tools.run_for_share_groups()?, began.elapsed());
    cluster.brokers.stop()
}

fn make_progress(workers: &mut [Running], history: &mut History) -> Result<()> {
    let mut listen = || {
        workers
            .iter_mut()
            .enumerate()
            .try_for_each(|(number, worker)| history.hear(number, &worker.new_lines()?))?;
        anyhow::Ok(history.confirmed_by)
    };
    let (before, mut now) = (listen()?, [0; WORKERS.len()]);
    let waited = until("all workers have records confirmed", WITHIN, || {
        now = listen()?;
        Ok(now.iter().zip(before).all(|(now, before)| *now >= before + PROGRESS))
    });
    ensure!(waited.is_ok(), "{waited:?}: {WORKERS:?} went from {before:?} to {now:?}");
    Ok(())
}
