//! Five brokers on small disks get a load that is more than one of them can hold: first without balancing, then with `auto`.
//!
//! The load has two stages. The first takes that disk beyond its limit, and the second would fill it. With `auto`, the second waits for
//! the moves that the first has caused, so that no result depends on the speed of the machine.

mod disks;
mod load;
mod moves;

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use chronik_client::{NewTopic, Resource, readable};
use chronik_logic_data::balance::{BalancePlan, DISK_LIMIT_PERCENT, DISK_TARGET_PERCENT};

use self::disks::{CAPACITY_BYTES, Disks, Usage};
use self::load::{BROKERS, BUSY, STAGE_SECONDS};
use self::moves::Moves;
use super::table::{Step, Table};
use super::watch::check_refusals;
use super::{Options, expect_message};
use crate::broker::{self, Peers};
use crate::client::ledger::Ledger;
use crate::client::report::Report;
use crate::client::verify::verify;
use crate::cluster::{Cluster, MIN_IN_SYNC, REPLICAS};
use crate::{PATIENCE, admin};

/// Times and rates are scaled down like the disks.
const SETTINGS: [&str; 5] = [
    "chronik.balance=off",
    "chronik.balance.interval.ms=1000",
    "chronik.balance.traffic.min.bytes.per.second=1024",
    "chronik.reassignment.bytes.per.second=2097152",
    "log.segment.delete.delay.ms=1000",
];
/// Without balancing, nothing is measured, and the same records are written this many times as fast.
const SPEED_UP: u64 = 8;
/// The busiest leader may have this percentage of the mean traffic.
const BUSIEST_PERCENT_MAX: u64 = 120;

pub async fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let (disks, mut cluster) = start(options, &dir.join("off")).await?;
    without_balancing(&mut cluster, table).await.context("without balancing")?;
    drop((cluster, disks));
    let (_disks, mut cluster) = start(options, &dir.join("auto")).await?;
    with_balancing(&mut cluster, table).await.context("with balancing")
}

async fn start(options: &Options, dir: &Path) -> Result<(Disks, Cluster)> {
    let mut settings = Vec::from(SETTINGS.map(str::to_owned));
    settings.extend([format!("min.insync.replicas={MIN_IN_SYNC}"), disks::reserve_setting()]);
    settings.extend(options.set.iter().cloned());
    let mut disks = Disks::default();
    let mut cluster = Cluster::new(&options.program, dir, &settings)?;
    cluster.topics.clear();
    cluster.broker(1).peers = Peers::Listener;
    for id in 1..=BROKERS {
        disks.mount(&cluster.broker(id).data())?;
        cluster.add()?;
    }
    cluster.wait_until_well(PATIENCE).await?;
    load::create_topics(&mut cluster).await?;
    Ok((disks, cluster))
}

async fn without_balancing(cluster: &mut Cluster, table: &mut Table) -> Result<()> {
    println!("  without balancing");
    let begun = Instant::now();
    load::finish(load::start(0, SPEED_UP, begun)).await?;
    let percent = Usage::of(cluster).await?.percent(BUSY);
    ensure!(percent > DISK_LIMIT_PERCENT, "the disk of broker {BUSY} has only reached {percent}%");
    new_topic_avoids_full_disk(cluster).await?;
    decommission_is_refused(cluster).await?;

    let _load = load::start(1, SPEED_UP, begun);
    let is_full = async |_: &Cluster| {
        let status = admin::call(BUSY, "GET", "/v1/cluster", "").await?;
        ensure!(status["produceRefused"].is_string(), "it has room");
        Ok(())
    };
    cluster.until("a disk is full", PATIENCE, is_full).await?;
    table.heading(&format!(
        "  without balancing, broker {BUSY} refuses producers: {}",
        Usage::of(cluster).await?
    ));
    Ok(())
}

async fn new_topic_avoids_full_disk(cluster: &mut Cluster) -> Result<()> {
    // This refreshes the reports.
    admin::call(BUSY, "GET", "/v1/balance", "").await?;
    let topic = NewTopic {
        name: "new".to_owned(),
        partitions: Some(2 * i32::from(BROKERS)),
        replication_factor: Some(REPLICAS as i16),
        configs: Vec::new(),
    };
    load::connect(cluster).await?.create_topic(&topic).await?;
    let describe = async |cluster: &Cluster| Ok(cluster.connect().await?.topic(&topic.name).await?);
    for p in cluster.until("the topic is known", PATIENCE, describe).await?.partitions {
        ensure!(!p.replicas.contains(&i32::from(BUSY)), "a new topic is placed on the full disk: {p:?}");
    }
    Ok(())
}

async fn decommission_is_refused(cluster: &mut Cluster) -> Result<()> {
    // Then broker 2 would get all busy partitions that it does not have yet.
    cluster.tools.run("cluster cordon 3").await?;
    let Err(refusal) = cluster.tools.run(&format!("cluster decommission {BUSY} --no-wait")).await else {
        bail!("a decommission that cannot fit has begun");
    };
    expect_message(&refusal.to_string(), "MiB to move do not fit on the other brokers")?;
    let progress = admin::call(BUSY, "GET", &format!("/v1/brokers/{BUSY}/decommission"), "").await?;
    ensure!(progress["requested"] == false, "a refused decommission has begun: {progress}");
    Ok(())
}

async fn with_balancing(cluster: &mut Cluster, table: &mut Table) -> Result<()> {
    println!("  with chronik.balance=auto, for {} s", STAGE_SECONDS.iter().sum::<u64>());
    let auto = [("chronik.balance".to_owned(), Some("auto".to_owned()))];
    load::connect(cluster).await?.alter_configs(&Resource::ClusterDefault, &auto).await?;
    let (busiest_before, copied_before) =
        (load::busiest_leader_percent(cluster).await?, cluster.copied_bytes().await);
    let begun = Instant::now();
    let (moves, mut ledgers) = (Moves::watch(begun), Vec::new());
    for stage in 0..STAGE_SECONDS.len() {
        ledgers.extend(load::finish(load::start(stage, 1, begun)).await?);
        cluster.until("no disk is above its limit", PATIENCE, is_relieved).await?;
    }
    let (during_us, moves) = (0..begun.elapsed().as_micros() as u64, moves.finish());
    let moved_bytes = cluster.copied_bytes().await.saturating_sub(copied_before);
    table.add(
        &Step { name: "with chronik.balance=auto", during_us, moved_bytes, silence_goal: None },
        &ledgers,
    );
    moves::latencies(&moves, &ledgers)?.iter().for_each(|line| table.heading(&format!("    {line}")));

    let usage = Usage::of(cluster).await?;
    let least = |percent: u64| readable(usage.busy_bytes().saturating_sub(CAPACITY_BYTES * percent / 100));
    table.heading(&format!("    disks: {usage}"));
    table.heading(&format!(
        "    the moved replicas have grown to {}; at least {} had to move for {DISK_LIMIT_PERCENT}%, {} for {DISK_TARGET_PERCENT}%",
        readable(usage.moved_bytes()),
        least(DISK_LIMIT_PERCENT),
        least(DISK_TARGET_PERCENT),
    ));
    let is_even = async |cluster: &Cluster| {
        let percent = load::busiest_leader_percent(cluster).await?;
        ensure!(percent <= BUSIEST_PERCENT_MAX, "the busiest has {percent}% of the mean");
        Ok(percent)
    };
    let busiest = cluster.until("the leaders' traffic is even", PATIENCE, is_even).await?;
    table.heading(&format!(
        "    the busiest leader: {busiest}% of the mean traffic, {busiest_before}% before"
    ));
    let records = check_records(&ledgers).await?;
    table.heading(&format!("    no producer was refused, and all {records} records were read back"));
    Ok(())
}

async fn is_relieved(cluster: &Cluster) -> Result<()> {
    let plan: BalancePlan = serde_json::from_value(admin::call(BUSY, "GET", "/v1/balance", "").await?)?;
    ensure!(!plan.is_blocked && plan.moving == 0, "{} moves; {:?}", plan.moving, plan.obstacles);
    let usage = Usage::of(cluster).await?;
    ensure!((1..=BROKERS).all(|id| usage.percent(id) < DISK_LIMIT_PERCENT), "{usage}; {:?}", plan.obstacles);
    Ok(())
}

/// Returns their number.
async fn check_records(ledgers: &[Ledger]) -> Result<u64> {
    check_refusals(ledgers)?;
    let mut records = 0;
    for ledger in ledgers {
        let report = Report::new(ledger, Some(verify(&broker::servers(), ledger, PATIENCE).await?));
        let was_refused = report.errors.contains_key("KAFKA_STORAGE_ERROR");
        ensure!(report.is_good() && !was_refused, "{}: {report}", report.topic);
        records += report.acknowledged;
    }
    Ok(records)
}
