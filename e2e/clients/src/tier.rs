//! `cargo xtask tier`: real clients read from a real S3 server while brokers are killed, and wrong settings are named.

mod drill;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::conda::SEAWEEDFS;
use chronik_rig::process::{Run, until};
use chronik_rig::s3::{KEYS, S3};
use chronik_rig::workspace::{build, build_dist, target_dir};
use serde_json::Value;

use super::cluster::{BROKERS, Cluster};
use super::install::Places;
use super::report::Report;
use super::table::{CLIENTS, Client};
use super::tests::Tests;
use chronik_rig::credentials::{Authority, replace};
use chronik_rig::place::Place;

const READERS: [&str; 3] = ["java", "confluent", "franz-go"];
const TOPIC: &str = "tiered.franz-go.idempotent";
/// About 12 MiB.
const RECORDS: u32 = 60_000;
const WITHIN: Duration = Duration::from_secs(120);
const SETTINGS: [&str; 7] = [
    "chronik.tier.all.topics=true",
    "chronik.tier.upload.interval.ms=300",
    "log.local.retention.bytes=131072",
    "log.segment.bytes=1048576",
    "log.retention.check.interval.ms=200",
    // So that each read takes seconds.
    "chronik.tier.memory.bytes=8388608",
    "remote.log.manager.fetch.max.bytes.per.second=4000000",
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    place: Place,
    /// Instead, measure reads, rebuilds and restores with up to this many GiB, and count requests
    #[arg(long, value_name = "GIB", num_args = 0..=1, default_missing_value = "10")]
    measure: Option<u32>,
    /// Instead, kill and restore a cluster this many times under a running application, and undo a deletion
    #[arg(long, value_name = "ROUNDS", num_args = 0..=1, default_missing_value = "10", conflicts_with = "measure")]
    drill: Option<u32>,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let (target, server) = (target_dir(root), SEAWEEDFS.program(root)?);
    let program = args
        .place
        .program(|| if args.measure.is_some() { build_dist(root) } else { build(root, "chronik") })?;
    let dir = args.place.run_dir(&target.join("tier"))?;
    let authority = Authority::new(&dir, "store-authority")?;
    let certificate = authority.issue("store", 1)?;
    let start = || S3::start(&server, &dir.join("s3"), Some(&certificate));
    let store = if args.measure.is_some() { chronik_bench::tier::in_background(start) } else { start() }?;
    match (args.measure, args.drill) {
        (Some(gib), _) => chronik_bench::tier::run(root, &program, &dir, &store, &args.place.set, gib)?,
        (None, Some(rounds)) => {
            let settings =
                [store.settings(&format!("http://{}", store.address)), args.place.set.clone()].concat();
            drill::run(&Places::new(root, &target), &program, &dir, &settings, rounds)?;
        }
        (None, None) => {
            fs::write(dir.join("ca.crt"), &authority.certificate)?;
            let mut settings = store.settings(&format!("https://{}", store.tls_address));
            settings.push(format!("chronik.tier.ca.file={}", dir.join("ca.crt").display()));
            check_wrong_settings(&program, &settings)?;
            let all = [&settings[..], &SETTINGS.map(String::from), &args.place.set].concat();
            // The records stay on the brokers until the right key is back.
            replace(&store.keys_dir.join(KEYS[1].0), "wrong-s3cr3t")?;
            let cluster = Cluster::start(&program, &dir.join("cluster"), &all)?;
            read_over_failovers(&Places::new(root, &target), cluster, &store)?;
        }
    }
    drop(store);
    Ok(fs::remove_dir_all(dir)?)
}

fn check_wrong_settings(program: &Path, settings: &[String]) -> Result<()> {
    for (wrong, words) in [
        ("chronik.tier.url=s3://another", "the bucket does not exist"),
        ("chronik.tier.ca.file=", "certificate"),
        ("chronik.tier.credentials=/nowhere", "needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
    ] {
        let key = wrong.split_inclusive('=').next().unwrap_or_default();
        let others = settings.iter().map(String::as_str).filter(|setting| !setting.starts_with(key));
        let set = others.chain([wrong]).flat_map(|setting| ["--set", setting]);
        let said = Run::new(program).args(["tier", "clusters"]).args(set).may_fail().output()?.stderr;
        ensure!(said.contains(words), "with {wrong}: {said}");
    }
    Ok(())
}

/// The bytes that each broker has read from the store.
fn downloaded(cluster: &Cluster) -> Result<Vec<f64>> {
    let of = |broker| Ok(cluster.brokers.metrics(broker)?.sum("chronik_tier_downloaded_bytes_total", &[]));
    (1..=BROKERS).map(of).collect()
}

fn read_over_failovers(places: &Places, mut cluster: Cluster, store: &S3) -> Result<()> {
    let clients: Vec<&Client> = CLIENTS.iter().filter(|client| READERS.contains(&client.name)).collect();
    super::install(places, &clients)?;
    let (report, dir) = (Report::new(Instant::now()), cluster.brokers.dir.clone());
    let tests = Tests::new(places, &cluster.brokers.bootstrap, dir.clone(), clients.clone(), &report)?;
    let run = |client: &Client, command: &str| {
        let since = Instant::now();
        let output =
            tests.program_of(client, command, 1, 0, RECORDS).and_then(|it| it.args([TOPIC]).output());
        report.add(command, client.name, since, output.map(|output| output.last_line()));
    };

    run(clients.iter().find(|client| client.name == "franz-go").context("no franz-go")?, "write");
    until("the wrong key is named", WITHIN, || {
        Ok(cluster.chronik(&["tier", "status"])?.contains("the store refuses the credentials"))
    })?;
    let (name, secret) = KEYS[1];
    replace(&store.keys_dir.join(name), secret)?;
    until("nine tenths are only in the tier", WITHIN, || {
        let offsets: Value =
            serde_json::from_str(&cluster.chronik(&["tier", "status", "--topic", TOPIC, "--json"])?)?;
        Ok(offsets[0]["local_start"].as_u64() >= Some(u64::from(RECORDS) / 10 * 9))
    })?;

    for client in &clients {
        let before = downloaded(&cluster)?;
        let broker = std::thread::scope(|scope| {
            let (reading, mut serving) = (scope.spawn(|| run(client, "read")), None);
            until("a broker has downloaded a third", WITHIN, || {
                ensure!(!reading.is_finished(), "{} has ended before the failover", client.name);
                let mut counts = (1..).zip(downloaded(&cluster)?.into_iter().zip(&before));
                serving = counts.find(|(_, (now, before))| now - *before >= 4e6).map(|(broker, _)| broker);
                Ok(serving.is_some())
            })?;
            let broker = serving.context("no broker")?;
            report.outcome("kill", &format!("broker {broker}"), || cluster.brokers.kill(broker));
            anyhow::Ok(broker)
        })?;
        let who = format!("broker {broker}");
        report.outcome("start", &who, || cluster.restart(broker));
        let log = fs::read_to_string(dir.join(format!("broker-{broker}/log")))?;
        ensure!(!log.contains("s3cr3t"), "the log of {who} has a secret");
    }
    report.outcome("stop", "cluster", || cluster.brokers.stop());
    report.conclude()
}
