//! Three brokers with a memory limit, and bursts of the clients that need the most memory. None may be killed, and no record lost.

mod clients;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::compression::Codec;
use chronik_client::{Acks, Client, CommittedOffset, Connection, NewTopic, Position, batches};
use chronik_rig::process::peak_resident_bytes;
use chronik_rig::server::{Server, chronik_cluster};
use chronik_rig::system::skip_named;
use chronik_workload::random::next;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use self::clients::{Acknowledged, Kind, LARGE, LARGE_BATCH_BYTES, TIMEOUT, WIDE, batch};
use chronik_rig::cgroup::Cgroup;

const BURST_INTERVAL: Duration = Duration::from_secs(20);
/// The average number of clients in a burst, which `--scale` multiplies.
const CLIENTS: [(Kind, u64); 6] = [
    (Kind::Producer, 45),
    (Kind::BacklogConsumer, 30),
    (Kind::WideConsumer, 30),
    (Kind::WaitingConsumer, 15),
    (Kind::StalledConsumer, 3),
    (Kind::Committer, 12),
];
/// The idle connections that stay open, which `--scale` multiplies, too.
const IDLE_CONNECTIONS: usize = 1000;
/// How long a broker hangs during some of the bursts. It stays in the ISR.
const HANG: Duration = Duration::from_secs(3);

/// Three brokers with a memory limit, and clients that need much memory
#[derive(clap::Parser)]
#[command(name = "chronik-memory")]
pub struct Options {
    /// The program `chronik`
    #[arg(long)]
    program: PathBuf,
    /// The directory for data and logs, which stay after a failure
    #[arg(long)]
    dir: PathBuf,
    /// How long new bursts begin
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Multiplies the number of clients
    #[arg(long, default_value_t = 1)]
    scale: u64,
    /// Decides on the clients of each burst, and on the brokers that hang
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The memory limit of each broker
    #[arg(long, default_value_t = 512)]
    limit_mib: u64,
    /// A setting of the brokers; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

/// The state of the load.
#[derive(Default)]
struct Load {
    random: u64,
    scale: u64,
    idle: VecDeque<Connection>,
    acknowledged: Vec<Acknowledged>,
    fetched_bytes: usize,
    clients: usize,
    /// The number of clients that have failed, by kind and reason. They do not retry, not even after a change of leaders.
    failures: BTreeMap<(Kind, String), usize>,
}

/// Runs the test, and prints each broker's memory.
///
/// # Errors
/// If a broker has ended, a record is missing, or more than a tenth of the clients have failed.
pub async fn run(options: &Options) -> Result<()> {
    let cgroup = match Cgroup::create() {
        Ok(cgroup) => cgroup,
        Err(why) => return skip_named("the memory test", format!("{why:#}")),
    };
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;

    let dir = options.dir.join(format!("run-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let launcher = cgroup.launcher(&dir, &options.program, options.limit_mib)?;
    let settings = [&["offsets.topic.num.partitions=1".to_owned()], &options.set[..]].concat();
    let mut brokers = chronik_cluster(&launcher, &dir, &settings, 3)?;
    let mut client = Client::connect(&brokers[0].bootstrap, TIMEOUT).await?;
    client.set_retry_limit(TIMEOUT);
    create_backlog(&mut client).await?;

    let mut load = Load { random: options.seed, scale: options.scale, ..Load::default() };
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    while Instant::now() < end {
        let next_burst = Instant::now() + BURST_INTERVAL;
        let burst = load.burst(&mut client, &brokers).await;
        brokers.iter_mut().try_for_each(|broker| broker.check_alive())?;
        burst?;
        print_progress(&load, &brokers)?;
        sleep_until(next_burst.into()).await;
    }

    read_back(&mut client, &load.acknowledged).await?;
    report(options, &load, &brokers)?;
    ensure!(load.failures.values().sum::<usize>() <= load.clients / 10, "too many clients have failed");
    drop(brokers);
    Ok(std::fs::remove_dir_all(dir)?)
}

/// Creates the topics, with one record in each partition, and the topic of the groups.
async fn create_backlog(client: &mut Client) -> Result<()> {
    for (name, partitions, bytes) in [(WIDE, 1000, 100), (LARGE, 48, LARGE_BATCH_BYTES)] {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: Some(3),
            configs: Vec::new(),
        };
        client.create_topic(&topic).await?;
        for partition in 0..partitions {
            // Unlike Produce, this is retried until the partition is open.
            client.list_offset(name, partition, Position::Latest).await?;
            client.produce(name, partition, Acks::All, batch(0, bytes, Codec::None)?).await?;
        }
    }
    Ok(client
        .commit("first", &[CommittedOffset { topic: LARGE.to_owned(), partition: 0, offset: 0 }])
        .await?)
}

impl Load {
    /// Starts clients of all kinds at once, and waits for them.
    async fn burst(&mut self, client: &mut Client, brokers: &[Server]) -> Result<()> {
        let cluster = Arc::new(client.cluster(None).await?);
        let mut running = JoinSet::new();
        for (kind, average) in CLIENTS {
            for _ in 0..next(&mut self.random) % (2 * average * self.scale + 1) {
                let (cluster, random) = (cluster.clone(), next(&mut self.random));
                running.spawn(
                    async move { (kind, timeout(TIMEOUT, clients::run(kind, &cluster, random)).await) },
                );
            }
        }

        // In a third of the bursts.
        if let Some(broker) = brokers.get(next(&mut self.random) as usize % (3 * brokers.len())) {
            broker.signal(Signal::STOP)?;
            sleep(HANG).await;
            broker.signal(Signal::CONT)?;
        }

        for (kind, outcome) in running.join_all().await {
            self.clients += 1;
            match outcome.with_context(|| format!("a {kind:?} was not served"))? {
                Ok(outcome) => {
                    self.idle.extend(outcome.open);
                    self.acknowledged.extend(outcome.acknowledged);
                    self.fetched_bytes += outcome.fetched_bytes;
                }
                Err(why) => *self.failures.entry((kind, format!("{why:#}"))).or_default() += 1,
            }
        }
        self.idle.drain(..self.idle.len().saturating_sub(IDLE_CONNECTIONS * self.scale as usize));
        Ok(())
    }
}

async fn read_back(client: &mut Client, acknowledged: &[Acknowledged]) -> Result<()> {
    for expected in acknowledged {
        let fetched = client.fetch(LARGE, expected.partition, expected.offset, 1, 30_000).await?;
        let batch = batches(fetched.records).next().with_context(|| format!("{expected:?} is missing"))??;
        let found = batch.records()?.pop().filter(|record| record.offset == expected.offset);
        ensure!(
            found.and_then(|record| record.key).is_some_and(|key| *key == expected.key.to_be_bytes()),
            "{expected:?} was replaced"
        );
    }
    Ok(())
}

/// Shows whether the memory levels off.
fn print_progress(load: &Load, brokers: &[Server]) -> Result<()> {
    let peaks = brokers.iter().map(|broker| Ok(peak_resident_bytes(broker.pid())? >> 20));
    let peaks: Vec<_> = peaks.collect::<Result<_>>()?;
    eprintln!("{} clients, {} idle connections: peaks of {peaks:?} MiB", load.clients, load.idle.len());
    Ok(())
}

fn report(options: &Options, load: &Load, brokers: &[Server]) -> Result<()> {
    println!(
        "{} clients, {} idle connections, {} MiB fetched; all {} acknowledged records were read back",
        load.clients,
        load.idle.len(),
        load.fetched_bytes >> 20,
        load.acknowledged.len()
    );
    for ((kind, why), count) in &load.failures {
        println!("{count} of kind {kind:?} failed: {why}");
    }
    for (id, broker) in (1..).zip(brokers) {
        let (peak_mib, metrics) = (peak_resident_bytes(broker.pid())? >> 20, broker.metrics()?);
        let waits = ["requests", "fetch", "decompression"].map(|budget| {
            format!(
                "{budget} {}",
                metrics.value("chronik_memory_waits_total", &[("budget", budget)]).unwrap_or(0.0)
            )
        });
        println!(
            "broker {id}: peak {peak_mib} of {} MiB; waits for memory: {}",
            options.limit_mib,
            waits.join(", ")
        );
    }
    Ok(())
}
