//! `chronik groups reset-offsets`, `export-offsets` and `delete-offsets`.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use chronik_base_clock::now_ms;
use chronik_client::{Client, CommittedOffset, Group, Position};
use clap::Args;

use super::offsets_file::{self, Offsets};
use super::{GroupArg, existing_group, is_share_group, stored_offsets};
use crate::cli::{Table, count, find_topic, note, offset_at_time, time};

#[derive(Debug, Args)]
pub struct ResetArgs {
    #[command(flatten)]
    group: GroupArg,
    /// Topics or single partitions [default: all for which the group, the file or the other group has offsets]
    #[arg(long, short, value_name = "TOPIC[:PARTITION,...]")]
    topic: Vec<String>,
    #[command(flatten)]
    to: ResetTarget,
    /// Create the group as a share group if it does not exist yet
    #[arg(long)]
    share: bool,
    /// Show the new offsets without setting them
    #[arg(long)]
    dry_run: bool,
    /// Kafka's tool only shows the offsets without this flag, so its command line needs either this one or --dry-run
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    execute: bool,
    /// If a partition does not have the new offset, use its first or its last one instead of failing
    #[arg(long)]
    nearest: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ResetTarget {
    /// Reset to the first available record
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the end of the log
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Reset to the first record at or after this time: a date, such as 2026-11-23 or 2026-11-23T15:04:05 (UTC), or
    /// milliseconds since 1970
    #[arg(long, value_name = "TIME", alias = "to-datetime", value_parser = time::parse)]
    to_time: Option<i64>,
    /// Reset to the first record that is at most this old, such as PT2H30M or 2h30m
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    by_duration: Option<i64>,
    /// Move the offsets forward by this number of records, or backward if it is negative
    #[arg(long, value_name = "RECORDS", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Keep the committed offsets, and reset the other partitions to the end of the log
    #[arg(long)]
    to_current: bool,
    /// Reset to the offsets in this CSV file, as `chronik groups export-offsets` or Kafka's --export prints it
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Reset to the offsets of this other group
    #[arg(long, value_name = "GROUP")]
    from_group: Option<String>,
}

impl ResetTarget {
    /// Whether the target itself says which partitions to reset.
    pub fn has_partitions(&self) -> bool {
        self.from_file.is_some() || self.from_group.is_some()
    }

    /// The offsets that are to be copied to a group, if the target has any.
    async fn copied(&self, client: &mut Client, group: &str) -> Result<Option<Offsets>> {
        if let Some(file) = &self.from_file {
            return offsets_file::read(file, group).map(Some);
        }
        let Some(other) = &self.from_group else { return Ok(None) };
        let other = existing_group(client, other).await?;
        let offsets = current(client, &other).await?;
        ensure!(!offsets.is_empty(), "group {} has no offsets", other.id);
        Ok(Some(offsets))
    }
}

async fn current(client: &mut Client, group: &Group) -> Result<Offsets> {
    let stored = stored_offsets(client, group).await?;
    Ok(stored.into_iter().map(|(at, _)| ((at.topic, at.partition), at.offset)).collect())
}

/// Prints the offsets of the selected topics, or of all, as CSV.
pub async fn export(client: &mut Client, id: &str, topics: &[String], out: &mut impl Write) -> Result<()> {
    let group = existing_group(client, id).await?;
    let offsets = only(current(client, &group).await?, topics, &format!("group {id}"))?;
    let offsets: Vec<_> = offsets
        .into_iter()
        .map(|((topic, partition), offset)| CommittedOffset { topic, partition, offset })
        .collect();
    offsets_file::write(None, &offsets, out)
}

/// Deletes the offsets of the selected topics, and returns their partitions.
pub async fn delete(client: &mut Client, group: &Group, topics: &[String]) -> Result<Vec<(String, i32)>> {
    let id = &group.id;
    let all = current(client, group).await?;
    let selected: Vec<_> = only(all.clone(), topics, &format!("group {id}"))?.into_keys().collect();
    let by_topic = || selected.chunk_by(|a, b| a.0 == b.0).map(|of_topic| (&of_topic[0].0, of_topic));

    if is_share_group(group) {
        let is_whole =
            by_topic().all(|(topic, some)| all.keys().filter(|at| at.0 == *topic).count() == some.len());
        ensure!(is_whole, "a share group's offsets can only be deleted for whole topics");
    }
    for (topic, partitions) in by_topic() {
        if is_share_group(group) {
            client.delete_share_offsets(id, topic).await?;
        } else {
            let indices: Vec<i32> = partitions.iter().map(|(_, index)| *index).collect();
            client.delete_offsets(id, topic, &indices).await?;
        }
    }
    Ok(selected)
}

/// The offsets of the selected topics and partitions, or all if none is selected. Fails if `owner` has none for a selection.
fn only(mut offsets: Offsets, topics: &[String], owner: &str) -> Result<Offsets> {
    ensure!(!offsets.is_empty(), "{owner} has no offsets");
    let mut selected = Vec::new();
    for list in topics {
        selected.extend(selections(list)?);
    }

    let includes = |(topic, partition): (&str, Option<i32>), at: &(String, i32)| {
        topic == at.0 && partition.is_none_or(|index| index == at.1)
    };
    for &selection @ (topic, partition) in &selected {
        let name = partition.map_or(format!("topic {topic}"), |index| format!("{topic}-{index}"));
        ensure!(offsets.keys().any(|at| includes(selection, at)), "{owner} has no offset in {name}");
    }
    offsets.retain(|at, _| selected.is_empty() || selected.iter().any(|selection| includes(*selection, at)));
    Ok(offsets)
}

pub async fn reset(client: &mut Client, args: ResetArgs, out: &mut impl Write) -> Result<()> {
    ensure!(
        args.group.group_flag.is_none() || args.execute || args.dry_run,
        "with --group, as in Kafka's tool, add --execute to set the offsets, or --dry-run to only show them"
    );
    if let Some(time) = args.to.to_time.filter(|time| *time > now_ms()) {
        bail!("{} UTC is in the future. To skip all records, use --to-latest", time::show(time));
    }

    let group = &String::from(args.group);
    let described = client.describe_group(group).await?;
    let missing =
        if args.nearest || args.to.to_current { MissingOffset::UseNearest } else { MissingOffset::Refuse };
    let (before, offsets): (Vec<Option<i64>>, Vec<CommittedOffset>) =
        plan_reset(client, &described, &args.topic, &args.to, missing).await?.into_iter().unzip();
    let rows = offsets
        .iter()
        .zip(before)
        .map(|(at, before)| [at.topic.clone().into(), at.partition.into(), before.into(), at.offset.into()]);

    let members = described.members.len();
    let active = format!("group {group} has {}; stop them first", count(members, "active member"));
    if !args.dry_run {
        ensure!(members == 0, "{active}");
        if args.share || is_share_group(&described) {
            client.set_share_offsets(group, &offsets).await?;
        } else {
            client.commit(group, &offsets).await?;
        }
    }

    Table::new(["TOPIC", "PARTITION", "BEFORE", "NOW"], rows).list(args.json, "", out)?;
    if args.dry_run && !args.json {
        writeln!(out, "\nNo offsets were changed (--dry-run).")?;
    }
    if args.dry_run && members > 0 {
        note(format_args!("Without --dry-run, this fails: {active}."));
    }
    Ok(())
}

/// What happens if a partition does not have the offset that was asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MissingOffset {
    Refuse,
    UseNearest,
}

/// The old and the new offset of each selected partition. Without `topics`, those are all for which the target or else the group
/// has offsets.
pub async fn plan_reset(
    client: &mut Client,
    group: &Group,
    topics: &[String],
    to: &ResetTarget,
    missing: MissingOffset,
) -> Result<Vec<(Option<i64>, CommittedOffset)>> {
    let before = current(client, group).await?;
    let wanted: Vec<((String, i32), Option<i64>)> = match to.copied(client, &group.id).await? {
        Some(copied) => {
            only(copied, topics, "the source")?.into_iter().map(|(at, offset)| (at, Some(offset))).collect()
        }
        None if topics.is_empty() => before.keys().map(|at| (at.clone(), None)).collect(),
        None => partitions_in(client, topics).await?.into_iter().map(|at| (at, None)).collect(),
    };
    ensure!(!wanted.is_empty(), "group {} has no offsets yet; select topics with --topic", group.id);

    let mut planned = Vec::new();
    for (at, copied) in wanted {
        let known = before.get(&at).copied();
        let failed =
            || format!("no offset was reset, since {}-{} cannot be (--topic selects others)", at.0, at.1);
        let (asked, offset) = target(client, &at, copied.or(known), to).await.with_context(failed)?;
        if asked != offset {
            let why = format!("{}-{} has no offset {asked}; the nearest is {offset}.", at.0, at.1);
            ensure!(missing == MissingOffset::UseNearest, "{why} No offset was reset; --nearest accepts it");
            note(why);
        }
        planned.push((known, CommittedOffset { topic: at.0, partition: at.1, offset }));
    }
    Ok(planned)
}

async fn partitions_in(client: &mut Client, topics: &[String]) -> Result<Vec<(String, i32)>> {
    let mut partitions: Vec<(String, i32)> = Vec::new();
    for list in topics {
        for (topic, partition) in selections(list)? {
            let indices = match partition {
                Some(index) => vec![index],
                None => find_topic(client, topic).await?.partitions.iter().map(|p| p.index).collect(),
            };
            partitions.extend(indices.into_iter().map(|index| (topic.to_owned(), index)));
        }
    }
    Ok(partitions)
}

/// The topics and partitions in a list such as `a,b:0,1`: all of a, and two partitions of b. Like Kafka's tools, takes a
/// number after a partition for another one of the same topic.
fn selections(list: &str) -> Result<Vec<(&str, Option<i32>)>> {
    let mut of = None;
    let items = list.split(',').map(|item| match (item.rsplit_once(':'), of) {
        (Some((topic, partition)), _) => {
            of = Some(topic);
            let Ok(partition) = partition.parse() else { bail!("{item:?} is not TOPIC or TOPIC:PARTITION") };
            Ok((topic, Some(partition)))
        }
        (None, Some(topic)) if item.parse::<i32>().is_ok() => Ok((topic, item.parse().ok())),
        (None, _) => {
            of = None;
            Ok((item, None))
        }
    });
    items.collect()
}

/// The offset that is asked for in a partition, and the nearest one in its log. `known` is the copied offset, or else the committed one.
async fn target(
    client: &mut Client,
    at: &(String, i32),
    known: Option<i64>,
    to: &ResetTarget,
) -> Result<(i64, i64)> {
    let topic = at.0.as_str();
    let partition = at.1;
    let first = client.list_offset(topic, partition, Position::Earliest).await?;
    let end = client.list_offset(topic, partition, Position::Latest).await?;

    let offset = if to.to_earliest {
        first
    } else if let Some(offset) = to.to_offset {
        offset
    } else if let Some(time) = to.to_time.or(to.by_duration) {
        offset_at_time(client, topic, partition, time).await?.unwrap_or(end)
    } else if let Some(by) = to.shift_by {
        let Some(known) = known else {
            bail!("{topic}-{partition} has no committed offset that can be shifted")
        };
        known.saturating_add(by)
    } else if to.to_latest {
        end
    } else {
        known.unwrap_or(end)
    };
    Ok((offset, offset.clamp(first, end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_partitions_are_selected_as_in_kafka() {
        let of = |list| selections(list).ok();
        assert_eq!(of("a"), Some(vec![("a", None)]));
        assert_eq!(
            of("a,b:0,1,c,2"),
            Some(vec![("a", None), ("b", Some(0)), ("b", Some(1)), ("c", None), ("2", None)])
        );
        assert_eq!(of("a:x"), None);
    }
}
