//! `chronik cluster verify` and `recopy` with real brokers.

use anyhow::{Context, Result, ensure};
use chronik_client::{BatchBuilder, NewRecord};

use crate::common::cluster::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_equal_only_if_all_can_be_read() -> Result<()> {
    let mut cluster = Cluster::new(3, "transaction.state.log.num.partitions: 1")?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create t --partitions 1 --replication-factor 3", "t").await?;
    let write = async || {
        let mut client = cluster.client().await?;
        let producer = client.init_transactions("tx").await?;
        // The last transaction stays open.
        for (sequence, commit) in (0..).zip([Some(true), Some(false), Some(true), None]) {
            let mut batch = BatchBuilder::new().producer(producer, sequence).transactional();
            batch.push(NewRecord {
                timestamp: i64::from(sequence),
                value: Some(b"v"),
                ..NewRecord::default()
            });
            client.produce_in_transaction("tx", producer, ("t", 0), batch.build()).await?;
            if let Some(commit) = commit {
                client.end_transaction("tx", producer, commit).await?;
            }
        }
        ensure!(client.delete_records("t", 0, 1).await? == 1);
        Ok(())
    };
    eventually(write).await?;
    // One of them leads.
    for id in 1..=3 {
        cluster
            .expect(&format!("cluster recopy --topic t --partition 0 --broker {id}"), "in sync again")
            .await?;
    }
    let output = cluster.shell.output("cluster verify", b"")?;
    ensure!(output.contains("2 partitions with equal replicas"), "{output}");
    cluster.kill(3);
    let failed =
        cluster.shell.output("cluster verify --topic t --wait 0", b"").err().context("it succeeded")?;
    ensure!(format!("{failed:#}").contains("1 partition could not be verified"), "{failed:#}");
    Ok(())
}
