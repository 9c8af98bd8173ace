//! More load than the brokers can take. It slows their producers, and does nothing else: no broker is fenced, no controller is
//! elected, and no replica leaves the in-sync replicas. Each of these would be an entry in the metadata log.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use chronik_client::NewTopic;
use serde_json::Value;
use tokio::process::Command;

use super::PATIENCE;
use super::cluster::{Cluster, REPLICAS};
use super::reader::ANSWER;
use crate::client::retry::connect;

const TOPIC: &str = "saturated";
const PARTITIONS: i32 = 6;
/// Options of `chronik bench`: many small requests, and more data than the followers can take. The producers of the latter do not
/// wait for followers.
const LOADS: [&str; 2] = [
    "--acks all --producers 128",
    "--acks 1 --producers 16 --in-flight 5 --records-per-batch 100 --record-bytes 1000",
];

/// Loads the brokers for some seconds.
///
/// # Errors
/// If the metadata changes meanwhile, or a producer gets an error.
pub async fn run(program: &Path, servers: &str, seconds: u32, cluster: &mut Cluster) -> Result<()> {
    let mut client = connect(servers, ANSWER).await?;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: Some(REPLICAS as i16),
        configs: vec![("min.insync.replicas".to_owned(), "2".to_owned())],
    };
    client.create_topic(&topic).await?;
    let before = client.quorum().await?.committed;
    let mut loads = Vec::new();
    for options in LOADS {
        let mut load = Command::new(program);
        load.args(["bench", "--bootstrap", servers, "--topic", TOPIC, "--json", "-", "--quiet"]);
        load.args(["--warmup", "0", "--duration"]).arg(seconds.to_string()).args(options.split(' '));
        load.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        loads.push((options, load.spawn().context("cannot start chronik bench")?));
    }
    for (options, load) in loads {
        let ended = load.wait_with_output().await?;
        ensure!(ended.status.success(), "chronik bench {options}: {}", ended.status);
        let report: Value = serde_json::from_slice(&ended.stdout)?;
        println!(
            "{:>11.0} records a second, the slowest request took {:.1} s: {options}",
            report["records_per_second"].as_f64().unwrap_or_default(),
            report["latency"]["max_us"].as_f64().unwrap_or_default() / 1e6
        );
        let errors = report["errors"].as_object().context("an unexpected report")?;
        ensure!(errors.is_empty(), "producers got errors under load: {errors:?}");
    }
    cluster.check()?;
    let mut client = connect(servers, ANSWER).await?;
    let changes = client.quorum().await?.committed - before;
    ensure!(changes == 0, "{changes} changes of the metadata under load; the logs of the brokers say which");
    client.delete_topic(TOPIC).await?;
    cluster.wait_until_well(PATIENCE).await
}
