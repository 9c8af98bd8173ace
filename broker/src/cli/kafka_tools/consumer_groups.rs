//! `kafka-consumer-groups`.

use std::io::Write;

use anyhow::{Result, ensure};
use chronik_client::{Client, CommittedOffset, Group, GroupMember, ListedGroup};
use clap::{ArgGroup, Args};

use super::CommandLine;
use super::connection::ConnectionOptions;
use crate::cli::groups::offsets::{self, MissingOffset, ResetTarget, plan_reset};
use crate::cli::groups::{existing_group, lag, number, offsets_file, or_dash, progress};
use crate::cli::{DeferredErrorWriter, escape, name_target, note, runtime};

/// List, describe and delete consumer groups, and reset their offsets, with the usual options of Kafka's tool
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)), group(ArgGroup::new("groups")), group(ArgGroup::new("topics")))]
#[command(mut_group("ResetTarget", |group| group.required(false)))]
struct Options {
    /// List the groups
    #[arg(long, group = "action")]
    list: bool,
    /// Show the offsets and the lag of groups
    #[arg(long, group = "action", requires = "groups")]
    describe: bool,
    /// Delete groups without members
    #[arg(long, group = "action", requires = "groups")]
    #[arg(conflicts_with_all = ["topics", "ResetTarget", "state", "members", "_offsets"])]
    delete: bool,
    /// Show new offsets for groups without members, and set them with --execute
    #[arg(long, group = "action", requires_all = ["groups", "ResetTarget"])]
    reset_offsets: bool,
    /// Delete a group's offsets in topics that it no longer reads
    #[arg(long, group = "action", requires_all = ["group", "topic"], conflicts_with_all = ["ResetTarget", "dry_run"])]
    delete_offsets: bool,
    /// Print the new offsets as CSV, for --from-file
    #[arg(long, requires = "reset_offsets")]
    export: bool,
    /// Id of a group; can be repeated
    #[arg(long, group = "groups")]
    group: Vec<String>,
    /// All consumer groups
    #[arg(long, group = "groups")]
    all_groups: bool,
    /// Describe the offsets (the default)
    #[arg(long = "offsets")]
    _offsets: bool,
    /// Describe the members
    #[arg(long, conflicts_with_all = ["state", "_offsets"])]
    members: bool,
    /// Describe or list the state; with --list, only of the groups in these states
    #[arg(long, value_name = "STATES", num_args = 0..=1, value_delimiter = ',', conflicts_with = "_offsets")]
    state: Option<Vec<String>>,
    /// Topic or partitions to reset; can be repeated
    #[arg(long, value_name = "TOPIC[:PARTITION,...]", group = "topics")]
    topic: Vec<String>,
    /// Reset all topics for which the group has offsets
    #[arg(long, group = "topics")]
    all_topics: bool,
    #[command(flatten)]
    to: ResetTarget,
    /// Set the new offsets
    #[arg(long)]
    execute: bool,
    /// Only show the new offsets (the default)
    #[arg(long, conflicts_with_all = ["execute", "delete"])]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;
    let has_topics = options.all_topics || !options.topic.is_empty() || options.to.has_partitions();
    ensure!(!options.reset_offsets || has_topics, "--reset-offsets needs --topic or --all-topics");

    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(execute(&options, &mut out))?;
    Ok(out.finish()?)
}

async fn execute(options: &Options, out: &mut impl Write) -> Result<()> {
    let client = &mut options.connection.connect().await?;
    if options.list {
        return list(consumer_groups(client).await?, options.state.as_deref(), out);
    }

    let ids = if options.all_groups {
        consumer_groups(client).await?.into_iter().map(|group| group.id).collect()
    } else {
        options.group.clone()
    };
    if options.delete || options.delete_offsets {
        name_target(client).await?;
    }
    if options.delete {
        return delete(client, &ids, out).await;
    }

    // Like Kafka's tool, it continues with the other groups.
    let mut last_error = None;
    for id in ids {
        if let Err(error) = act_on_group(client, &id, options, out).await
            && let Some(earlier) = last_error.replace(error)
        {
            note(format_args!("{earlier:#}"));
        }
    }
    last_error.map_or(Ok(()), Err)
}

async fn act_on_group(client: &mut Client, id: &str, options: &Options, out: &mut impl Write) -> Result<()> {
    if options.delete_offsets {
        return delete_offsets(client, id, &options.topic, out).await;
    }

    let group = client.describe_group(id).await?;
    if options.all_groups && group.state == "Dead" {
        return Ok(());
    }
    ensure!(group.protocol_type != "share", "{id} is a share group; see `chronik groups`");
    if options.reset_offsets {
        reset(client, &group, options, out).await
    } else {
        describe(client, &group, options, out).await
    }
}

async fn consumer_groups(client: &mut Client) -> Result<Vec<ListedGroup>> {
    let mut groups = client.groups().await?;
    groups.retain(|group| ["", "consumer"].contains(&group.protocol_type.as_str()));
    Ok(groups)
}

fn list(groups: Vec<ListedGroup>, states: Option<&[String]>, out: &mut impl Write) -> Result<()> {
    let Some(states) = states else {
        return Ok(groups.iter().try_for_each(|group| writeln!(out, "{}", escape::one_line(&group.id)))?);
    };

    let is_selected = |group: &ListedGroup| {
        states.is_empty() || states.iter().any(|state| state.eq_ignore_ascii_case(&group.state))
    };
    let rows = groups.into_iter().filter(is_selected).map(|group| [group.id, group.state]);
    table(out, [("GROUP", 25), ("STATE", 0)], rows.collect())
}

async fn delete(client: &mut Client, ids: &[String], out: &mut impl Write) -> Result<()> {
    let mut deleted = Vec::new();
    for id in ids {
        match client.delete_group(id).await {
            Ok(()) => deleted.push(format!("'{id}'")),
            Err(error) => note(error),
        }
    }

    ensure!(deleted.len() == ids.len(), "Deletion of some consumer groups failed");
    Ok(writeln!(out, "Deletion of requested consumer groups ({}) was successful.", deleted.join(", "))?)
}

async fn delete_offsets(
    client: &mut Client,
    id: &str,
    topics: &[String],
    out: &mut impl Write,
) -> Result<()> {
    let group = existing_group(client, id).await?;
    let deleted = offsets::delete(client, &group, topics).await?;

    writeln!(out, "Request succeeded for deleting offsets from group {id}.\n")?;
    let rows = deleted.into_iter().map(|(topic, index)| [topic, index.to_string(), "Successful".to_owned()]);
    table(out, [("TOPIC", 15), ("PARTITION", 10), ("STATUS", 0)], rows.collect())
}

async fn describe(client: &mut Client, group: &Group, options: &Options, out: &mut impl Write) -> Result<()> {
    ensure!(group.state != "Dead", "Group {} not found", group.id);
    if group.members.is_empty() {
        note(format_args!("Consumer group '{}' has no active members.", group.id));
    }

    writeln!(out)?;
    if options.members {
        describe_members(group, out)
    } else if options.state.is_some() {
        describe_state(client, group, out).await
    } else {
        describe_offsets(client, group, out).await
    }
}

/// The columns CONSUMER-ID, HOST and CLIENT-ID.
fn identity(member: Option<&GroupMember>) -> [String; 3] {
    match member {
        Some(member) => [member.id.clone(), format!("/{}", member.host), or_dash(member.client_id.clone())],
        None => ["-"; 3].map(str::to_owned),
    }
}

async fn describe_offsets(client: &mut Client, group: &Group, out: &mut impl Write) -> Result<()> {
    let mut rows = Vec::new();
    for ((topic, partition), row) in progress(client, group).await? {
        let [offset, end, lag] = [row.offset, row.end, lag(&row)].map(number);
        let [id, host, client_id] = identity(row.member.and_then(|index| group.members.get(index)));
        rows.push([group.id.clone(), topic, partition.to_string(), offset, end, lag, id, host, client_id]);
    }

    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LOG-END-OFFSET", 15),
        ("LAG", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 0),
    ];
    table(out, columns, rows)
}

fn describe_members(group: &Group, out: &mut impl Write) -> Result<()> {
    let row = |member: &GroupMember| {
        let [id, host, client_id] = identity(Some(member));
        [group.id.clone(), id, host, client_id, member.assigned.len().to_string()]
    };
    let columns = [("GROUP", 15), ("CONSUMER-ID", 15), ("HOST", 15), ("CLIENT-ID", 15), ("#PARTITIONS", 0)];
    table(out, columns, group.members.iter().map(row).collect())
}

async fn describe_state(client: &mut Client, group: &Group, out: &mut impl Write) -> Result<()> {
    let (id, address) = client.group_coordinator(&group.id).await?;
    let assignor = or_dash(group.protocol.clone());
    let members = group.members.len().to_string();
    let row = [group.id.clone(), format!("{address}  ({id})"), assignor, group.state.clone(), members];
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("ASSIGNMENT-STRATEGY", 20),
        ("STATE", 20),
        ("#MEMBERS", 0),
    ];
    table(out, columns, vec![row])
}

async fn reset(client: &mut Client, group: &Group, options: &Options, out: &mut impl Write) -> Result<()> {
    let Group { id, state, .. } = group;
    ensure!(
        group.members.is_empty(),
        "Assignments can only be reset if the group '{id}' is inactive, but the current state is {state}"
    );

    let planned = plan_reset(client, group, &options.topic, &options.to, MissingOffset::UseNearest).await?;
    let offsets: Vec<CommittedOffset> = planned.into_iter().map(|(_, new)| new).collect();
    if options.execute {
        client.commit(id, &offsets).await?;
    } else if !options.dry_run {
        note("No action will be performed as the --execute option is missing.");
    }

    if options.export {
        let has_several_groups = options.all_groups || options.group.len() > 1;
        return offsets_file::write(has_several_groups.then_some(id), &offsets, out);
    }
    writeln!(out)?;
    let row = |at: CommittedOffset| [id.clone(), at.topic, at.partition.to_string(), at.offset.to_string()];
    let columns = [("GROUP", 15), ("TOPIC", 15), ("PARTITION", 10), ("NEW-OFFSET", 0)];
    table(out, columns, offsets.into_iter().map(row).collect())
}

/// Prints a table in the layout of Kafka's tool. Each column has a title and a least width.
fn table<const N: usize>(
    out: &mut impl Write,
    columns: [(&str, usize); N],
    rows: Vec<[String; N]>,
) -> Result<()> {
    let escaped = |row: [String; N]| row.map(|cell| escape::one_line(&cell).into_owned());
    let rows: Vec<[String; N]> = rows.into_iter().map(escaped).collect();

    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).fold(columns[column].1, usize::max)
    };
    let widths: [usize; N] = std::array::from_fn(width);

    for row in std::iter::once(columns.map(|(title, _)| title.to_owned())).chain(rows) {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        writeln!(out, "{}", cells.join(" ").trim_end())?;
    }
    Ok(())
}
