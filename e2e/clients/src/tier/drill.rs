//! `cargo xtask tier --drill`: a cluster is lost again and again under two running applications, and restored from a real S3 server.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use chronik_faultfs::seed::Seed;
use chronik_rig::process::{Run, until};
use serde_json::Value;

use super::WITHIN;
use crate::cluster::{BROKERS, Cluster};
use crate::install::Places;
use crate::table::CLIENTS;

const SETTINGS: [&str; 5] = [
    "chronik.tier.all.topics=true",
    "chronik.tier.upload.interval.ms=1000",
    "chronik.restore.name=drill",
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=3",
];

fn now_ms() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}

fn json(cluster: &Cluster, group: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.chronik(&[group, "status", "--json"])?)?)
}

fn await_recovery_point(cluster: &Cluster) -> Result<()> {
    let since_ms = now_ms()?;
    until("the recovery point advances", WITHIN, || {
        let status = json(cluster, "tier")?;
        Ok(status["brokers"]
            .as_object()
            .context("no brokers")?
            .values()
            .any(|it| it["recoveryPointMs"].as_u64() > Some(since_ms)))
    })
}

/// Waits until Kafka Streams has copied all input, and checks that its deletions have reached the tier.
fn await_streamed(cluster: &Cluster, compare: impl Fn() -> Run) -> Result<()> {
    let mut result = String::new();
    let waited = until("Kafka Streams has copied all input", WITHIN, || {
        result = compare().may_fail().output()?.last_line();
        Ok(result.contains(" 0 missing"))
    });
    println!("Kafka Streams: {result}");
    waited?;

    let status = cluster.chronik(&["tier", "status", "--topic", "input.app-values-repartition", "--json"])?;
    ensure!(
        serde_json::from_str::<Value>(&status)?[0]["tier_start"].as_u64() > Some(0),
        "nothing was deleted: {status}"
    );
    Ok(())
}

pub fn run(places: &Places, program: &Path, dir: &Path, of_store: &[String], rounds: u32) -> Result<()> {
    crate::install(
        places,
        &Vec::from_iter(CLIENTS.iter().filter(|client| ["confluent", "java"].contains(&client.name))),
    )?;
    let start = |name: &str, more: &[String]| {
        Cluster::start(program, &dir.join(name), &[of_store, &SETTINGS.map(String::from), more].concat())
    };
    let application = |cluster: &Cluster, command: &str| {
        places.python("confluent_drill.py").args([command, &cluster.brokers.bootstrap])
    };
    let streams = |cluster: &Cluster| {
        let state = dir.join("streams").display().to_string();
        let args = ["repartition", "--bootstrap", &cluster.brokers.bootstrap, "input", &state, "streamed"];
        places.java("chronik.clients.Main").args(args).start()
    };

    let (mut cluster, mut seed) = (start("first", &[])?, Seed::new(now_ms()?));
    ["input", "output", "streamed"].iter().try_for_each(|topic| cluster.create(topic, 3))?;
    await_recovery_point(&cluster)?;
    let first = json(&cluster, "cluster")?["cluster"].as_str().context("no id")?.to_owned();
    let newest = [format!("chronik.restore.from={first}"), "chronik.restore.choice=newest".to_owned()];
    for round in 1..=rounds {
        let (mut working, time) =
            (application(&cluster, "work").start()?, Duration::from_millis(seed.between(500, 8000)));
        let mut streaming = streams(&cluster)?;
        working.wait_for_line(&["committed"])?;
        streaming.wait_for_line(&["copied"])?;
        std::thread::sleep(time);
        working.check_alive()?;
        streaming.check_alive()?;
        (1..=BROKERS).try_for_each(|broker| cluster.brokers.kill(broker))?;
        drop((working, streaming, cluster));
        let began = Instant::now();
        cluster = start("restored", &newest)?;
        println!("round {round}: killed after {time:.1?}, restored in {:.1?}", began.elapsed());
    }

    let streaming = streams(&cluster)?;
    await_streamed(&cluster, || application(&cluster, "compare"))?;
    drop(streaming);
    let result = application(&cluster, "check").output()?.last_line();
    println!("with transactions: {result}");

    await_recovery_point(&cluster)?;
    let earlier = [&newest[..], &[format!("chronik.restore.at={}", now_ms()?)]].concat();
    application(&cluster, "delete").output()?;
    await_recovery_point(&cluster)?;
    ensure!(application(&cluster, "check").output().is_err(), "the deletion has had no effect");
    let undone = start("earlier", &earlier)?;
    until("the objects are copied", WITHIN, || Ok(json(&undone, "tier")?["uncopiedPartitions"] == 0))?;
    let again = application(&undone, "check").output()?.last_line();
    println!("after a wrong DeleteRecords and a restore to the time before: {again}");
    ensure!(again == result, "the records differ");
    Ok(())
}
