//! Runs each operation at a size N and at 10 N, and compares counts, which unlike times do not depend on the machine's load.
//!
//! An operation on one object must not cost more because there are others. All other costs may grow linearly. Both limits leave
//! room for a logarithm.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::ports::free_addresses;
use tokio::time::{sleep, timeout};

use super::Options;
use super::meter::{Metered, Unit};
use super::objects::{Dimension, Objects, PATIENCE};

/// The dimensions, each with the number of objects at size N, and its operations in the order in which they run.
#[rustfmt::skip]
const PAIRS: [(Dimension, usize, &[Operation]); 7] = {
    use Operation::{Compact, Create, CreateAll, Delete, DescribeAll, Idle, LosePeer, Setting, Start};
    [
        (Dimension::Topics, 100, &[CreateAll, Create, Delete, Setting, DescribeAll, Start, Idle]),
        (Dimension::Partitions, 8, &[CreateAll, Create, Delete, Setting, DescribeAll, Start, Idle, LosePeer]),
        (Dimension::Producers, 20, &[CreateAll, Create, Setting, DescribeAll, Start, Idle]),
        (Dimension::Groups, 100, &[CreateAll, Create, Delete, Setting, DescribeAll, Start, Idle]),
        (Dimension::Connections, 50, &[CreateAll, Create, Delete, Setting, Idle]),
        (Dimension::Segments, 20, &[CreateAll, Create, Setting, Start, Idle]),
        (Dimension::Keys, 5, &[CreateAll, Compact, Start]),
    ]
};
/// An operation on one object is repeated, and its cheapest round counts. That leaves out the broker's periodic work.
const ROUNDS: usize = 4;
/// A round includes this time after its response, for the work that the broker has left to its other threads.
const AFTERMATH: Duration = Duration::from_millis(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Adds the objects that are missing for this size.
    CreateAll,
    Create,
    Delete,
    /// Changes a setting of one topic.
    Setting,
    DescribeAll,
    Compact,
    /// After an orderly stop.
    Start,
    Idle,
    /// One of three brokers is restarted. The other two are counted.
    LosePeer,
}

impl Operation {
    /// The most that it may cost at 10 N, if it has cost `small` at N. `size` is 10 N.
    fn limit(self, unit: Unit, small: u64, size: usize) -> u64 {
        let noise = if unit == Unit::Instructions { 500_000 } else { 8 << 10 };
        match self {
            Operation::Create | Operation::Delete | Operation::Setting => small * 3 / 2 + noise,
            // A periodic pass over all objects may fall into only one of the two measurements.
            Operation::Idle => small * 15 + noise + size as u64 * 2000,
            _ => small * 15 + noise,
        }
    }
}

/// The count in each unit.
type Counts = Vec<u64>;

/// Prints a line for each pair and unit, and fails if a cost has grown too fast.
pub async fn run(options: &Options, dir: &Path, units: &[Unit]) -> Result<()> {
    println!(
        "\n{:<18} {:<12} {:<16} {:>13} {:>13} {:>6}",
        "N", "operation", "count", "at N", "at 10 N", "ratio"
    );
    let mut too_fast = Vec::new();
    for (dimension, objects, operations) in PAIRS {
        if !options.dimensions.is_empty() && !options.dimensions.contains(&dimension) {
            continue;
        }
        // Under valgrind, brokers are too slow for the timeouts of a cluster.
        let is_possible =
            |operation: &Operation| *operation != Operation::LosePeer || units != [Unit::Instructions];
        let operations: Vec<Operation> = operations.iter().copied().filter(is_possible).collect();

        let (objects, name) = (objects * options.scale, dimension.name());
        let mut subject = Subject::start(options, &dir.join(&name), units, dimension).await?;
        let small = subject.measure_all(objects, &operations).await?;
        let large = subject.measure_all(10 * objects, &operations).await?;

        let size = objects * dimension.per_object();
        for (operation, (small, large)) in operations.iter().zip(small.into_iter().zip(large)) {
            for (unit, (small, large)) in units.iter().zip(small.into_iter().zip(large)) {
                let is_too_fast = large > operation.limit(*unit, small, 10 * size);
                let line = format!(
                    "{:<18} {:<12} {:<16} {small:>13} {large:>13} {:>6.1}",
                    format!("{size} {name}"),
                    format!("{operation:?}"),
                    unit.name(),
                    large.max(1) as f64 / small.max(1) as f64,
                );
                println!("{line}{}", if is_too_fast { "  TOO FAST" } else { "" });
                too_fast.extend(is_too_fast.then_some(line));
            }
        }
    }
    ensure!(too_fast.is_empty(), "these costs grow too fast:\n{}", too_fast.join("\n"));
    Ok(())
}

/// A broker that grows in one dimension.
struct Subject<'a> {
    options: &'a Options,
    units: &'a [Unit],
    dimension: Dimension,
    broker: Metered,
    objects: Objects,
    /// The objects have the numbers below this one.
    count: usize,
}

impl<'a> Subject<'a> {
    async fn start(
        options: &'a Options,
        dir: &Path,
        units: &'a [Unit],
        dimension: Dimension,
    ) -> Result<Subject<'a>> {
        let settings =
            Vec::from_iter((dimension == Dimension::Keys).then(|| "log.cleaner.backoff.ms=100".to_owned()));
        let broker = Metered::start(&options.program, dir, units, &settings)?;
        let mut objects = Objects::connect(&broker.server.bootstrap).await?;
        objects.prepare().await?;
        Ok(Subject { options, units, dimension, broker, objects, count: 0 })
    }

    async fn measure_all(&mut self, count: usize, operations: &[Operation]) -> Result<Vec<Counts>> {
        let mut all = Vec::new();
        for operation in operations {
            let counts = self.measure(count, *operation).await;
            all.push(counts.with_context(|| format!("{operation:?} of {count} {}", self.dimension.name()))?);
        }
        Ok(all)
    }

    async fn measure(&mut self, count: usize, operation: Operation) -> Result<Counts> {
        match operation {
            Operation::Start => self.restart().await,
            Operation::LosePeer => self.lose_peer(count).await,
            Operation::Create | Operation::Delete | Operation::Setting => {
                let mut cheapest = vec![u64::MAX; self.units.len()];
                for round in 0..ROUNDS {
                    let before = self.broker.read()?;
                    self.perform(operation, self.count + round).await?;
                    sleep(AFTERMATH).await;
                    let counts = self.broker.since(&before)?;
                    cheapest =
                        cheapest.into_iter().zip(counts).map(|(least, count)| least.min(count)).collect();
                }
                Ok(cheapest)
            }
            _ => {
                let before = self.broker.read()?;
                self.perform(operation, count).await?;
                self.broker.since(&before)
            }
        }
    }

    /// `number` is the wanted count of objects for `CreateAll`, and a new value for `Setting`.
    async fn perform(&mut self, operation: Operation, number: usize) -> Result<()> {
        let dimension = self.dimension;
        let size = self.count * dimension.per_object();
        match operation {
            Operation::CreateAll | Operation::Create => {
                let end = if operation == Operation::Create { self.count + 1 } else { number };
                self.objects.add(dimension, self.count..end).await?;
                self.count = end;
            }
            Operation::Delete => {
                self.count -= 1;
                self.objects.remove(dimension, self.count).await?;
            }
            Operation::Setting => {
                self.objects.configure(&[("max.message.bytes", (1_000_000 + number).to_string())]).await?;
            }
            Operation::DescribeAll => {
                let listed = self.objects.describe_all(dimension).await?;
                ensure!(listed == size, "the broker lists {listed} instead of {size}");
            }
            Operation::Compact => {
                let policy = |policy: &str| ("cleanup.policy", policy.to_owned());
                self.objects
                    .configure(&[policy("compact"), ("max.compaction.lag.ms", "100".to_owned())])
                    .await?;
                self.broker.server.wait_for_line(&[&format!("compacted up to offset {size} ")])?;
                self.objects.configure(&[policy("delete")]).await?;
            }
            Operation::Idle => sleep(Duration::from_secs(self.options.idle_seconds)).await,
            Operation::Start | Operation::LosePeer => {
                unreachable!("these are not counted in a running broker")
            }
        }
        Ok(())
    }

    /// Counts until the groups are loaded.
    async fn restart(&mut self) -> Result<Counts> {
        self.broker.restart()?;
        self.objects = Objects::connect(&self.broker.server.bootstrap).await?;
        self.objects.wait_for_groups().await?;
        if self.dimension == Dimension::Segments {
            let segments = segment_files(&self.broker.dir.join("data/topics"));
            ensure!(segments >= self.count, "the broker has only {segments} segments");
        }
        self.broker.read()
    }

    /// Starts a cluster of its own, with `count` topics.
    async fn lose_peer(&self, count: usize) -> Result<Counts> {
        let peers: [String; 3] = free_addresses()?;
        let mut brokers = Vec::new();
        for (id, peer) in (1..).zip(&peers) {
            let mut settings = vec![
                format!("broker.id={id}"),
                format!("chronik.peer.listener={peer}"),
                "chronik.peer.tls=disabled".to_owned(),
            ];
            settings.extend((id > 1).then(|| format!("controller.quorum.bootstrap.servers={}", peers[0])));
            let dir = self.broker.dir.join(format!("cluster-{count}-broker-{id}"));
            brokers.push(Metered::start(&self.options.program, &dir, self.units, &settings)?);
        }

        let mut objects = Objects::connect(&brokers[0].server.bootstrap).await?;
        for number in 0..count {
            objects.create_topics(number..number + 1, self.dimension.per_object()).await?;
        }
        let [first, second, lost] = &mut brokers[..] else { unreachable!("there are three brokers") };
        until_in_sync(lost, count).await?;

        let before = [first.read()?, second.read()?];
        lost.restart()?;
        until_in_sync(lost, count).await?;
        Ok(first.since(&before[0])?.into_iter().zip(second.since(&before[1])?).map(|(a, b)| a + b).collect())
    }
}

/// Waits until a broker knows this many topics, and all their partitions have three replicas in sync.
async fn until_in_sync(broker: &Metered, count: usize) -> Result<()> {
    let mut client = Objects::connect(&broker.server.bootstrap).await?.client;
    let waited = timeout(PATIENCE, async {
        loop {
            let topics = client.cluster(None).await?.topics;
            if topics.len() >= count
                && topics.iter().flat_map(|topic| &topic.partitions).all(|p| p.isr.len() == 3)
            {
                return Ok(());
            }
            sleep(Duration::from_millis(200)).await;
        }
    });
    waited.await.context("the replicas do not get in sync")?
}

fn segment_files(path: &Path) -> usize {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| segment_files(&entry.path())).sum(),
        Err(_) => usize::from(path.extension().is_some_and(|extension| extension == "log")),
    }
}
