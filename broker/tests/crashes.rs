//! Elections after all in-sync replicas of a partition have crashed or are lost.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use chronik_client::Position;

use crate::common::cluster::{Cluster, eventually};
use crate::defaults::{append, create, in_sync};
use crate::logs::read;
use crate::transactions::begin_transaction;

/// Zeroes the write-ahead log from the block that has this text. A start takes that for the end of the log.
fn zero_wal_from(wal_dir: &Path, text: &str) -> Result<()> {
    for entry in std::fs::read_dir(wal_dir)? {
        let path = entry?.path();
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        // The records of this test are near the start of their file.
        let found = bytes.windows(text.len()).take(1 << 20).position(|window| window == text.as_bytes());
        if let Some(at) = found {
            bytes[at - at % 4096..].fill(0);
            return Ok(std::fs::write(path, bytes)?);
        }
    }
    None.context("the text is not in the write-ahead log")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_a_short_wal_does_not_truncate_the_others() -> Result<()> {
    let mut cluster = Cluster::new(3, "chronik.election.wait.ms: 600000\n")?;
    cluster.voters(&[1, 2, 3]).await?;
    create(&cluster, "t", &[1, 2], &[]).await?;
    append(&cluster, "t", "the first record").await?;
    append(&cluster, "t", "the last record").await?;
    // Without the other voters, broker 1 cannot record that the others are gone.
    for id in [3, 2, 1] {
        cluster.kill(id);
    }
    zero_wal_from(&cluster.dir(1).join("data/wal"), "the last record")?;

    let first = cluster.spawn(1)?;
    cluster.running.insert(1, first);
    cluster.start(3)?;
    // Broker 2 comes back only when the short replica has had its chance to lead.
    eventually(async || {
        let leader = cluster.client().await?.topic("t").await?.partitions[0].leader;
        ensure!(leader == Some(1) || cluster.log(1).contains("waiting up to 600s for broker 2"));
        Ok(())
    })
    .await?;
    cluster.start(2)?;
    in_sync(&cluster, "t", &[1, 2]).await?;
    let records = eventually(async || read(&mut cluster.client().await?, "t", 0).await).await?;
    ensure!(
        records.last().and_then(|record| record.value.as_deref()) == Some(b"the last record"),
        "{records:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn giving_up_a_partition_does_not_reopen_an_aborted_transaction() -> Result<()> {
    let mut cluster = Cluster::new(3, "transaction.state.log.num.partitions: 1\n")?;
    cluster.voters(&[1, 2, 3]).await?;
    create(&cluster, "t", &[2, 3], &[]).await?;
    begin_transaction(&cluster, "x", "t").await?;
    in_sync(&cluster, "__transaction_state", &[1, 2, 3]).await?;

    // Only broker 2 gets the marker with which the next producer aborts the transaction.
    cluster.kill(3);
    in_sync(&cluster, "t", &[2]).await?;
    eventually(async || Ok(cluster.client().await?.init_transactions("x").await?)).await?;
    cluster.kill(2);
    cluster.start(3)?;
    cluster.expect("cluster give-up --topic t --accept-loss", "have a leader again").await?;

    let mut client = cluster.client().await?;
    eventually(async || {
        let ends = (client.stable_offset("t", 0).await?, client.list_offset("t", 0, Position::Latest).await?);
        ensure!(ends == (2, 2), "the transaction is open again: {ends:?}");
        Ok(())
    })
    .await?;
    ensure!(cluster.log(3).contains("offsets 0 to 0 are hidden from read_committed"));
    Ok(())
}
