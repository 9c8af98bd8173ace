//! `chronik cluster verify`: compares each follower with its leader, as consumers would see them.
//!
//! It uses only Kafka's protocol, so it also works with brokers of earlier versions.

mod compare;
mod keys;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use chronik_base_protocol::isolation::Isolation;
use chronik_client::{Client, ClientError, Partition, Position, ReplicaFetched, Resource, Topic, readable};
use chronik_logic_data::units;
use clap::Args;

use self::compare::{Cleanup, Difference, Pair};
use self::reader::Replicas;
use crate::cli::retry::Optional;
use crate::cli::{count, find_topic, unless_deleted};

/// The maximum size of one fetch.
const FETCH_BYTES: u64 = 1 << 20;
/// How many keys of a compacted partition are compared in one pass, in about 100 MiB.
const KEYS_MAX: usize = 900_000;
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Compare only this topic [default: all, including the internal ones]
    #[arg(long, short)]
    topic: Option<String>,
    /// Compare only this partition of the topic
    #[arg(long, short, requires = "topic")]
    partition: Option<i32>,
    /// Read at most this many bytes a second, from all brokers together
    #[arg(long, value_name = "RATE", default_value = "50MiB", value_parser = units::read_rate)]
    throttle: u64,
    /// How long to wait for a replica that does not respond or is behind
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = units::duration)]
    wait: Duration,
}

/// Reads from the brokers at a limited rate, and prints the progress.
struct Source<'a, W> {
    client: &'a mut Client,
    optional: Optional,
    out: &'a mut W,
    topic: String,
    partition: i32,
    throttle: u64,
    read_bytes: u64,
    partitions_done: usize,
    partitions: usize,
    next_line: Instant,
}

impl<W: Write> Replicas for Source<'_, W> {
    async fn fetch(
        &mut self,
        broker: i32,
        offset: i64,
        isolation: Isolation,
    ) -> Result<ReplicaFetched, ClientError> {
        let began = Instant::now();
        let bytes_max = FETCH_BYTES.min(self.throttle) as i32;
        let partition = (self.topic.as_str(), self.partition);
        let committed = isolation == Isolation::ReadCommitted;
        let answer = self.client.fetch_replica(broker, partition, offset, bytes_max, committed).await?;
        let bytes = answer.fetched.records.len() as u64;
        self.read_bytes += bytes;

        if began >= self.next_line {
            self.next_line = began + PROGRESS_EVERY;
            // A closed output is reported when the summary is printed.
            let _ = writeln!(
                self.out,
                "{} of {} done, {} read; {}-{} at offset {offset} of {}",
                self.partitions_done,
                count(self.partitions, "partition"),
                readable(self.read_bytes),
                self.topic,
                self.partition,
                answer.last_stable_offset
            );
        }

        // The throttle: a fetch lasts at least as long as its bytes take at the permitted rate.
        if bytes > 0 {
            let due = began + Duration::from_secs_f64(bytes as f64 / self.throttle as f64);
            tokio::time::sleep_until(due.into()).await;
        }
        Ok(answer)
    }

    async fn latest(&mut self) -> Result<i64, ClientError> {
        self.client.list_offset(&self.topic, self.partition, Position::Latest).await
    }

    async fn refresh(&mut self) {
        // The next attempt reports what is wrong.
        let _ = self.client.topic(&self.topic).await;
    }
}

pub async fn run(client: &mut Client, args: &VerifyArgs, out: &mut impl Write) -> Result<()> {
    let mut topics = match &args.topic {
        Some(name) => vec![find_topic(client, name).await?],
        None => client.cluster(None).await?.topics,
    };
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    if let (Some(partition), [topic]) = (args.partition, &mut topics[..]) {
        topic.partitions.retain(|known| known.index == partition);
        if topic.partitions.is_empty() {
            bail!(ClientError::NoPartition { topic: topic.name.clone(), partition });
        }
    }

    let wait = args.wait;
    // The comparison has retries of its own, which follow `--wait`.
    client.set_retry_limit(Duration::ZERO);
    let mut source = Source {
        client,
        optional: Optional::within(wait),
        out,
        topic: String::new(),
        partition: 0,
        throttle: args.throttle,
        read_bytes: 0,
        partitions_done: 0,
        partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        next_line: Instant::now() + PROGRESS_EVERY,
    };

    let mut findings = Findings::default();
    for topic in &topics {
        verify_topic(&mut source, topic, wait, &mut findings).await?;
    }
    findings.conclude(source.read_bytes, source.out)
}

/// The number of partitions with each result.
#[derive(Default)]
struct Findings {
    equal: usize,
    single: usize,
    different: usize,
    unverified: usize,
    /// The brokers that could not be read last time. They are not waited for again.
    failing: BTreeSet<i32>,
}

/// The result for a partition, or for one pair of its replicas. The worst of its pairs counts for the partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Equal,
    Unverified,
    Different,
    /// The topic was deleted meanwhile, and is left out.
    Deleted,
}

async fn verify_topic(
    source: &mut Source<'_, impl Write>,
    topic: &Topic,
    wait: Duration,
    findings: &mut Findings,
) -> Result<()> {
    source.topic.clone_from(&topic.name);
    source.client.set_retry_limit(wait);
    // An error does not end the command: it is reported for each pair that cannot be compared without the settings.
    let cleanup = cleanup_of(source.client, &topic.name).await;
    source.client.set_retry_limit(Duration::ZERO);

    for partition in &topic.partitions {
        match verify_partition(source, topic, partition, &cleanup, wait, &mut findings.failing).await? {
            Verdict::Deleted => break,
            Verdict::Different => findings.different += 1,
            Verdict::Unverified => findings.unverified += 1,
            Verdict::Equal if partition.replicas.len() < 2 => findings.single += 1,
            Verdict::Equal => findings.equal += 1,
        }
        source.partitions_done += 1;
    }
    Ok(())
}

/// Compares the leader, or without one the first replica, with each other replica.
async fn verify_partition(
    source: &mut Source<'_, impl Write>,
    topic: &Topic,
    partition: &Partition,
    cleanup: &Result<Cleanup>,
    wait: Duration,
    failing: &mut BTreeSet<i32>,
) -> Result<Verdict> {
    source.partition = partition.index;
    let first = partition.leader.or(partition.replicas.first().copied()).unwrap_or_default();
    let local_start = async |client: &mut Client| client.local_start(&topic.name, partition.index).await;
    let from = source.optional.get(source.client, local_start).await.unwrap_or(0);

    let mut worst = Verdict::Equal;
    for other in partition.replicas.iter().copied().filter(|other| *other != first) {
        let brokers = [first, other];
        // A broker that is down would otherwise cost the whole wait for each of its partitions.
        let is_failing = brokers.iter().any(|broker| failing.contains(broker));
        let wait = if is_failing { wait / 30 } else { wait };

        let compared = match cleanup {
            Ok(cleanup) => {
                Pair { brokers, from, cleanup: *cleanup, wait, keys_max: KEYS_MAX }.compare(source).await
            }
            Err(error) => Err(anyhow::anyhow!("{error:#}")),
        };
        match &compared {
            Ok(None) => failing.retain(|broker| !brokers.contains(broker)),
            Ok(Some(_)) => {}
            Err(_) => _ = failing.insert(other),
        }
        worst = worst.max(report(source, topic, brokers, compared).await?);
    }
    Ok(worst)
}

/// Prints the result of a comparison in the current partition, unless the replicas are equal.
async fn report(
    source: &mut Source<'_, impl Write>,
    topic: &Topic,
    [first, other]: [i32; 2],
    compared: Result<Option<Difference>>,
) -> Result<Verdict> {
    let name = format!("{}-{}", topic.name, source.partition);
    let Difference { offset, what } = match compared {
        Ok(None) => return Ok(Verdict::Equal),
        Ok(Some(difference)) => difference,
        Err(_) if matches!(unless_deleted(source.client.topic(&topic.name).await), Ok(None)) => {
            return Ok(Verdict::Deleted);
        }
        Err(error) => {
            writeln!(source.out, "{name}: brokers {first} and {other} not compared: {error:#}")?;
            return Ok(Verdict::Unverified);
        }
    };

    // Requests name the topic, so the two replicas may have been read from different topics.
    let was_recreated = source.client.topic(&topic.name).await.is_ok_and(|now| now.id != topic.id);
    if was_recreated {
        writeln!(
            source.out,
            "{name}: not verified: the topic was deleted and recreated during the comparison"
        )?;
        return Ok(Verdict::Unverified);
    }
    writeln!(source.out, "{name}: brokers {first} and {other} differ at offset {offset}: {what}")?;
    Ok(Verdict::Different)
}

async fn cleanup_of(client: &mut Client, topic: &str) -> Result<Cleanup> {
    let entries = client.describe_configs(&Resource::Topic(topic.to_owned())).await?;
    let value = |name: &str| {
        let entry = entries.iter().find(|entry| entry.name == name);
        entry
            .and_then(|entry| entry.value.as_deref())
            .with_context(|| format!("the topic has no setting {name}"))
    };
    let policy = value("cleanup.policy")?;
    let limit = |name: &str| {
        anyhow::Ok(Some(value(name)?.parse::<i64>()?).filter(|n| *n >= 0 && policy.contains("delete")))
    };
    Ok(Cleanup {
        is_compacted: policy.contains("compact"),
        retention_ms: limit("retention.ms")?,
        has_size_limit: limit("retention.bytes")?.is_some(),
    })
}

impl Findings {
    fn conclude(&self, read_bytes: u64, out: &mut impl Write) -> Result<()> {
        let single = match self.single {
            0 => String::new(),
            single => format!("; {single} with only one replica"),
        };
        writeln!(
            out,
            "{} with equal replicas{single}; {} read",
            count(self.equal, "partition"),
            readable(read_bytes)
        )?;

        let unverified = format!("{} could not be verified", count(self.unverified, "partition"));
        if self.different > 0 {
            bail!(
                "the replicas of {} differ{}. Decide which replica is correct, and resynchronize the others: \
                 `chronik cluster recopy --topic TOPIC --partition PARTITION --broker ID`",
                count(self.different, "partition"),
                if self.unverified > 0 { format!(", and {unverified}") } else { String::new() }
            );
        }
        if self.unverified > 0 {
            bail!("{unverified}. Try again when `chronik cluster status` shows all replicas in sync");
        }
        Ok(())
    }
}
