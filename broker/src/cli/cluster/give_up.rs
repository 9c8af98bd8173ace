//! `chronik cluster give-up`: brings offline partitions online without the records on their lost brokers.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use chronik_client::{Broker, Client, Partition, Position};
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use chronik_server_admin::{GiveUpRequest, GiveUpResponse, PartitionName};
use clap::{ArgGroup, Args};

use super::admin::{AdminOptions, AdminServer};
use crate::cli::{Table, find_topic};

/// The maximum number of partitions in one request, since the size of its body is limited.
const PARTITIONS_MAX: usize = 200;

/// How long the command waits for the partitions to be served. It is longer than the default of `chronik.election.wait.ms`.
const SERVED_WITHIN: Duration = Duration::from_secs(30);

/// The consequences of losing a partition of each internal topic.
const INTERNAL_TOPIC_LOSSES: [(&str, &str); 3] = [
    (OFFSETS_TOPIC, "Some consumer groups lose their committed offsets."),
    (
        SHARE_STATE_TOPIC,
        "Some share groups lose their progress, and restart according to share.auto.offset.reset.",
    ),
    (
        TRANSACTIONS_TOPIC,
        "Some open transactions will never end, and block read_committed consumers. Use `kafka-transactions \
         find-hanging` and `abort` afterwards.",
    ),
];

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("which").args(["broker", "topic"]).required(true).multiple(true))]
pub struct GiveUpArgs {
    /// Select the offline partitions that have a replica on this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Select the offline partitions of this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Select only this partition of the topic
    #[arg(long, short, requires = "topic")]
    partition: Option<i32>,
    /// Accept the loss of records and bring the partitions online; without this, they are only listed
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    admin: AdminOptions,
}

impl GiveUpArgs {
    fn selects(&self, partition: &Partition) -> bool {
        partition.leader.is_none()
            && self.partition.is_none_or(|index| index == partition.index)
            && self.broker.is_none_or(|id| partition.replicas.contains(&id))
    }
}

/// Lists what the selected offline partitions would lose, and gives them up if the user accepts that.
pub async fn run(mut client: Client, args: &GiveUpArgs, out: &mut impl Write) -> Result<()> {
    let cluster = client.cluster(None).await?;
    let topics = match &args.topic {
        Some(name) => vec![find_topic(&mut client, name).await?],
        None => cluster.topics,
    };
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(|p| (&topic.name, p)));
    let offline: Vec<(&String, &Partition)> = all.filter(|(_, p)| args.selects(p)).collect();
    ensure!(
        !offline.is_empty(),
        "none of the selected partitions is offline, so there is nothing to give up"
    );

    print_losses(&offline, &cluster.brokers, out)?;
    if !args.accept_loss {
        return Ok(writeln!(
            out,
            "\nNothing was changed. If the disks are lost permanently, add --accept-loss."
        )?);
    }

    let mut server = args.admin.connect(client).await?;
    let mut refused = 0;
    writeln!(out)?;
    for some in offline.chunks(PARTITIONS_MAX) {
        refused += give_up(&mut server, some, args, out).await?;
    }
    ensure!(refused == 0, "{refused} of {} partitions could not be given up", offline.len());
    wait_until_served(&mut server.client, &offline).await?;
    Ok(writeln!(out, "The listed partitions have a leader again.")?)
}

/// Before a partition is served, its running replicas compare their logs, and the new leader asks the transaction coordinators.
async fn wait_until_served(client: &mut Client, partitions: &[(&String, &Partition)]) -> Result<()> {
    let names = || partitions.iter().map(|(topic, p)| ((*topic).clone(), p.index));
    let served = client.list_offsets(names(), Position::Earliest, SERVED_WITHIN).await;
    if let Some((topic, index)) = names().find(|name| !served.contains_key(name)) {
        bail!(
            "the loss is accepted, but {} of {} partitions are not served after {SERVED_WITHIN:?}, for example \
             {topic}-{index}. The logs of their replicas' brokers say what they wait for",
            partitions.len() - served.len(),
            partitions.len()
        );
    }
    Ok(())
}

fn print_losses(
    offline: &[(&String, &Partition)],
    running: &BTreeMap<i32, Broker>,
    out: &mut impl Write,
) -> Result<()> {
    let rows = offline.iter().map(|(topic, p)| {
        let lost = if p.replicas.iter().any(|id| running.contains_key(id)) {
            "the records that the running replica lacks"
        } else {
            "all records that are not in a tier; their offsets are used again"
        };
        [topic.as_str().into(), p.index.into(), p.replicas.as_slice().into(), lost.into()]
    });
    Table::new(["TOPIC", "PARTITION", "REPLICAS", "LOSES"], rows).print(out)?;

    for (internal_topic, consequence) in INTERNAL_TOPIC_LOSSES {
        if offline.iter().any(|(topic, _)| *topic == internal_topic) {
            writeln!(out, "\n{consequence}")?;
        }
    }
    Ok(())
}

/// Gives up partitions in one request. Prints those that the controller refuses, and returns their number.
async fn give_up(
    server: &mut AdminServer,
    partitions: &[(&String, &Partition)],
    args: &GiveUpArgs,
    out: &mut impl Write,
) -> Result<usize> {
    let names =
        partitions.iter().map(|(topic, p)| PartitionName { topic: (*topic).clone(), partition: p.index });
    let request = GiveUpRequest { partitions: names.collect(), broker: args.broker };
    let body = serde_json::to_vec(&request)?;
    // A repetition could find a partition offline again, and give up more records.
    let response: GiveUpResponse = server.post_once("/v1/partitions/give-up", body).await?;

    let mut refused = 0;
    for (name, why) in request.partitions.iter().zip(response.errors) {
        if let Some(why) = why {
            refused += 1;
            writeln!(out, "Cannot give up {}-{}: {why}", name.topic, name.partition)?;
        }
    }
    Ok(refused)
}
