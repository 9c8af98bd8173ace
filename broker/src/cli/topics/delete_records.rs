//! `chronik topics delete-records`: moves the start of a topic's partitions forward.

use std::io::Write;

use anyhow::{Result, ensure};
use chronik_client::{Client, Partition, Position};
use clap::Args;

use super::Name;
use crate::cli::{Table, count, find_topic, note, offset_at_time, time};

#[derive(Debug, Args)]
pub struct DeleteRecordsArgs {
    #[command(flatten)]
    topic: Name,
    /// Only this partition [default: all]
    #[arg(long, short)]
    partition: Option<i32>,
    #[command(flatten)]
    before: Before,
    /// Show the new starts without deleting anything
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Before {
    /// Delete the records before this offset of one partition
    #[arg(long, value_name = "OFFSET", requires = "partition", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete up to the first record at or after this time: a date, such as 2026-11-23T15:04:05 (UTC), or '2h ago'
    #[arg(long, value_name = "TIME", value_parser = time::parse_past)]
    before_time: Option<i64>,
    /// Delete all records, and keep the topic
    #[arg(long)]
    all: bool,
}

/// The offsets of a partition.
struct Change {
    start: i64,
    new_start: i64,
    end: i64,
}

/// Deletes the records before `args.before` in the selected partitions, and prints the old and new start of each. A
/// partition that fails does not stop the others, since the command may be needed to free space on a full disk. It then
/// fails at the end.
pub async fn run(client: &mut Client, args: DeleteRecordsArgs, out: &mut impl Write) -> Result<()> {
    let topic = find_topic(client, &String::from(args.topic)).await?;
    let is_selected = |partition: &&Partition| args.partition.is_none_or(|index| index == partition.index);
    let selected: Vec<&Partition> = topic.partitions.iter().filter(is_selected).collect();
    ensure!(
        !selected.is_empty(),
        "topic {} has only {}",
        topic.name,
        count(topic.partitions.len(), "partition")
    );

    let mut rows = Vec::new();
    let mut failed = 0;
    for partition in selected {
        let changed = async {
            let mut change = plan(client, &topic.name, partition, &args.before).await?;
            if !args.dry_run && change.new_start > change.start {
                change.new_start =
                    client.delete_records(&topic.name, partition.index, change.new_start).await?;
            }
            anyhow::Ok(change)
        };
        match changed.await {
            Ok(Change { start, new_start, end }) => {
                rows.push([partition.index.into(), start.into(), new_start.into(), end.into()]);
            }
            Err(error) => {
                note(format_args!("{}-{}: {error:#}", topic.name, partition.index));
                failed += 1;
            }
        }
    }

    Table::new(["PARTITION", "OLD START", "NEW START", "END"], rows).list(
        args.json,
        "Nothing was deleted.",
        out,
    )?;
    if args.dry_run && !args.json {
        writeln!(out, "\nNo records were deleted (--dry-run).")?;
    }
    ensure!(failed == 0, "{} failed", count(failed, "partition"));
    Ok(())
}

async fn plan(client: &mut Client, topic: &str, partition: &Partition, before: &Before) -> Result<Change> {
    ensure!(partition.leader.is_some(), "it has no leader");
    let start = client.list_offset(topic, partition.index, Position::Earliest).await?;
    // Read before the search by time, so that a record which arrives meanwhile is kept.
    let end = client.list_offset(topic, partition.index, Position::Latest).await?;

    let new_start = if let Some(offset) = before.before_offset {
        ensure!(offset <= end, "offset {offset} is beyond its end, {end}");
        offset
    } else if let Some(time) = before.before_time {
        offset_at_time(client, topic, partition.index, time).await?.unwrap_or(end)
    } else {
        end
    };
    Ok(Change { start, new_start: new_start.max(start), end })
}
