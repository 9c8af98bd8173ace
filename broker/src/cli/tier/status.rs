//! `chronik tier status`: the upload lag, the recovery point, and the tiered and deleted topics of a running cluster.

use std::io::Write;

use anyhow::Result;
use chronik_client::{Position, readable};
use chronik_runtime::admin::{TierStatus, TieredPartition};
use serde_json::{Value, json};

use crate::cli::cluster::admin::AdminServer;
use crate::cli::retry::{Optional, SHORT_RETRY_LIMIT};
use crate::cli::{Table, count, find_topic, time};

pub async fn of_cluster(admin: &mut AdminServer, json: bool, out: &mut impl Write) -> Result<()> {
    let status: TierStatus = admin.get("/v1/tier").await?;
    if json {
        return Ok(writeln!(out, "{:#}", json!(status))?);
    }
    if status.topics.is_empty() && status.brokers.values().all(Option::is_none) {
        return Ok(writeln!(out, "This cluster has no tier: chronik.tier.url is not set.")?);
    }
    let brokers = status.brokers.iter().map(|(id, report)| match report {
        None => [json!(id), "unknown".into(), Value::Null, Value::Null, Value::Null, Value::Null],
        Some(tier) => {
            let state = match (&tier.error, tier.is_behind) {
                (Some(_), _) => "failing",
                _ if tier.waiting_partitions > 0 => "waiting",
                (None, true) => "behind",
                (None, false) => "working",
            };
            let age = format!("{} s", tier.lag_ms / 1000);
            [
                json!(id),
                state.into(),
                json!(tier.url),
                json!(tier.partitions),
                readable(tier.lag_bytes).into(),
                age.into(),
            ]
        }
    });
    Table::new(["BROKER", "STATE", "STORE", "LEADS", "NOT UPLOADED", "OLDEST"], brokers).print(out)?;
    for (id, error) in
        status.brokers.iter().filter_map(|(id, tier)| Some((id, tier.as_ref()?.error.as_ref()?)))
    {
        writeln!(out, "Broker {id} {error}")?;
    }
    for tier in status.brokers.values().flatten() {
        if tier.waiting_partitions > 0 {
            writeln!(
                out,
                "Waiting for the store: {} ({}).",
                count(tier.waiting_partitions, "partition"),
                tier.waiting.join(", ")
            )?;
        }
        if let Some(age_ms) = tier.recovery_point_age_ms {
            let point = tier
                .recovery_point_ms
                .map_or("none yet".to_string(), |ms| format!("{}, {} s ago", time::show(ms), age_ms / 1000));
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
    status.gaps.iter().try_for_each(|gap| writeln!(out, "{gap}."))?;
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
    writeln!(out)?;
    let topics = status.topics.iter();
    let topics = topics
        .map(|it| [json!(it.name), json!(it.mode), json!(it.partitions), readable(it.size_bytes).into()]);
    Table::new(["TOPIC", "MODE", "PARTITIONS", "IN THE TIER"], topics).list(
        false,
        "No topic uses the tier.",
        out,
    )?;
    if status.deleted_topics.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let deleted = status.deleted_topics.iter().map(|it| {
        let [deleted, expires] = [it.deleted_ms, it.expires_ms].map(|ms| json!(ms.map(time::show)));
        [json!(it.name), json!(it.id), readable(it.size_bytes).into(), deleted, expires]
    });
    Table::new(["DELETED TOPIC", "ID", "IN THE TIER", "DELETED", "KEPT UNTIL"], deleted).print(out)
}

pub async fn of_topic(admin: &mut AdminServer, name: &str, json: bool, out: &mut impl Write) -> Result<()> {
    find_topic(&mut admin.client, name).await?;
    let partitions: Vec<TieredPartition> = admin.get(&format!("/v1/tier/topics/{name}")).await?;
    let (mut rows, mut optional) = (Vec::new(), Optional::within(SHORT_RETRY_LIMIT));
    for tiered in partitions {
        let index = tiered.partition;
        // A partition without a leader is still in the tier.
        let local_start =
            optional.get(&mut admin.client, async |client| client.local_start(name, index).await).await;
        let end = optional
            .get(&mut admin.client, async |client| client.list_offset(name, index, Position::Latest).await)
            .await;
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
