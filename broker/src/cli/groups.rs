//! `chronik groups`: lists, describes and deletes consumer, share and streams groups, and manages their offsets.

mod list;
pub(super) mod offsets;
pub(super) mod offsets_file;
mod tasks;

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Result, ensure};
use chronik_client::{Client, CommittedOffset, Group, GroupEpochs, GroupMember, LastRebalance, Position};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::cluster::progress::duration;
use super::{Server, escape, name_target, offsets_of, runtime, table};

/// List, describe and delete consumer, share and streams groups, and manage their offsets
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct GroupsArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

/// The id of a group, as an argument or with `--group`, as in Kafka's tools.
#[derive(Debug, Args)]
struct GroupArg {
    /// Id of the group
    #[arg(required = true)]
    group: Option<String>,
    #[arg(long = "group", short = 'g', value_name = "GROUP", hide = true, conflicts_with = "group")]
    group_flag: Option<String>,
}

impl From<GroupArg> for String {
    fn from(id: GroupArg) -> String {
        id.group.or(id.group_flag).unwrap_or_default()
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the groups, with their lag
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a group's members, offsets and lag
    Describe {
        #[command(flatten)]
        group: GroupArg,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a group without members, including its offsets
    Delete {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Reset the offsets of a group without members
    ResetOffsets(offsets::ResetArgs),
    /// Print a group's offsets as CSV, for `reset-offsets --from-file`
    ExportOffsets {
        #[command(flatten)]
        group: GroupArg,
        /// Topics or single partitions [default: all]
        #[arg(long, short, value_name = "TOPIC[:PARTITION,...]")]
        topic: Vec<String>,
    },
    /// Delete a group's offsets in topics that it no longer reads
    DeleteOffsets {
        #[command(flatten)]
        group: GroupArg,
        /// Topics or single partitions
        #[arg(long, short, value_name = "TOPIC[:PARTITION,...]", required = true)]
        topic: Vec<String>,
    },
}

/// Runs `chronik groups`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: GroupsArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        let mut out = escape::stdout();
        match args.command {
            Command::List { json } => list::run(&mut client, json, &mut out).await,
            Command::Describe { group, json } => {
                describe(&mut client, &String::from(group), json, &mut out).await
            }
            Command::Delete { group } => {
                let group = String::from(group);
                name_target(&mut client).await?;
                client.delete_group(&group).await?;
                Ok(writeln!(out, "Deleted {group}.")?)
            }
            Command::ResetOffsets(args) => offsets::reset(&mut client, args, &mut out).await,
            Command::ExportOffsets { group, topic } => {
                offsets::export(&mut client, &String::from(group), &topic, &mut out).await
            }
            Command::DeleteOffsets { group, topic } => {
                name_target(&mut client).await?;
                let group = existing_group(&mut client, &String::from(group)).await?;
                let deleted = offsets::delete(&mut client, &group, &topic).await?;
                Ok(writeln!(out, "Deleted the offsets of {} in {}.", group.id, partitions(&deleted))?)
            }
        }
    })
}

/// A partition for which the group has a committed offset, or which is assigned to a member.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Row {
    pub offset: Option<i64>,
    pub end: Option<i64>,
    /// The lag of a share group. It does not follow from the offsets, since records are not acknowledged in order.
    share_lag: Option<i64>,
    /// The start of the log, if a consumer group has no committed offset.
    start: Option<i64>,
    pub member: Option<usize>,
}

pub(super) async fn existing_group(client: &mut Client, id: &str) -> Result<Group> {
    let group = client.describe_group(id).await?;
    ensure!(group.state != "Dead", "there is no group {id}");
    Ok(group)
}

async fn describe(client: &mut Client, id: &str, json: bool, out: &mut impl Write) -> Result<()> {
    let group = existing_group(client, id).await?;
    let rows = progress(client, &group).await?;
    let last = client.last_rebalance(id).await?;
    let threads = match kind(&group) {
        "streams" => client.streams_members(id).await?.unwrap_or_default(),
        _ => Vec::new(),
    };

    if json {
        let mut described = as_json(&group, &rows, last.as_ref());
        tasks::add_to_json(&mut described, &threads);
        return Ok(writeln!(out, "{described:#}")?);
    }
    show(&group, &rows, last.as_ref(), out)?;
    tasks::show(&group, &threads, out)
}

/// How far a group has read, by topic and partition. Only for display, since the offsets may be outdated during a failover.
pub(super) async fn progress(client: &mut Client, group: &Group) -> Result<BTreeMap<(String, i32), Row>> {
    client.allow_outdated_offsets();
    let mut rows: BTreeMap<(String, i32), Row> = BTreeMap::new();
    for (at, share_lag) in stored_offsets(client, group).await? {
        rows.insert((at.topic, at.partition), Row { offset: Some(at.offset), share_lag, ..Row::default() });
    }
    for (number, member) in group.members.iter().enumerate() {
        for at in &member.assigned {
            rows.entry(at.clone()).or_default().member = Some(number);
        }
    }

    // A partition has no end if its topic was deleted, or if it is offline.
    let ends = offsets_of(client, rows.keys().cloned(), Position::Latest).await;
    // Without a committed offset, the start of the log tells how much there is to read at most.
    let uncommitted = ends.keys().filter(|at| rows[*at].offset.is_none() && !is_share_group(group));
    let starts = offsets_of(client, uncommitted.cloned(), Position::Earliest).await;

    for (at, row) in &mut rows {
        row.end = ends.get(at).copied();
        row.start = starts.get(at).copied();
    }
    Ok(rows)
}

/// A group's offsets, and the lags if it is a share group.
async fn stored_offsets(client: &mut Client, group: &Group) -> Result<Vec<(CommittedOffset, Option<i64>)>> {
    Ok(if is_share_group(group) {
        client.share_offsets(&group.id).await?.into_iter().map(|share| (share.start, share.lag)).collect()
    } else {
        client.committed(&group.id).await?.into_iter().map(|at| (at, None)).collect()
    })
}

fn is_share_group(group: &Group) -> bool {
    kind(group) == "share"
}

/// The number of records that the group has not read yet.
pub(super) fn lag(row: &Row) -> Option<i64> {
    row.share_lag.or(row.offset.zip(row.end).map(|(offset, end)| (end - offset).max(0)))
}

/// The greatest possible lag of a partition without a committed offset: only the consumer knows where it has begun.
/// `None` if there is a committed offset, since `row.start` is then not set.
fn uncommitted_records(row: &Row) -> Option<i64> {
    row.start.zip(row.end).map(|(start, end)| (end - start).max(0))
}

/// The description of a group as JSON: its members, and one entry for each of `rows`, whose keys are topic and partition.
/// The epochs and the members' `target` are null for a classic group, whose protocol has neither.
fn as_json(group: &Group, rows: &BTreeMap<(String, i32), Row>, last: Option<&LastRebalance>) -> Value {
    let assignment = |partitions: &[(String, i32)]| -> Value {
        partitions.iter().map(|(topic, index)| json!({ "topic": topic, "partition": index })).collect()
    };
    let members = group.members.iter().map(|member| {
        let progress = member.progress.as_ref();
        json!({
            "member": member.id,
            "instance": member.instance_id,
            "client": member.client_id,
            "host": member.host,
            "epoch": progress.map(|progress| progress.epoch),
            "current": assignment(&member.assigned),
            "target": progress.map(|progress| assignment(&progress.target)),
        })
    });

    let partitions = rows.iter().map(|((topic, partition), row)| {
        let member = owner(group, row);
        json!({
            "topic": topic,
            "partition": partition,
            "offset": row.offset,
            "end": row.end,
            "lag": lag(row),
            "uncommitted_records": uncommitted_records(row),
            "member": member.map(|member| &member.id),
        })
    });

    json!({
        "group": group.id,
        "type": kind(group),
        "state": group.state,
        "assignor": Some(&group.protocol).filter(|name| !name.is_empty()),
        "epoch": group.epochs.map(|epochs| epochs.group),
        "assignment_epoch": group.epochs.map(|epochs| epochs.assignment),
        "last_rebalance": last.map(|last| json!({ "age_ms": last.age_ms, "cause": last.cause })),
        "members": members.collect::<Value>(),
        "partitions": partitions.collect::<Value>(),
    })
}

/// The rebalance protocol of a group.
fn kind(group: &Group) -> &str {
    if group.epochs.is_some() { &group.protocol_type } else { "classic" }
}

/// The member that has a partition to itself. In a share group, a partition may have many members.
fn owner<'a>(group: &'a Group, row: &Row) -> Option<&'a GroupMember> {
    row.member.and_then(|number| group.members.get(number)).filter(|_| !is_share_group(group))
}

fn show(
    group: &Group,
    rows: &BTreeMap<(String, i32), Row>,
    last: Option<&LastRebalance>,
    out: &mut impl Write,
) -> Result<()> {
    writeln!(out, "Group     {}", escape::one_line(&group.id))?;
    writeln!(out, "Type      {}", escape::one_line(kind(group)))?;
    writeln!(out, "State     {}", group.state)?;
    writeln!(out, "Assignor  {}", or_dash(escape::one_line(&group.protocol).into_owned()))?;
    let has_members = !group.members.is_empty();
    if let Some(GroupEpochs { group, assignment }) = group.epochs {
        let behind = if assignment < group && has_members {
            format!(", assigned up to {assignment}")
        } else {
            String::new()
        };
        writeln!(out, "Epoch     {group}{behind}")?;
    }
    writeln!(out, "Members   {}", group.members.len())?;
    if let Some(LastRebalance { age_ms, cause }) = last {
        let cause = escape::one_line(cause);
        writeln!(out, "\nLast rebalance, {} ago: {cause}", duration(age_ms.unsigned_abs() / 1000))?;
    }

    show_reconciliation(group, out)?;
    if is_share_group(group) && has_members {
        writeln!(out)?;
        show_share_members(group, out)?;
    }

    if rows.is_empty() {
        return Ok(writeln!(out, "\nNo committed offsets, and no assigned partitions.")?);
    }
    writeln!(out)?;
    show_partitions(group, rows, out)
}

fn show_share_members(group: &Group, out: &mut impl Write) -> Result<()> {
    let mut shown = vec![["MEMBER", "CLIENT", "HOST", "PARTITIONS"].map(str::to_owned).to_vec()];
    for member in &group.members {
        shown.push(vec![
            name(member),
            or_dash(member.client_id.clone()),
            member.host.clone(),
            partitions(&member.assigned),
        ]);
    }
    table(out, shown)
}

/// Prints the offsets and the member of each partition, and then the members without a partition.
fn show_partitions(group: &Group, rows: &BTreeMap<(String, i32), Row>, out: &mut impl Write) -> Result<()> {
    let header = ["TOPIC", "PARTITION", "OFFSET", "END", "LAG", "MEMBER", "HOST"];
    let mut shown = vec![header.map(str::to_owned).to_vec()];
    for ((topic, partition), row) in rows {
        let member = owner(group, row);
        shown.push(vec![
            topic.clone(),
            partition.to_string(),
            number(row.offset),
            number(row.end),
            uncommitted_records(row).map_or_else(|| number(lag(row)), |records| format!("<={records}")),
            member.map_or("-".to_owned(), name),
            member.map_or("-".to_owned(), |member| member.host.clone()),
        ]);
    }

    if is_share_group(group) {
        // A partition may have many members, so the columns MEMBER and HOST are left out.
        for row in &mut shown {
            row.truncate(5);
        }
        return table(out, shown);
    }

    for idle in group.members.iter().filter(|member| member.assigned.is_empty()) {
        let none = || "-".to_owned();
        shown.push(vec![none(), none(), none(), none(), none(), name(idle), idle.host.clone()]);
    }
    table(out, shown)
}

/// Prints the members of a group of the consumer protocol (KIP-848), with their current and their target partitions.
fn show_reconciliation(group: &Group, out: &mut impl Write) -> Result<()> {
    let members = group.members.iter().filter_map(|member| Some((member, member.progress.as_ref()?)));
    let mut shown = vec![["MEMBER", "EPOCH", "HOST", "CURRENT", "TARGET"].map(str::to_owned).to_vec()];
    shown.extend(members.map(|(member, progress)| {
        let classic = if progress.classic { " (classic)" } else { "" };
        vec![
            format!("{}{classic}", name(member)),
            progress.epoch.to_string(),
            member.host.clone(),
            partitions(&member.assigned),
            partitions(&progress.target),
        ]
    }));
    if shown.len() == 1 {
        return Ok(());
    }
    writeln!(out)?;
    table(out, shown)
}

/// Formats partitions as `TOPIC:PARTITION,PARTITION`, with a space between topics.
fn partitions(all: &[(String, i32)]) -> String {
    let of_one_topic = all.chunk_by(|one, next| one.0 == next.0);
    let each = of_one_topic.filter_map(|of| {
        let (topic, _) = of.first()?;
        let numbers: Vec<String> = of.iter().map(|(_, partition)| partition.to_string()).collect();
        Some(format!("{topic}:{}", numbers.join(",")))
    });
    or_dash(each.collect::<Vec<_>>().join(" "))
}

/// The instance id of a static member, or else the member id.
fn name(member: &GroupMember) -> String {
    member.instance_id.clone().unwrap_or_else(|| member.id.clone())
}

pub(super) fn number(n: Option<i64>) -> String {
    n.map_or("-".to_owned(), |n| n.to_string())
}

pub(super) fn or_dash(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use chronik_client::MemberProgress;

    use super::*;

    fn member(id: &str, instance: Option<&str>, assigned: &[i32]) -> GroupMember {
        GroupMember {
            id: id.to_owned(),
            instance_id: instance.map(str::to_owned),
            client_id: "c".to_owned(),
            host: "10.0.0.1".to_owned(),
            assigned: of_t(assigned),
            progress: None,
        }
    }

    fn of_t(partitions: &[i32]) -> Vec<(String, i32)> {
        partitions.iter().map(|partition| ("t".to_owned(), *partition)).collect()
    }

    fn group(members: Vec<GroupMember>) -> Group {
        Group {
            id: "g".to_owned(),
            state: "Stable".to_owned(),
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            members,
            epochs: None,
        }
    }

    fn shown(group: &Group, rows: &BTreeMap<(String, i32), Row>) -> String {
        let mut out = Vec::new();
        show(group, rows, None, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn the_last_rebalance_is_shown_with_its_age() {
        let last = LastRebalance { age_ms: 12_500, cause: "member m-1 has left".into() };
        let (group, rows, mut out) = (group(Vec::new()), BTreeMap::new(), Vec::new());
        show(&group, &rows, Some(&last), &mut out).unwrap();
        assert!(
            String::from_utf8(out).unwrap().contains("\nLast rebalance, 12 s ago: member m-1 has left\n")
        );
        assert_eq!(as_json(&group, &rows, Some(&last))["last_rebalance"]["age_ms"], 12_500);
    }

    #[test]
    fn a_group_is_shown_with_lag_and_members() {
        let group = group(vec![member("m-1", None, &[0]), member("m-2", Some("one"), &[])]);
        let rows = BTreeMap::from([
            (
                ("t".to_owned(), 0),
                Row { offset: Some(5), end: Some(9), share_lag: None, start: None, member: Some(0) },
            ),
            (
                ("t".to_owned(), 1),
                Row { offset: None, end: Some(9), share_lag: None, start: None, member: None },
            ),
        ]);
        assert_eq!(
            shown(&group, &rows),
            "Group     g\nType      classic\nState     Stable\nAssignor  range\nMembers   2\n\n\
             TOPIC  PARTITION  OFFSET  END  LAG  MEMBER  HOST\n\
             t      0          5       9    4    m-1     10.0.0.1\n\
             t      1          -       9    -    -       -\n\
             -      -          -       -    -    one     10.0.0.1\n"
        );
    }

    #[test]
    fn a_partition_without_a_commit_has_a_greatest_possible_lag() {
        let group = group(vec![member("m-1", None, &[0])]);
        let row = Row { start: Some(2), end: Some(9), member: Some(0), ..Row::default() };
        let rows = BTreeMap::from([(("t".to_owned(), 0), row)]);
        assert!(shown(&group, &rows).ends_with("t      0          -       9    <=7  m-1     10.0.0.1\n"));
        let partition = &as_json(&group, &rows, None)["partitions"][0];
        assert_eq!((&partition["lag"], &partition["uncommitted_records"]), (&Value::Null, &json!(7)));
    }

    #[test]
    fn a_group_in_json_has_numbers_and_nulls() {
        let group = group(vec![member("m-1", None, &[0])]);
        let rows = BTreeMap::from([(
            ("t".to_owned(), 0),
            Row { offset: Some(5), end: Some(9), share_lag: None, start: None, member: Some(0) },
        )]);
        let shown = as_json(&group, &rows, None);
        assert_eq!(
            (&shown["partitions"][0]["lag"], &shown["partitions"][0]["member"]),
            (&json!(4), &json!("m-1"))
        );
        assert_eq!(shown["members"][0]["current"], json!([{ "topic": "t", "partition": 0 }]));
        assert_eq!((&shown["epoch"], &shown["type"]), (&Value::Null, &json!("classic")));
    }

    #[test]
    fn members_of_the_new_protocol_are_shown_with_their_targets() {
        let way = |epoch: i32, target: &[i32], classic: bool| {
            Some(MemberProgress { epoch, target: of_t(target), classic })
        };
        let mut group = group(vec![member("m-1", None, &[0, 1]), member("m-2", Some("one"), &[])]);
        group.epochs = Some(GroupEpochs { group: 7, assignment: 6 });
        group.members[0].progress = way(6, &[0], false);
        group.members[1].progress = way(5, &[1], true);
        let row = |offset| Row { share_lag: None, start: None, offset, end: Some(9), member: Some(0) };
        let rows = BTreeMap::from([(("t".to_owned(), 0), row(Some(5))), (("t".to_owned(), 1), row(None))]);
        assert_eq!(
            shown(&group, &rows),
            "Group     g\nType      consumer\nState     Stable\nAssignor  range\n\
             Epoch     7, assigned up to 6\nMembers   2\n\n\
             MEMBER         EPOCH  HOST      CURRENT  TARGET\n\
             m-1            6      10.0.0.1  t:0,1    t:0\n\
             one (classic)  5      10.0.0.1  -        t:1\n\n\
             TOPIC  PARTITION  OFFSET  END  LAG  MEMBER  HOST\n\
             t      0          5       9    4    m-1     10.0.0.1\n\
             t      1          -       9    -    m-1     10.0.0.1\n\
             -      -          -       -    -    one     10.0.0.1\n"
        );
    }
}
