//! `chronik cluster reassignments`: the moves of replicas that are in progress, whoever began them.

use std::collections::HashMap;
use std::io::Write;

use anyhow::Result;
use chronik_client::{Client, Move, Reassignment, ResponseError};
use clap::Args;
use serde_json::Value;

use super::progress::Meter;
use crate::cli::log_dirs::readable;
use crate::cli::topics::is_refused;
use crate::cli::{Table, count};

#[derive(Debug, Args)]
pub struct ReassignmentsArgs {
    /// Only those of this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Show their progress until they are complete
    #[arg(long)]
    wait: bool,
    /// Give the partitions their original replicas again
    #[arg(long)]
    cancel: bool,
    /// Only show what would be cancelled
    #[arg(long, requires = "cancel", conflicts_with = "wait")]
    dry_run: bool,
    /// Print JSON, with sizes in bytes
    #[arg(long, conflicts_with_all = ["wait", "cancel"])]
    json: bool,
}

/// The sizes of all replicas on the brokers that answer, by topic and partition, then by broker.
pub struct Sizes(HashMap<(String, i32), HashMap<i32, u64>>);

impl Sizes {
    pub async fn read(client: &mut Client) -> Result<Sizes> {
        let mut sizes = Sizes(HashMap::new());
        for id in client.cluster(Some(&[])).await?.brokers.into_keys() {
            let dirs = client.log_dirs(id).await.unwrap_or_default();
            for replica in dirs.into_iter().flat_map(|dir| dir.partitions) {
                sizes.0.entry((replica.topic, replica.partition)).or_default().insert(id, replica.bytes);
            }
        }
        Ok(sizes)
    }

    /// How much the replicas on the brokers `adding` lack of the largest one.
    pub fn to_copy(&self, topic: &str, partition: i32, adding: &[i32]) -> u64 {
        let Some(replicas) = self.0.get(&(topic.to_owned(), partition)) else { return 0 };
        let whole = replicas.values().copied().max().unwrap_or(0);
        adding.iter().map(|id| whole - replicas.get(id).unwrap_or(&0)).sum()
    }
}

/// The selected reassignments, each with the bytes that are left to copy.
async fn read(
    client: &mut Client,
    is_selected: &impl Fn(&Reassignment) -> bool,
) -> Result<Vec<(Reassignment, u64)>> {
    let (all, sizes) = (client.reassignments().await?, Sizes::read(client).await?);
    let with_bytes = |one: Reassignment| {
        let bytes = sizes.to_copy(&one.topic, one.partition, &one.adding);
        (one, bytes)
    };
    Ok(all.into_iter().filter(is_selected).map(with_bytes).collect())
}

pub async fn run(client: &mut Client, args: &ReassignmentsArgs, out: &mut impl Write) -> Result<()> {
    let is_selected = |one: &Reassignment| args.topic.as_ref().is_none_or(|topic| *topic == one.topic);
    let moving = read(client, &is_selected).await?;
    let rows = moving.iter().cloned().map(|(one, bytes)| {
        let left = if args.json { Value::from(bytes) } else { readable(bytes).into() };
        [
            one.topic.into(),
            one.partition.into(),
            one.replicas.into(),
            one.adding.into(),
            one.removing.into(),
            left,
        ]
    });
    let table = Table::new(["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING", "TO COPY"], rows);
    table.list(args.json, "No replicas are being moved.", out)?;
    if moving.is_empty() {
        return Ok(());
    }
    let counted = count(moving.len(), "reassignment");
    if args.dry_run {
        writeln!(out, "Dry run: {counted} would be cancelled.")?;
    } else if args.cancel {
        let cancel = |(one, _): (Reassignment, u64)| Move {
            topic: one.topic,
            partition: one.partition,
            replicas: None,
        };
        match client.reassign(&Vec::from_iter(moving.into_iter().map(cancel))).await {
            Err(e) if is_refused(&e, ResponseError::NoReassignmentInProgress.code()) => {
                writeln!(out, "Some were completed meanwhile. The others are cancelled.")?;
            }
            Err(e) => return Err(e.into()),
            Ok(()) => writeln!(out, "Cancelled {counted}.")?,
        }
    }
    if args.wait {
        wait(client, is_selected, out).await?;
        writeln!(out, "Done.")?;
    }
    Ok(())
}

/// Shows the progress until none of the selected reassignments is left.
pub async fn wait(
    client: &mut Client,
    is_selected: impl Fn(&Reassignment) -> bool,
    out: &mut impl Write,
) -> Result<()> {
    let mut meter = Meter::new();
    loop {
        match read(client, &is_selected).await {
            Ok(moving) => {
                let Some((largest, _)) = moving.iter().max_by_key(|(_, bytes)| bytes) else { return Ok(()) };
                let target = largest.replicas.iter().filter(|id| !largest.removing.contains(id));
                let target = target.map(i32::to_string).collect::<Vec<_>>().join(",");
                let cause = format!("{}-{} is not in sync on {target} yet", largest.topic, largest.partition);
                meter.report(moving.len(), moving.iter().map(|(_, bytes)| bytes).sum(), &cause, out)?;
            }
            Err(e) => meter.tolerate(e)?,
        }
        meter.pause().await;
    }
}
