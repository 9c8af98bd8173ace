//! `chronik tier status`: the upload lag, the recovery point, and the tiered and deleted topics of a running cluster.

use std::io::Write;

use anyhow::Result;
use chronik_client::{Position, readable};
use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_server_admin::{TierStatus, TieredPartition};
use serde_json::{Value, json};

use crate::cli::cluster::admin::AdminServer;
use crate::cli::{Table, count, find_topic, offsets_of, time};

pub async fn of_cluster(admin: &mut AdminServer, json: bool, out: &mut impl Write) -> Result<()> {
    let status: TierStatus = admin.get("/v1/tier").await?;
    if json {
        return Ok(writeln!(out, "{:#}", json!(status))?);
    }
    if status.topics.is_empty() && status.brokers.values().all(Option::is_none) {
        return Ok(writeln!(out, "This cluster has no tier: chronik.tier.url is not set.")?);
    }

    print_brokers(&status, out)?;
    print_backlog(&status, out)?;
    print_restore(&status, out)?;
    writeln!(out)?;
    print_topics(&status, out)
}

/// Prints how each broker's uploads are doing, and their errors.
fn print_brokers(status: &TierStatus, out: &mut impl Write) -> Result<()> {
    let rows = status.brokers.iter().map(|(id, report)| match report {
        None => [json!(id), "unknown".into(), Value::Null, Value::Null, Value::Null, Value::Null],
        Some(tier) => [
            json!(id),
            state_of(tier).into(),
            json!(tier.url),
            json!(tier.partitions),
            readable(tier.lag_bytes).into(),
            format!("{} s", tier.lag_ms / 1000).into(),
        ],
    });
    Table::new(["BROKER", "STATE", "STORE", "LEADS", "NOT UPLOADED", "OLDEST"], rows).print(out)?;

    for (id, report) in &status.brokers {
        if let Some(error) = report.as_ref().and_then(|tier| tier.error.as_ref()) {
            writeln!(out, "Broker {id} {error}")?;
        }
    }
    Ok(())
}

fn state_of(tier: &TierReport) -> &'static str {
    if tier.error.is_some() {
        "failing"
    } else if tier.waiting_partitions > 0 {
        "waiting"
    } else if tier.is_behind {
        "behind"
    } else {
        "working"
    }
}

/// Prints the recovery point, what is waiting for it or for the store, and the records that the tier lacks.
fn print_backlog(status: &TierStatus, out: &mut impl Write) -> Result<()> {
    for tier in status.brokers.values().flatten() {
        if tier.waiting_partitions > 0 {
            let partitions = count(tier.waiting_partitions, "partition");
            writeln!(out, "Waiting for the store: {partitions} ({}).", tier.waiting.join(", "))?;
        }
        if let Some(age_ms) = tier.recovery_point_age_ms {
            let point = match tier.recovery_point_ms {
                Some(ms) => format!("{}, {} s ago", time::show(ms), age_ms / 1000),
                None => "none yet".to_string(),
            };
            let behind = tier.topics_behind.as_ref().map(|names| format!(" It is held back by {names}."));
            writeln!(out, "Recovery point: {point}.{}", behind.unwrap_or_default())?;
        }
    }

    if status.pending_deletions > 0 {
        let partitions = count(status.pending_deletions, "partition");
        writeln!(
            out,
            "Deleted records of {partitions} are kept until the recovery point has passed their deletion."
        )?;
    }
    // A broker's error, which is printed above, may be one of these.
    let errors: Vec<&String> =
        status.brokers.values().flatten().filter_map(|tier| tier.error.as_ref()).collect();
    for gap in status.gaps.iter().filter(|gap| !errors.iter().any(|error| error.ends_with(*gap))) {
        writeln!(out, "{gap}.")?;
    }
    Ok(())
}

/// Prints what remains of a restore from another cluster's backup.
fn print_restore(status: &TierStatus, out: &mut impl Write) -> Result<()> {
    if let Some(source) = &status.restored_from {
        let copies = status.uncopied_partitions.map(|left| match left {
            0 => " Its objects are copied, except those of deleted topics.".to_string(),
            left => format!(" Its objects are still needed for {}.", count(left, "partition")),
        });
        writeln!(out, "Restored from cluster {source}.{}", copies.unwrap_or_default())?;
    }

    if let Some(until_ms) = status.cleanup_paused_until_ms {
        writeln!(
            out,
            "Retention and compaction spare the restored records until {}, unless a disk runs short. \
             `chronik tier resume-cleanup` ends this.",
            time::show(until_ms)
        )?;
    }

    for sentence in status.brokers.values().flatten().flat_map(|tier| &tier.adoptions) {
        writeln!(out, "{sentence}.")?;
    }
    Ok(())
}

/// Prints the tiered topics, and the deleted ones that can still be brought back.
fn print_topics(status: &TierStatus, out: &mut impl Write) -> Result<()> {
    let rows = status.topics.iter().map(|topic| {
        [json!(topic.name), json!(topic.mode), json!(topic.partitions), readable(topic.size_bytes).into()]
    });
    let topics = Table::new(["TOPIC", "MODE", "PARTITIONS", "IN THE TIER"], rows);
    topics.print_or("No topic uses the tier.", out)?;
    if status.deleted_topics.is_empty() {
        return Ok(());
    }

    writeln!(out)?;
    let rows = status.deleted_topics.iter().map(|topic| {
        let deleted = json!(topic.deleted_ms.map(time::show));
        let expires = json!(topic.expires_ms.map(time::show));
        [json!(topic.name), json!(topic.id), readable(topic.size_bytes).into(), deleted, expires]
    });
    Table::new(["DELETED TOPIC", "ID", "IN THE TIER", "DELETED", "KEPT UNTIL"], rows).print(out)
}

pub async fn of_topic(admin: &mut AdminServer, name: &str, json: bool, out: &mut impl Write) -> Result<()> {
    find_topic(&mut admin.client, name).await?;
    let partitions: Vec<TieredPartition> = admin.get(&format!("/v1/tier/topics/{name}")).await?;

    // A partition without a leader is still in the tier.
    let all = partitions.iter().map(|tiered| (name.to_owned(), tiered.partition));
    let ends = offsets_of(&mut admin.client, all, Position::Latest).await;
    let local_starts = offsets_of(&mut admin.client, ends.keys().cloned(), Position::EARLIEST_LOCAL).await;

    let mut rows = Vec::new();
    for tiered in partitions {
        let at = (name.to_owned(), tiered.partition);
        let (local_start, end) = (local_starts.get(&at), ends.get(&at));
        rows.push([
            json!(tiered.partition),
            json!(tiered.start),
            json!(tiered.end),
            if json { json!(tiered.size_bytes) } else { readable(tiered.size_bytes).into() },
            json!(local_start),
            json!(end),
            json!(end.map(|end| (end - tiered.end).max(0))),
        ]);
    }

    let names =
        ["PARTITION", "TIER START", "TIER END", "SIZE", "LOCAL START", "LOCAL END", "OFFSETS WAITING"];
    Table::new(names, rows).list(json, "This topic does not use the tier.", out)
}
