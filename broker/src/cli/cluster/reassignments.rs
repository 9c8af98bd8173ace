//! `chronik cluster reassignments`: the reassignments that are in progress, whichever tool started them.

use std::collections::{BTreeSet, HashMap};
use std::io::Write;
use std::time::Duration;

use anyhow::Result;
use chronik_client::{Client, ClientError, Move, Reassignment, ResponseError, Topic, readable};
use clap::Args;
use serde_json::Value;

use super::progress::Meter;
use crate::cli::{Table, count, is_refused};

#[derive(Debug, Args)]
pub struct ReassignmentsArgs {
    /// Select only the reassignments of this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Show the progress until the reassignments are complete
    #[arg(long)]
    wait: bool,
    /// Cancel the reassignments; the partitions keep their original replicas
    #[arg(long)]
    cancel: bool,
    /// Only show what would be cancelled
    #[arg(long, requires = "cancel", conflicts_with = "wait")]
    dry_run: bool,
    /// Print JSON, with sizes in bytes
    #[arg(long, conflicts_with_all = ["wait", "cancel"])]
    json: bool,
}

pub async fn run(client: &mut Client, args: &ReassignmentsArgs, out: &mut impl Write) -> Result<()> {
    let is_selected = |one: &Reassignment| args.topic.as_ref().is_none_or(|topic| *topic == one.topic);
    let moving = client.left_to_copy(&is_selected).await?;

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
    if args.cancel {
        let reassignments: Vec<Reassignment> = moving.into_iter().map(|(one, _)| one).collect();
        cancel(client, &reassignments, args.dry_run, out).await?;
    }
    if args.wait {
        wait(client, is_selected, out).await?;
        writeln!(out, "Done.")?;
    }
    Ok(())
}

pub async fn cancel(
    client: &mut Client,
    moving: &[Reassignment],
    is_dry_run: bool,
    out: &mut impl Write,
) -> Result<()> {
    let counted = count(moving.len(), "reassignment");
    if is_dry_run {
        return Ok(writeln!(out, "Dry run: {counted} would be cancelled.")?);
    }

    // A move without replicas cancels the partition's reassignment.
    let undo =
        |one: &Reassignment| Move { topic: one.topic.clone(), partition: one.partition, replicas: None };
    let cancellations: Vec<Move> = moving.iter().map(undo).collect();
    match client.reassign(&cancellations).await {
        Err(e) if is_refused(&e, ResponseError::NoReassignmentInProgress.code()) => {
            writeln!(out, "Some reassignments had already ended. The others are cancelled.")?;
        }
        Err(e) => return Err(e.into()),
        Ok(()) => writeln!(out, "Cancelled {counted}.")?,
    }

    // The controller does not overrule an administrator, so it no longer adds these replicas, not even to internal topics.
    let growing = moving.iter().filter(|one| one.adding.len() > one.removing.len());
    let topics: BTreeSet<_> = growing.map(|one| &one.topic).collect();
    if let Some(first) = topics.first() {
        let named = match topics.len() - 1 {
            0 => first.to_string(),
            others => format!("{first} and {}", count(others, "other topic")),
        };
        writeln!(
            out,
            "{named} will not get the replicas that were being added. `chronik cluster replicate` adds them."
        )?;
    }
    Ok(())
}

/// All topics, without the replicas that reassignments are still copying: those do not make a partition
/// under-replicated. They stay if the reassignments cannot be listed at once, as without a controller.
pub async fn topics_without_copies(client: &mut Client) -> Result<Vec<Topic>, ClientError> {
    let mut topics = client.cluster(None).await?.topics;
    if topics.iter().flat_map(|topic| &topic.partitions).all(|p| p.isr.len() >= p.replicas.len()) {
        return Ok(topics);
    }

    let usual = client.set_retry_limit(Duration::ZERO);
    let moving = client.reassignments().await.unwrap_or_default();
    client.set_retry_limit(usual);
    let adding: HashMap<(&str, i32), &[i32]> =
        moving.iter().map(|one| ((one.topic.as_str(), one.partition), &one.adding[..])).collect();

    for topic in &mut topics {
        for p in &mut topic.partitions {
            if let Some(adding) = adding.get(&(topic.name.as_str(), p.index)) {
                p.replicas.retain(|id| !adding.contains(id) || p.isr.contains(id));
            }
        }
    }
    Ok(topics)
}

/// Shows the progress until none of the selected reassignments is left.
pub async fn wait(
    client: &mut Client,
    is_selected: impl Fn(&Reassignment) -> bool,
    out: &mut impl Write,
) -> Result<()> {
    let mut meter = Meter::new();
    loop {
        match client.left_to_copy(&is_selected).await {
            Ok(moving) => {
                let Some((largest, _)) = moving.iter().max_by_key(|(_, bytes)| bytes) else { return Ok(()) };
                let target = largest.target().iter().map(i32::to_string).collect::<Vec<_>>().join(",");
                let cause = format!(
                    "{}-{} is not yet in sync on all target replicas ({target})",
                    largest.topic, largest.partition
                );
                meter.report(moving.len(), moving.iter().map(|(_, bytes)| bytes).sum(), &cause, out)?;
            }
            Err(e) => meter.tolerate(e.into())?,
        }
        meter.pause().await;
    }
}
