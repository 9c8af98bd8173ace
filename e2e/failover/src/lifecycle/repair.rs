//! A damaged segment is repaired from another replica.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use chronik_client::Resource;

use super::run::Run;
use crate::cluster::Cluster;
use crate::http::fetch_metrics;
use crate::reader::TOPIC;
use crate::{PATIENCE, admin};

/// A position within the first segment of each partition.
const DAMAGED_BYTE: u64 = 100_000;

pub async fn run(run: &mut Run) -> Result<()> {
    run.step("a damaged segment found and repaired", damage).await
}

/// Flips a bit at the preferred leader of a partition, from which the log is read at the end.
async fn damage(cluster: &mut Cluster) -> Result<()> {
    let mut client = cluster.connect().await?;
    let topic = client.topic(TOPIC).await?;
    let id =
        u16::try_from(*topic.partitions.first().and_then(|p| p.replicas.first()).context("no replica")?)?;
    let segment = cluster.broker(id).data().join(format!("topics/{}/0/{:020}.log", topic.id, 0));
    let flip = async |_: &Cluster| {
        let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(&segment)?, [0]);
        file.read_exact_at(&mut byte, DAMAGED_BYTE)?;
        Ok(file.write_all_at(&[byte[0] ^ 1], DAMAGED_BYTE)?)
    };
    cluster.until(&format!("{} is written", segment.display()), PATIENCE, flip).await?;

    let scrub_often = ("chronik.scrub.interval.ms".to_owned(), Some("1000".to_owned()));
    client.alter_configs(&Resource::Broker(id.into()), &[scrub_often]).await?;
    let is_repaired = async |_: &Cluster| {
        let metrics = fetch_metrics(&admin::address(id)).await?;
        let repaired = metrics.sum("chronik_repair_segments_total", &[]);
        let damaged = metrics.sum("chronik_scrub_damaged_segments", &[]);
        ensure!(
            repaired > 0.0 && damaged == 0.0,
            "broker {id} has {damaged} damaged and {repaired} repaired segments"
        );
        Ok(())
    };
    cluster.until("the segment is repaired", PATIENCE, is_repaired).await
}
