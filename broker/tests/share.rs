//! Share groups on real brokers. `cargo xtask share` has real clients, and the simulator most faults.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_client::{Acquired, Client, Move, ShareMember, Verdict};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{GroupId, ShareFetchRequest};

use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, segment_files, topic};
use crate::tier;
use crate::transactions::{Producer, begin_transaction};

const SMALL: &str = "offsets.topic.num.partitions: 2\nshare.coordinator.state.topic.num.partitions: 2\n\
    group.share.min.record.lock.duration.ms: 1000\ngroup.share.assignment.interval.ms: 0\n";

/// A cluster with the topic `t`, which has one batch with these values, and the settings of the group `g`.
async fn start(brokers: u16, more: &str, values: &str, of_group: &str) -> Result<Cluster> {
    let cluster = Cluster::new(brokers, &format!("{SMALL}{more}"))?;
    cluster.expect(&format!("topics create t --partitions 1 --replication-factor {brokers}"), "").await?;
    write(&cluster, values).await?;
    let alter = format!("configs alter --group g -c share.auto.offset.reset=earliest {of_group}");
    cluster.expect(alter.trim_end(), "").await?;
    Ok(cluster)
}

async fn write(cluster: &Cluster, values: &str) -> Result<()> {
    let records =
        Vec::from_iter(values.split(' ').map(|value| (now_ms(), &b"k"[..], Some(value.as_bytes()))));
    eventually(async || produce(&mut cluster.client().await?, "t", &records).await).await.map(drop)
}

pub struct Worker(Client, ShareMember);

impl Worker {
    pub async fn new(cluster: &Cluster) -> Result<Worker> {
        Ok(Worker(cluster.client().await?, ShareMember::new("g", "t")))
    }

    /// Waits for records, which must be these, each with its delivery count.
    pub async fn take(&mut self, expected: &str) -> Result<Acquired> {
        let Worker(client, member) = self;
        let acquired = eventually(async || {
            member.fetch(client, 100, Duration::from_millis(200)).await?.pop().context("no records")
        })
        .await?;
        let records = acquired.records()?.into_iter().map(|record| {
            let count =
                acquired.ranges.iter().find(|(offsets, _)| offsets.contains(&record.offset)).unwrap().1;
            format!("{}{count}", String::from_utf8_lossy(&record.value.unwrap()))
        });
        assert_eq!(Vec::from_iter(records).join(" "), expected);
        Ok(acquired)
    }

    pub async fn say(&mut self, acquired: &Acquired, verdict: impl Fn(i64) -> Verdict) -> Result<()> {
        Ok(self.1.acknowledge(&mut self.0, acquired, verdict).await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn confirmed_records_stay_done_when_all_brokers_are_killed() -> Result<()> {
    let mut cluster = start(3, "", "a b c d", "").await?;
    cluster.voters(&[1, 2, 3]).await?;
    let mut worker = Worker::new(&cluster).await?;
    let all = worker.take("a1 b1 c1 d1").await?;
    worker.say(&all, |offset| if offset % 2 == 0 { Verdict::Release } else { Verdict::Accept }).await?;
    (1..=3).for_each(|id| cluster.kill(id));
    for id in 1..=3 {
        let broker = cluster.spawn(id)?;
        cluster.running.insert(id, broker);
    }
    write(&cluster, "e").await?;
    cluster.expect("groups describe g --json", "\"lag\": 3").await?;

    // A disconnect releases the records long before their locks end.
    Worker::new(&cluster).await?.take("a2 c2 e1").await?;
    let mut worker = Worker::new(&cluster).await?;
    worker.take("a3 c3 e2").await.map(drop)
}

/// A response gets half of the free memory, unless its first batch needs more.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_exceeds_the_memory_of_a_response_comes_in_one_of_its_own() -> Result<()> {
    let cluster = start(1, "chronik.fetch.memory.bytes: 1048576\n", "a", "").await?;
    let large = "x".repeat(700_000);
    write(&cluster, &large).await?;
    write(&cluster, "b").await?;

    let mut worker = Worker::new(&cluster).await?;
    for value in ["a", &large, "b"] {
        let acquired = worker.take(&format!("{value}1")).await?;
        worker.say(&acquired, |_| Verdict::Accept).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_wait_until_their_topic_can_take_them() -> Result<()> {
    let of_group = "-c errors.deadletterqueue.topic.name=dlq.t -c errors.deadletterqueue.copy.record.enable=true \
                    -c share.delivery.count.limit=2 -c share.record.lock.duration.ms=1000";
    let mut cluster = start(1, "", "a", of_group).await?;
    let mut worker = Worker::new(&cluster).await?;
    let expired = worker.take("a1").await?;
    worker.take("a2").await?;
    let failures = "chronik_share_dead_letter_failures_total";
    eventually(async || {
        (cluster.running[&1].metrics()?.sum(failures, &[]) > 0.0).then_some(()).context("not in the metrics")
    })
    .await?;
    let late = worker.say(&expired, |_| Verdict::Accept).await.unwrap_err();
    ensure!(format!("{late:#}").contains("INVALID_RECORD_STATE"), "{late:#}");
    cluster.kill(1);
    cluster.start(1)?;

    let mut client = cluster.client().await?;
    topic(&mut client, "dlq.t", &[("errors.deadletterqueue.group.enable", "true")]).await?;
    write(&cluster, "b").await?;
    Worker::new(&cluster).await?.take("b1").await?;
    let letter =
        eventually(async || read(&mut client, "dlq.t", 0).await?.into_iter().next().context("no letter"))
            .await?;
    assert_eq!(letter.value.as_deref(), Some(&b"a"[..]));
    let headers =
        letter.headers.iter().map(|(_, value)| String::from_utf8_lossy(value.as_ref().unwrap()).into_owned());
    assert_eq!(
        Vec::from_iter(headers),
        ["t", "0", "0", "g", "2", "Offset delivery count exceeded the threshold."]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_hold_up_no_records_and_need_neither_a_member_nor_a_key() -> Result<()> {
    let of_group = "-c errors.deadletterqueue.topic.name=dlq.t -c share.partition.max.record.locks=100";
    let mut cluster = start(1, "", &["a"; 100].join(" "), of_group).await?;
    let mut worker = Worker::new(&cluster).await?;
    let window = worker.take(&["a1"; 100].join(" ")).await?;
    worker.say(&window, |offset| if offset == 0 { Verdict::Reject } else { Verdict::Accept }).await?;
    write(&cluster, "b").await?;
    worker.take("b1").await?;
    cluster.kill(1);
    cluster.start(1)?;

    let mut client = cluster.client().await?;
    topic(
        &mut client,
        "dlq.t",
        &[("errors.deadletterqueue.group.enable", "true"), ("cleanup.policy", "compact")],
    )
    .await?;
    let letter = eventually(async || read(&mut client, "dlq.t", 0).await?.pop().context("no letter")).await?;
    assert_eq!((letter.key.as_deref(), letter.value.as_deref()), (Some(&b"t:0:0:g"[..]), Some(&b""[..])));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_and_metrics_know_share_groups() -> Result<()> {
    let cluster = start(1, "", "a b c", "").await?;
    let run = |line: &str| cluster.shell.output(line, b"");
    let consume = |count: u32| run(&format!("consume --topic t --share-group g --max {count}"));
    assert_eq!(consume(2)?, "a\nb\n");
    ensure!(run("groups list")?.contains("share"));
    eventually(async || {
        (cluster.running[&1].metrics()?.sum("kafka_consumergroup_lag", &[]) == 1.0)
            .then_some(())
            .context("not in the metrics")
    })
    .await?;
    assert_eq!(consume(1)?, "c\n");

    // A partition that is added later is read from its start, whatever the group's setting.
    run("configs alter --group g --reset share.auto.offset.reset")?;
    run("topics alter t --partitions 2")?;
    cluster.shell.output("produce --topic t --partition 1", b"d\n")?;
    assert_eq!(consume(1)?, "d\n");

    run("groups reset-offsets g --topic t:0 --to-earliest")?;
    cluster.client().await?.delete_records("t", 0, 1).await?;
    assert_eq!(consume(2)?, "b\nc\n");

    // The leader has nothing to deliver, and still learns of a reset.
    run("groups reset-offsets g --topic t:0 --to-offset 2")?;
    assert_eq!(consume(1)?, "c\n");
    ensure!(run("topics alter __share_group_state --partitions 9").is_err());
    for change in ["-c cleanup.policy=compact,delete", "--reset cleanup.policy"] {
        let refused =
            cluster.shell.refusal(&format!("configs alter --topic __share_group_state {change}"), b"")?;
        ensure!(refused.contains("would delete the progress of share groups"), "{refused}");
    }
    let refused =
        cluster.shell.refusal("configs alter --group g -c errors.deadletterqueue.topic.name=letters", b"")?;
    ensure!(refused.contains("must begin with \"dlq.\""), "{refused}");
    run("groups delete g")?;
    assert_eq!(cluster.client().await?.share_offsets("g").await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_take_turns_also_for_a_slow_member() -> Result<()> {
    let cluster = start(1, "", "a a a a a a", "").await?;
    cluster.expect("topics alter t --partitions 2", "").await?;
    cluster.shell.output("produce --topic t --partition 1", "b\n".repeat(6).as_bytes())?;
    // Loads both partitions.
    let Worker(mut client, mut member) = Worker::new(&cluster).await?;
    let mut seen = BTreeSet::new();
    eventually(async || {
        for acquired in member.fetch(&mut client, 1, Duration::from_millis(200)).await? {
            seen.insert(acquired.partition);
            member.acknowledge(&mut client, &acquired, |_| Verdict::Accept).await?;
        }
        (seen.len() == 2).then_some(()).context("a partition has delivered nothing")
    })
    .await?;
    write(&cluster, "a a a a").await?;
    cluster.shell.output("produce --topic t --partition 1", "b\n".repeat(4).as_bytes())?;

    let mut order = Vec::new();
    for work_ms in [0, 600, 600, 0] {
        let acquired = member.fetch(&mut client, 1, Duration::ZERO).await?.pop().context("no records")?;
        // Longer than a lease.
        tokio::time::sleep(Duration::from_millis(work_ms)).await;
        member.acknowledge(&mut client, &acquired, |_| Verdict::Accept).await?;
        order.push(acquired.partition);
    }
    ensure!(order == [0, 1, 0, 1] || order == [1, 0, 1, 0], "{order:?}");

    // Ended leases are renewed together, so no partition depends on what the one before it delivers.
    eventually(async || {
        for partition in 0..2 {
            cluster.shell.output(&format!("produce --topic t --partition {partition}"), b"c\n")?;
        }
        tokio::time::sleep(Duration::from_millis(600)).await;
        (member.fetch(&mut client, 100, Duration::ZERO).await?.len() == 2)
            .then_some(())
            .context("a partition is missing")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_on_a_new_connection_releases_the_records_of_the_old_one() -> Result<()> {
    let cluster = start(1, "", "a", "-c share.record.lock.duration.ms=60000").await?;
    let mut worker = Worker::new(&cluster).await?;
    let all = worker.take("a1").await?;
    worker.say(&all, |_| Verdict::Release).await?;
    let topic = FetchTopic::default()
        .with_topic_id(worker.0.topic("t").await?.id)
        .with_partitions(vec![FetchPartition::default()]);
    let open = ShareFetchRequest::default()
        .with_group_id(Some(GroupId("g".into())))
        .with_member_id(Some("member".into()))
        .with_max_wait_ms(5_000)
        .with_max_records(1)
        .with_topics(vec![topic]);
    let mut connections =
        [Producer::connect(&cluster.running[&1], "")?, Producer::connect(&cluster.running[&1], "")?];
    for (connection, deliveries) in connections.iter_mut().zip([2, 3]) {
        let data = connection.call(1, &open)?.responses.remove(0).partitions.remove(0);
        assert_eq!(data.acquired_records.first().map(|it| it.delivery_count), Some(deliveries));
        assert_eq!(data.current_leader.leader_id, -1, "franz-go would take 0 for a hint");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_isolation_level_can_be_altered_while_the_group_runs() -> Result<()> {
    let cluster = start(1, "transaction.state.log.num.partitions: 1", "a", "").await?;
    let mut producer = Producer::connect(&cluster.running[&1], "tx")?;
    let mut worker = Worker::new(&cluster).await?;
    let mut accept = async |expected| {
        let acquired = worker.take(expected).await?;
        worker.say(&acquired, |_| Verdict::Accept).await
    };
    let alter = async |level| {
        cluster.expect(&format!("configs alter --group g -c share.isolation.level={level}"), "").await
    };
    accept("a1").await?;
    producer.init(60_000)?;
    producer.produce("open")?;
    accept("open1").await?;

    alter("read_committed").await?;
    producer.produce("aborted")?;
    producer.end(false)?;
    producer.produce("committed")?;
    producer.end(true)?;
    producer.produce("undecided")?;
    accept("committed1").await?;

    alter("read_uncommitted").await?;
    accept("undecided1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn records_come_from_the_tier_and_a_restore_keeps_what_is_done() -> Result<()> {
    let store = tempfile::tempdir()?;
    let settings = tier::settings(store.path(), "").replace("offsets.topic.num.partitions: 2\n", "");
    let old = start(1, &settings, "a b c d", "").await?;
    old.expect("topics alter t --config remote.storage.enable=true --config local.retention.ms=0", "")
        .await?;
    let mut worker = Worker::new(&old).await?;
    eventually(async || (worker.0.local_start("t", 0).await? == 4).then_some(()).context("not uploaded"))
        .await?;
    let all = worker.take("a1 b1 c1 d1").await?;
    worker.say(&all, |offset| if offset % 2 == 0 { Verdict::Accept } else { Verdict::Release }).await?;
    let id = tier::await_recovery_point(&store).await?;
    drop(old);

    let new = Cluster::new(1, &format!("{SMALL}{settings}chronik.restore.from: \"{id}\""))?;
    let mut worker = Worker::new(&new).await?;
    worker.take("b2 d2").await?;
    write(&new, "e").await?;
    worker.take("e1").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_whose_output_was_not_restored_is_delivered_again() -> Result<()> {
    let store = tempfile::tempdir()?;
    let more = "chronik.tier.all.topics: true\ntransaction.state.log.num.partitions: 1";
    let settings = tier::settings(store.path(), more).replace("offsets.topic.num.partitions: 2\n", "");
    let old = start(1, &settings, "a", "").await?;
    let mut worker = Worker::new(&old).await?;
    topic(&mut worker.0, "output", &[]).await?;
    let done = worker.take("a1").await?;
    worker.say(&done, |_| Verdict::Accept).await?;
    write(&old, "b").await?;
    let id = tier::await_recovery_point(&store).await?;
    // Another application's transaction holds back the upload of the output.
    begin_transaction(&old, "other", "output").await?;
    let input = worker.take("b1").await?;
    produce(&mut worker.0, "output", &[(now_ms(), b"k", Some(b"B"))]).await?;
    worker.say(&input, |_| Verdict::Accept).await?;
    tier::backups::await_backups(&store, &id, 6).await?;
    drop(old);

    let new = Cluster::new(1, &format!("{SMALL}{settings}\nchronik.restore.from: \"{id}\""))?;
    Worker::new(&new).await?.take("b1").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_partition_does_not_starve_the_others() -> Result<()> {
    let mut cluster = start(1, "", "damaged", "").await?;
    cluster.running.remove(&1).context("the broker")?.stop()?;
    for file in segment_files(&cluster.dir(1))?.into_keys() {
        let mut bytes = std::fs::read(&file)?;
        if let Some(at) = bytes.windows(7).position(|it| it == b"damaged") {
            bytes[at] ^= 1;
            std::fs::write(file, bytes)?;
        }
    }
    cluster.start(1)?;
    cluster.expect("topics alter t --partitions 2", "").await?;
    let mut worker = Worker::new(&cluster).await?;
    for value in ["a", "b", "c"] {
        eventually(async || cluster.shell.output("produce --topic t --partition 1", value.as_bytes()))
            .await?;
        let acquired = worker.take(&format!("{value}1")).await?;
        worker.say(&acquired, |_| Verdict::Accept).await?;
        // Longer than a lease, so that the healthy partition has to renew its own.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn records_that_get_accepted_offsets_by_an_unclean_election_are_delivered() -> Result<()> {
    let mut cluster = start(3, "", "a", "").await?;
    cluster.voters(&[1, 2, 3]).await?;
    let unclean = "--config min.insync.replicas=1 --config unclean.leader.election.enable=true";
    cluster.expect(&format!("topics alter t {unclean}"), "").await?;
    let mut worker = Worker::new(&cluster).await?;
    let first = worker.take("a1").await?;
    worker.say(&first, |_| Verdict::Accept).await?;
    let to_two = [Move { topic: "t".into(), partition: 0, replicas: Some(vec![1, 2]) }];
    eventually(async || {
        worker.0.reassign(&to_two).await?;
        (worker.0.topic("t").await?.partitions[0].replicas == [1, 2]).then_some(()).context("not moved")
    })
    .await?;

    cluster.kill(2);
    write(&cluster, "b c").await?;
    let mut worker = Worker::new(&cluster).await?;
    let lost = worker.take("b1 c1").await?;
    worker.say(&lost, |_| Verdict::Accept).await?;
    cluster.kill(1);
    cluster.start(2)?;
    write(&cluster, "x y z").await?;
    let mut worker = Worker::new(&cluster).await?;
    let lost = worker.take("x1 y1 z1").await?;
    worker.say(&lost, |_| Verdict::Accept).await?;

    // The logs now differ before the epoch of the last snapshot.
    cluster.kill(2);
    cluster.start(2)?;
    write(&cluster, "w").await?;
    let mut worker = Worker::new(&cluster).await?;
    let lost = worker.take("w1").await?;
    worker.say(&lost, |_| Verdict::Accept).await?;
    cluster.kill(2);
    cluster.start(1)?;
    Worker::new(&cluster).await?.take("b1 c1").await.map(drop)
}
