//! The data behind the status page's views of one topic and one group. `cargo xtask page` tests the page itself.

use std::os::unix::process::CommandExt;
use std::process::Stdio;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::common::cluster::{Cluster, eventually};

fn get(cluster: &Cluster, id: u16, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.running[&id].get(path)?)?)
}

/// A topic of two pages, whose partition 142 has two records that the group `Billing` has not read.
async fn lagging(settings: &str) -> Result<Cluster> {
    let cluster = Cluster::new(2, settings)?;
    cluster.expect("topics create orders --partitions 150 --replication-factor 1", "").await?;
    cluster.expect("topics create other --partitions 1", "").await?;
    cluster.expect("groups reset-offsets Billing --topic orders --to-earliest", "").await?;
    cluster.expect("groups reset-offsets idle --topic other --to-earliest", "").await?;
    cluster.shell.output("produce orders --partition 142", b"one\ntwo\n")?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_describes_a_topic_and_a_group_by_pages() -> Result<()> {
    // The second limit leaves the group out of the metrics.
    for (settings, lag_in_lists) in [("", json!(2)), ("chronik.metrics.lag.series.max: 10\n", Value::Null)] {
        let cluster = lagging(settings).await?;
        for id in [1, 2] {
            let check = async || {
                let group = get(&cluster, id, "/v1/group?name=Billing")?;
                let first = &group["partitions"][0];
                ensure!(first["partition"] == 142 && first["lagRecords"] == 2, "{first}");
                ensure!(group["partitionCount"] == 150 && group["partitions"][100].is_null());

                let topic = get(&cluster, id, "/v1/topic?name=orders&page=2")?;
                let (row, groups) = (&topic["partitions"][42], &topic["groups"]);
                ensure!(row["partition"] == 142 && row["highWatermark"] == 2, "{row}");
                ensure!(groups[0]["id"] == "Billing" && groups[1].is_null(), "{groups}");
                ensure!(groups[0]["lagRecords"] == lag_in_lists, "{groups}");

                let status = get(&cluster, id, "/v1/status?filter=bILL")?;
                let found = [0, 1].map(|at| status["reports"][at]["groups"].as_array().map_or(0, Vec::len));
                ensure!(status["topicCount"] == 0 && found.iter().sum::<usize>() == 1, "{status}");
                Ok(())
            };
            eventually(check).await?;

            for (path, status) in
                [("group?name=x", 404), ("topic?name=x", 404), ("topic?name=orders&page=0", 400)]
            {
                let response = cluster.running[&id].response(&format!("/v1/{path}"))?;
                ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_never_commits_is_shown_with_its_records() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 2", "").await?;
    cluster.shell.output("produce t --partition 1", b"one\ntwo\n")?;

    let line = "--topic t --group g --consumer-property enable.auto.commit=false --bootstrap-server";
    let mut command = cluster.shell.command(line);
    command.arg0("kafka-console-consumer");
    let mut consumer =
        command.arg(&cluster.running[&1].bootstrap).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let check = async || {
        let group = get(&cluster, 1, "/v1/group?name=g")?;
        let (partition, member) = (&group["partitions"][0], &group["members"][0]);
        ensure!(partition["partition"] == 1 && partition["uncommittedRecords"] == 2, "{group}");
        ensure!(member["uncommittedRecords"] == 2, "{group}");
        Ok(())
    };
    let result = eventually(check).await;
    consumer.kill()?;
    consumer.wait()?;
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_names_the_member_that_consumes_it() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 1", "").await?;
    for (flag, name) in [("--group", "readers"), ("--share-group", "workers")] {
        let mut command = cluster.shell.command(&format!("consume t {flag} {name} --follow"));
        let mut consumer = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let check = async || {
            let group = get(&cluster, 1, &format!("/v1/group?name={name}"))?;
            let (member, of_partition) = (&group["members"][0]["member"], &group["partitions"][0]["member"]);
            ensure!(member["host"] == "127.0.0.1" && member == of_partition, "{group}");
            ensure!(group["lastRebalance"]["cause"].is_string(), "{group}");
            Ok(())
        };
        let result = eventually(check).await;
        consumer.kill()?;
        consumer.wait()?;
        result?;
    }
    Ok(())
}
