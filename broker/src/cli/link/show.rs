//! Prints links.

use std::io::Write;

use anyhow::Result;
use chronik_client::readable;
use chronik_logic_data::link::status::{Lag, LinkStatus, Preview, State};
use serde_json::{Value, json};

use crate::cli::cluster::progress::duration;
use crate::cli::{Table, count};

/// The lag in records, bytes and time. Records and bytes are unknown if the source has not reported all partitions.
fn cells(state: State, lag: &Lag) -> [Value; 3] {
    let time = duration(lag.ms / 1000).into();
    match state {
        State::Promoted => [Value::Null, Value::Null, Value::Null],
        _ if lag.unknown_partitions > 0 => ["unknown".into(), "unknown".into(), time],
        _ => [json!(lag.records), readable(lag.bytes).into(), time],
    }
}

pub fn list(links: &[LinkStatus], json: bool, out: &mut impl Write) -> Result<()> {
    if json {
        return Ok(writeln!(out, "{:#}", json!(links))?);
    }
    let rows = links.iter().map(|link| {
        let ([records, bytes, time], problems) = (cells(link.state, &link.lag), link.all_problems().count());
        [
            json!(link.name),
            link.state.name().into(),
            json!(link.spec.source),
            json!(link.topics.len()),
            records,
            bytes,
            time,
            json!(problems),
        ]
    });
    Table::new(["LINK", "STATE", "SOURCE", "TOPICS", "RECORDS BEHIND", "BYTES", "TIME", "PROBLEMS"], rows)
        .print_or("This cluster has no links.", out)
}

/// One line with the numbers of topics in each state.
pub fn summary(link: &LinkStatus) -> String {
    let counts =
        State::ALL.map(|state| (state, link.topics.iter().filter(|topic| topic.state == state).count()));
    let states = counts
        .iter()
        .filter(|(_, number)| *number > 0)
        .map(|(state, number)| format!("{} {}", count(number, "topic"), state.name()));
    let states =
        if link.topics.is_empty() { "no topics".to_owned() } else { states.collect::<Vec<_>>().join(", ") };
    format!("Link {} from {} is {}: {states}.", link.name, link.spec.source, link.state.name())
}

fn paragraph(title: &str, lines: impl Iterator<Item = String>, out: &mut impl Write) -> Result<()> {
    let mut lines = lines.peekable();
    if lines.peek().is_some() {
        writeln!(out, "\n{title}:")?;
    }
    Ok(lines.try_for_each(|line| writeln!(out, "- {line}"))?)
}

pub fn status(link: &LinkStatus, out: &mut impl Write) -> Result<()> {
    writeln!(out, "{}\n", summary(link))?;
    let rows = link.topics.iter().map(|topic| {
        let [records, bytes, time] = cells(topic.state, &topic.lag);
        [json!(topic.name), topic.state.name().into(), json!(topic.partitions), records, bytes, time]
    });
    let none = format!("No topic that matches {} is copied yet.", link.spec.topics);
    Table::new(["TOPIC", "STATE", "PARTITIONS", "RECORDS BEHIND", "BYTES", "TIME"], rows)
        .print_or(&none, out)?;
    paragraph("Problems", link.all_problems(), out)?;
    paragraph("Warnings", link.warnings(), out)?;
    paragraph("The promotion waits", link.waiting_for.iter().cloned(), out)?;
    paragraph("Left out", link.notes.iter().cloned(), out)
}

pub fn preview(preview: &Preview, out: &mut impl Write) -> Result<()> {
    let copied = || preview.topics.iter().filter(|topic| topic.problem.is_none());
    let rows = copied().map(|topic| {
        [json!(topic.name), json!(topic.partitions), json!(topic.records), json!(topic.bytes.map(readable))]
    });
    Table::new(["TOPIC", "PARTITIONS", "RECORDS", "SIZE"], rows)
        .print_or("No topic would be copied.", out)?;

    let size = copied().map(|topic| topic.bytes).sum::<Option<u64>>();
    let size = size.map_or(
        "size unknown: it requires the Describe permission on the source cluster, \
         and records outside the source's tier"
            .to_owned(),
        |bytes| format!("{} for each replica", readable(bytes)),
    );
    writeln!(
        out,
        "\nWould copy from cluster {}: {} ({size}), the offsets of {}, {} and {}.",
        preview.source_cluster_id,
        count(copied().count(), "topic"),
        count(preview.groups, "group"),
        count(preview.acls, "ACL"),
        count(preview.quotas, "quota"),
    )?;

    paragraph(
        "Problems",
        preview
            .topics
            .iter()
            .filter_map(|topic| Some(format!("Topic {}: {}", topic.name, topic.problem.as_ref()?))),
        out,
    )?;
    paragraph("Left out", preview.notes.iter().cloned(), out)
}
