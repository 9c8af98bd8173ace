//! What a cluster does where nothing is set, and with partitions whose records are lost.

use anyhow::{Result, ensure};
use chronik_client::Move;
use chronik_rig::process::Run;

use crate::common::PROGRAM;
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, topic};

pub async fn append(cluster: &Cluster, name: &str, value: &str) -> Result<i64> {
    let record = [(now_ms(), &b"k"[..], Some(value.as_bytes()))];
    eventually(async || produce(&mut cluster.client().await?, name, &record).await).await
}

/// Waits until all partitions of the topic have exactly these replicas in sync.
pub async fn in_sync(cluster: &Cluster, name: &str, expected: &[i32]) -> Result<()> {
    eventually(async || {
        for mut found in cluster.client().await?.topic(name).await?.partitions {
            found.isr.sort_unstable();
            ensure!(found.isr == expected, "{name}: {found:?}");
        }
        Ok(())
    })
    .await
}

/// Creates a topic on these brokers.
pub async fn create(
    cluster: &Cluster,
    name: &str,
    replicas: &[i32],
    settings: &[(&str, &str)],
) -> Result<()> {
    let mut client = cluster.client().await?;
    topic(&mut client, name, settings).await?;
    client.reassign(&[Move { topic: name.into(), partition: 0, replicas: Some(replicas.into()) }]).await?;
    in_sync(cluster, name, replicas).await
}

/// Waits until a broker has logged these words so often.
async fn logged(cluster: &Cluster, id: u16, words: &str, times: usize) -> Result<()> {
    eventually(async || {
        ensure!(cluster.log(id).matches(words).count() >= times, "too few of {words:?}");
        Ok(())
    })
    .await
}

/// The contents of all files that these brokers have set aside.
fn set_aside(cluster: &Cluster, brokers: &[u16]) -> Result<String> {
    let mut saved = String::new();
    for id in brokers {
        for dir in std::fs::read_dir(cluster.dir(*id).join("data/set-aside")).into_iter().flatten() {
            for file in std::fs::read_dir(dir?.path())? {
                saved += &String::from_utf8_lossy(&std::fs::read(file?.path())?);
            }
        }
    }
    Ok(saved)
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_of_the_first_start_survive_the_loss_of_the_first_broker() -> Result<()> {
    let mut cluster = Cluster::new(1, "chronik.expected.brokers: 3\noffsets.topic.num.partitions: 2\n")?;
    cluster.expect("topics create early", "early").await?;
    append(&cluster, "early", "a").await?;
    // Asking for a group creates its internal topic.
    let _ = cluster.shell.output("groups describe g", b"");
    cluster.expect("cluster status", "At risk     there is only one broker").await?;
    cluster.start(2)?;
    cluster.start(3)?;
    cluster.voters(&[1, 2, 3]).await?;
    for name in ["early", "__consumer_offsets"] {
        in_sync(&cluster, name, &[1, 2, 3]).await?;
    }
    cluster.expect("cluster status --json", "\"risks\": []").await?;
    cluster.kill(1);
    append(&cluster, "early", "b").await?;
    let records = read(&mut cluster.client().await?, "early", 0).await?;
    ensure!(records.first().and_then(|record| record.value.as_deref()) == Some(&b"a"[..]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_records_are_given_up_by_a_person_or_by_the_setting() -> Result<()> {
    let mut cluster = Cluster::new(5, "")?;
    cluster.voters(&[1, 2, 3, 4, 5]).await?;
    create(&cluster, "alone", &[4], &[]).await?;
    create(&cluster, "unclean", &[4, 5], &[("unclean.leader.election.enable", "true")]).await?;
    create(&cluster, "fenced", &[4, 5], &[]).await?;
    cluster.expect("cluster status", "too few replicas for the loss of a broker: alone.").await?;
    append(&cluster, "alone", "given up").await?;
    append(&cluster, "unclean", "on both").await?;
    cluster.kill(5);
    in_sync(&cluster, "unclean", &[4]).await?;
    in_sync(&cluster, "fenced", &[4]).await?;
    append(&cluster, "unclean", "only on four").await?;
    append(&cluster, "fenced", "kept by four").await?;
    cluster.kill(4);
    cluster.start(5)?;
    in_sync(&cluster, "unclean", &[5]).await?;
    append(&cluster, "unclean", "later").await?;

    let listed = cluster.expect("cluster give-up --broker 4", "Nothing was changed").await?;
    ensure!(listed.contains("alone") && !listed.contains("unclean"), "{listed}");
    cluster.expect("cluster give-up --broker 4 --accept-loss", "have a leader again").await?;
    ensure!(append(&cluster, "alone", "new").await? == 0);

    cluster.start(4)?;
    in_sync(&cluster, "unclean", &[4, 5]).await?;
    cluster.expect("cluster verify --topic unclean", "").await?;
    ensure!(cluster.log(4).contains("removed from the log"), "it keeps what both replicas have");
    eventually(async || {
        let saved = set_aside(&cluster, &[4])?;
        ensure!(
            saved.contains("only on four") && saved.contains("given up") && !saved.contains("on both"),
            "{saved:?}"
        );
        Ok(())
    })
    .await?;

    // A replica that is fenced is saved when it moves away, and one that has matched its leader is not.
    logged(&cluster, 4, "is fenced and keeps its records", 1).await?;
    for name in ["fenced", "unclean"] {
        let away = Move { topic: name.into(), partition: 0, replicas: Some(vec![5]) };
        cluster.client().await?.reassign(&[away]).await?;
    }
    logged(&cluster, 4, "and is removed here", 3).await?;
    let saved = set_aside(&cluster, &[4])?;
    ensure!(saved.contains("kept by four") && !saved.contains("on both"), "{saved:?}");
    Ok(())
}

/// The two replicas lead in turn, so that the first comparison of their logs does not show all that differs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn all_records_that_the_leader_lacks_are_set_aside_when_a_replica_is_copied_anew() -> Result<()> {
    let mut cluster = Cluster::new(5, "log.retention.check.interval.ms: 50\n")?;
    cluster.voters(&[1, 2, 3, 4, 5]).await?;
    // The name is too long for a directory with more in it.
    let name = &"t".repeat(249);
    // Its segments are closed at once, and could have been compacted.
    let settings = [
        ("unclean.leader.election.enable", "true"),
        ("cleanup.policy", "compact"),
        ("segment.ms", "1"),
        ("min.compaction.lag.ms", "3600000"),
    ];
    create(&cluster, name, &[4, 5], &settings).await?;
    append(&cluster, name, "on both").await?;
    cluster.kill(5);
    for (leader, values) in
        [(4, &["first", "second", "third"][..]), (5, &["other"]), (4, &["last"]), (5, &["later"])]
    {
        if values[0] != "first" {
            cluster.kill(9 - leader);
            cluster.start(leader)?;
        }
        in_sync(&cluster, name, &[leader.into()]).await?;
        for value in values {
            append(&cluster, name, value).await?;
        }
    }
    cluster.start(4)?;
    in_sync(&cluster, name, &[4, 5]).await?;
    eventually(async || {
        let saved = set_aside(&cluster, &[4, 5])?;
        ensure!(["first", "second", "third", "last"].iter().all(|value| saved.contains(value)), "{saved:?}");
        Ok(())
    })
    .await
}

/// The sizes of the mappings of a process that may get transparent huge pages, in KiB.
fn mappings_for_huge_pages(pid: u32) -> Result<Vec<u64>> {
    let (mut sizes, mut size_kib) = (Vec::new(), 0);
    for line in std::fs::read_to_string(format!("/proc/{pid}/smaps"))?.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Size:", kib, _] => size_kib = kib.parse()?,
            ["THPeligible:", "1"] => sizes.push(size_kib),
            _ => {}
        }
    }
    Ok(sizes)
}

/// `cargo xtask kernel` checks an older kernel that has them set to `always`.
#[test]
fn a_broker_uses_transparent_huge_pages_only_for_direct_writes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let settings = "chronik.segment.direct.writes: always\nchronik.wal.bypass: always";
    let mut broker = crate::common::start(dir.path(), settings)?;
    broker.wait_ready()?;
    assert_eq!(mappings_for_huge_pages(broker.pid())?, [0; 0]);

    let load =
        "bench --quiet --producers 1 --record-bytes 1000 --records-per-batch 200 --warmup 0 --duration 0.2";
    Run::new(PROGRAM).args(load.split(' ')).args(["--bootstrap", &broker.bootstrap]).output()?;

    let modes = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
    let sizes = mappings_for_huge_pages(broker.pid())?;
    ensure!(
        sizes == [18 << 10] || (sizes.is_empty() && !modes.contains("[madvise]")),
        "{sizes:?} with {modes}"
    );
    Ok(())
}
