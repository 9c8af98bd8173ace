//! Consumer lag, the metrics of topics and the data of the status page, on real brokers.

use anyhow::{Context, Result, ensure};
use chronik_client::{CommittedOffset, Connection, Resource};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};

use crate::common::TIMEOUT;
use crate::common::cluster::{Cluster, eventually};
use crate::logs;

const HOUR_MS: i64 = 3_600_000;
const GROUP: &str = r#"a "b" <i>"#;
const LABELS: &str = r#"consumergroup="a \"b\" <i>",topic="t""#;
const STUCK: &str = r#"consumergroup="stuck",topic="t""#;

/// Waits until the values of all series that begin with `name`, on all brokers, are as expected.
async fn expect(cluster: &Cluster, name: &str, is_expected: impl Fn(&[f64]) -> bool) -> Result<()> {
    let attempt = async || {
        let mut values = Vec::new();
        for broker in cluster.running.values() {
            for line in broker.response("/metrics")?.lines().filter(|line| line.starts_with(name)) {
                values.push(line.rsplit(' ').next().context("a value")?.parse()?);
            }
        }
        values.sort_by(f64::total_cmp);
        ensure!(is_expected(&values), "{name}: {values:?}");
        Ok(())
    };
    eventually(attempt).await
}

/// Joins the group "stuck" with a member that is assigned all of `t`, and does nothing more.
async fn join_stuck_member(cluster: &Cluster) -> Result<()> {
    let text = StrBytes::from_static_str;
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("stuck")))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(30_000)
        .with_subscribed_topic_names(Some(vec![TopicName(text("t"))]))
        .with_topic_partitions(Some(Vec::new()));
    let attempt = async || {
        let mut is_assigned = false;
        // One of them is the coordinator.
        for broker in cluster.running.values() {
            let response = Connection::connect(&broker.bootstrap, TIMEOUT).await?.call(&request).await?;
            is_assigned |= response.assignment.is_some_and(|it| !it.topic_partitions.is_empty());
        }
        ensure!(is_assigned, "the member has no partitions");
        Ok(())
    };
    eventually(attempt).await
}

#[tokio::test]
#[ignore = "long: run by `cargo xtask test long`"]
async fn the_coordinator_reports_the_lag_of_partitions_that_others_lead() -> Result<()> {
    let cluster = Cluster::new(2, "offsets.topic.num.partitions: 1\n")?;
    cluster.expect("topics create t --partitions 2 --replication-factor 1", "").await?;
    let mut client = cluster.client().await?;
    let partitions = client.topic("t").await?.partitions;
    assert_ne!(partitions[0].leader, partitions[1].leader);
    let now = logs::now_ms();
    for hours in [3, 2, 1] {
        logs::produce(&mut client, "t", &[(now - hours * HOUR_MS, b"k", None)]).await?;
    }
    // The second one is beyond the end.
    let offsets =
        [(0, 1), (1, 50)].map(|(partition, offset)| CommittedOffset { topic: "t".into(), partition, offset });
    // The coordinator may not know the topic yet.
    eventually(async || Ok(client.commit(GROUP, &offsets).await?)).await?;
    join_stuck_member(&cluster).await?;
    expect(&cluster, &format!("kafka_consumergroup_lag{{{LABELS},partition="), |v| v == [0.0, 2.0]).await?;
    expect(&cluster, &format!("kafka_consumergroup_lag_sum{{{LABELS}}}"), |v| v == [2.0]).await?;
    let seconds = format!("chronik_consumer_group_lag_seconds{{{LABELS}}}");
    let is_hours = |hours: f64| move |v: &[f64]| matches!(v, [age] if (age / 3600.0).floor() == hours);
    expect(&cluster, &seconds, is_hours(2.0)).await?;

    // A member without a commit may have skipped the old records.
    let uncommitted = "chronik_consumer_group_uncommitted_records{";
    let stuck_seconds = format!("chronik_consumer_group_lag_seconds{{{STUCK}}}");
    expect(&cluster, uncommitted, |v| v == [3.0]).await?;
    expect(&cluster, &stuck_seconds, |v| v == [0.0]).await?;
    expect(&cluster, &format!("kafka_consumergroup_current_offset{{{STUCK}"), <[f64]>::is_empty).await?;
    cluster.expect("groups describe stuck", "<=3").await?;

    for broker in cluster.running.values() {
        let attempt = async || {
            let response = broker.response("/v1/status")?;
            let status: Value = serde_json::from_str(response.split_once("\r\n\r\n").context("a body")?.1)?;
            let reports = status["reports"].as_array().context("reports")?;
            let groups = reports.iter().filter_map(|report| report["groups"].as_array()).flatten();
            let figures = groups.map(|it| json!([it["id"], it["lagRecords"], it["uncommittedRecords"]]));
            ensure!(figures.collect::<Value>() == json!([[GROUP, 2, 0], ["stuck", 0, 3]]), "{status}");
            Ok(())
        };
        eventually(attempt).await?;
    }

    // What is deleted has no age. What is written later has one, also for a member without a commit.
    client.delete_records("t", 0, 2).await?;
    logs::produce(&mut client, "t", &[(now - 5 * HOUR_MS, b"k", None)]).await?;
    expect(&cluster, &seconds, is_hours(1.0)).await?;
    expect(&cluster, &stuck_seconds, is_hours(5.0)).await?;
    expect(&cluster, &format!("kafka_consumergroup_lag{{{STUCK},partition="), |v| v == [0.0, 1.0]).await?;
    expect(&cluster, uncommitted, |v| v == [2.0]).await?;

    let limit = [("chronik.metrics.lag.series.max".to_string(), Some("6".to_string()))];
    for id in [1, 2] {
        client.alter_configs(&Resource::Broker(id), &limit).await?;
    }
    expect(&cluster, "chronik_consumer_groups_omitted ", |v| v == [0.0, 2.0]).await?;
    expect(&cluster, "kafka_consumergroup_", <[f64]>::is_empty).await
}

#[tokio::test]
async fn the_status_sums_up_the_partitions_that_lack_a_broker() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    for topic in ["a", "b", "c", "d"] {
        cluster.shell.output(&format!("topics create {topic} --partitions 2 --replication-factor 3"), b"")?;
    }
    cluster.kill(3);

    let effects = json!([{"problem": "under-replicated", "partitions": 8}]);
    let expected = json!([{"brokerId": 3, "effects": effects, "topics": ["a", "b", "c"], "topicCount": 4}]);
    eventually(async || {
        let response = cluster.running[&1].response("/v1/status")?;
        let status: Value = serde_json::from_str(response.split_once("\r\n\r\n").context("a body")?.1)?;
        ensure!(status["causes"] == expected, "{}", status["causes"]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_topic_has_series_until_it_is_deleted() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let mut client = cluster.client().await?;
    logs::topic(&mut client, "t", &[]).await?;
    let record = (logs::now_ms(), &b"k"[..], Some(&[0; 1000][..]));
    logs::produce(&mut client, "t", &[record; 3]).await?;
    logs::produce(&mut client, "t", &[record; 2]).await?;
    assert_eq!(logs::read(&mut client, "t", 3).await?.len(), 2);
    for (name, from, to) in [
        ("produced_records_total", 5.0, 5.0),
        ("produced_bytes_total", 5000.0, 5300.0),
        ("fetched_records_total", 2.0, 2.0),
        ("fetched_bytes_total", 2000.0, 2200.0),
        ("size_bytes", 5000.0, 5300.0),
    ] {
        let is_within = |v: &[f64]| matches!(v, [value] if (from..=to).contains(value));
        expect(&cluster, &format!("chronik_topic_{name}{{topic=\"t\"}}"), is_within).await?;
    }
    expect(&cluster, "chronik_disk_free_bytes{", |v| v.len() == 3 && v[0] > 0.0).await?;
    client.delete_topic("t").await?;
    expect(&cluster, "chronik_topic_", <[f64]>::is_empty).await
}
