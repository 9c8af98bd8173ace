//! The disks of three brokers of each released version must open when all are started with this one, and reach the floor of
//! feature levels.
//!
//! `released/cluster/VERSION.tar.zst` holds the directories of brokers that were killed. One is added as in [`crate::released`],
//! with the test `released_clusters::a_cluster_that_was_just_written_opens` and `--ignored`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, CommittedOffset, NewTopic, Resource};
use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::feature_level::FLOOR_LEVEL;
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
use tokio::time::{sleep, timeout};

use crate::common::TIMEOUT;
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{produce, read};
use crate::released::{archive_if_asked, archives, unpack, writing_program};

/// A leadership that returned to a restarted broker would leave a record in doubt.
const SETTINGS: &str = "offsets.topic.num.partitions: 3\noffsets.retention.minutes: 2147483647\nauto.leader.rebalance.enable: false";
const BROKERS: [u16; 3] = [1, 2, 3];
const TOPICS: [(&str, &str); 2] = [("safe", "false"), ("unclean", "true")];
const RECORDS: u8 = 20;
/// The archive of a feature level at which unclean elections had no effect.
const WITHOUT_UNCLEAN_ELECTIONS: &str = "0.1.0-84998d5.tar.zst";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn clusters_of_released_versions_open() -> Result<()> {
    for archive in archives("cluster")? {
        check_archive(&archive, &[]).await.with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn kills_during_the_migration_lose_nothing() -> Result<()> {
    let oldest =
        archives("cluster")?.into_iter().find(|archive| archive.ends_with(WITHOUT_UNCLEAN_ELECTIONS));
    check_archive(&oldest.context("the archive is missing")?, &[0, 2, 5, 10, 20, 50]).await
}

/// Writes the same data with the current program, which shows that the checks are right.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_cluster_that_was_just_written_opens() -> Result<()> {
    let mut cluster = Cluster::new(0, SETTINGS)?;
    let current = std::mem::replace(&mut cluster.program, writing_program());
    write(&mut cluster).await?;
    archive_if_asked(cluster.dir(1).parent().context("no root")?, &["1/data", "2/data", "3/data"])?;

    cluster.program = current;
    let has_unclean_elections = !std::env::var("CHRONIK_RELEASED_ARCHIVE")
        .is_ok_and(|name| name.ends_with(WITHOUT_UNCLEAN_ELECTIONS));
    check(&mut cluster, has_unclean_elections).await
}

async fn write(cluster: &mut Cluster) -> Result<()> {
    BROKERS.into_iter().try_for_each(|id| cluster.start(id))?;
    cluster.voters(&BROKERS).await?;
    let mut client = cluster.client().await?;
    for (name, is_unclean) in TOPICS {
        let configs = [("retention.ms", "-1"), ("min.insync.replicas", "2"), (UNCLEAN_ELECTION, is_unclean)];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        client
            .create_topic(&NewTopic {
                name: name.to_owned(),
                partitions: Some(1),
                replication_factor: Some(3),
                configs,
            })
            .await?;
    }

    for number in 0..RECORDS {
        // From here on, broker 3 has segments and a checkpoint.
        if number == RECORDS / 2 {
            cluster.running.remove(&3).context("broker 3")?.stop()?;
            cluster.start(3)?;
            wait_until_in_sync(&mut client).await?;
        }
        for (topic, _) in TOPICS {
            produce(&mut client, topic, &[(0, b"key", Some(&[number]))]).await?;
        }
    }
    client
        .commit("readers", &[CommittedOffset { topic: "safe".to_owned(), partition: 0, offset: 7 }])
        .await?;
    cluster.running.clear();
    Ok(())
}

/// Before the check, the brokers are started once for each of `kills_ms`, and killed that long after they have elected a
/// controller, which then migrates the cluster.
async fn check_archive(archive: &Path, kills_ms: &[u64]) -> Result<()> {
    let mut cluster = Cluster::stopped(SETTINGS, |root| unpack(archive, root))?;
    for delay_ms in kills_ms {
        let brokers = BROKERS.into_iter().map(|id| cluster.spawn(id)).collect::<Result<Vec<_>>>()?;
        let elected = async {
            while !BROKERS.iter().any(|id| cluster.log(*id).contains("is the active controller")) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, elected).await.context("no controller is elected")?;
        sleep(Duration::from_millis(*delay_ms)).await;
        drop(brokers);
        BROKERS.into_iter().try_for_each(|id| std::fs::remove_file(cluster.dir(id).join("log")))?;
    }
    check(&mut cluster, !archive.ends_with(WITHOUT_UNCLEAN_ELECTIONS)).await
}

async fn check(cluster: &mut Cluster, has_unclean_elections: bool) -> Result<()> {
    for id in BROKERS {
        let broker = cluster.spawn(id)?;
        cluster.running.insert(id, broker);
    }
    cluster.running.values_mut().try_for_each(|broker| broker.wait_ready().map(drop))?;
    let mut client = cluster.client().await?;
    ensure!(client.feature_levels(FEATURE_NAME).await?.current >= FLOOR_LEVEL, "the cluster is not migrated");
    wait_until_in_sync(&mut client).await?;

    for (topic, is_unclean) in TOPICS {
        let values: Vec<u8> = read(&mut client, topic, 0)
            .await?
            .into_iter()
            .flat_map(|record| record.value.unwrap_or_default())
            .collect();
        ensure!(values.iter().copied().eq(0..RECORDS), "{topic} has {values:?}");

        let settings =
            client.config_details(&Resource::Topic(topic.to_owned()), &[UNCLEAN_ELECTION.to_owned()]).await?;
        let expected = if has_unclean_elections { is_unclean } else { "false" };
        ensure!(settings[0].entry.value.as_deref() == Some(expected), "{topic} has {settings:?}");
    }
    let committed = client.committed("readers").await?;
    ensure!(committed.len() == 1 && committed[0].offset == 7, "{committed:?}");
    cluster.shell.output("cluster verify", b"").map(drop)
}

async fn wait_until_in_sync(client: &mut Client) -> Result<()> {
    eventually(async || {
        for (topic, _) in TOPICS {
            let partition = client.topic(topic).await?.partitions.remove(0);
            ensure!(partition.isr.len() == BROKERS.len(), "{partition:?}");
        }
        Ok(())
    })
    .await
}
