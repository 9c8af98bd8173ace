//! Links between real brokers, and their bad days. `cargo xtask link` has Kafka as the source.

mod changes;
mod groups;
mod promotion;
mod released;
mod standby;

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, BatchBuilder, Client, CommittedOffset, NewRecord};

use crate::acls::AUTHORIZER;
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, topic};
use crate::tls::authority::Authority;
use crate::transactions::Producer;

const SMALL: &str = "offsets.topic.num.partitions: 2\ntransaction.state.log.num.partitions: 2\n";

/// A source with the topic `t`, and an empty cluster.
async fn start(brokers: u16, more: &str) -> Result<(Cluster, Client, Cluster)> {
    let source = Cluster::new(1, SMALL)?;
    let mut client = source.client().await?;
    topic(&mut client, "t", &[]).await?;
    Ok((source, client, Cluster::new(brokers, &format!("{SMALL}{more}"))?))
}

fn tier_settings(store: &tempfile::TempDir) -> String {
    crate::tier::settings(store.path(), "").replace("offsets.topic.num.partitions: 2\n", "")
}

fn create(source: &Cluster) -> String {
    format!("link create l --source {} --topics .*", source.running[&1].bootstrap)
}

async fn write(client: &mut Client, topic: &str, values: &str) -> Result<()> {
    for value in values.split(' ') {
        eventually(async || produce(client, topic, &[(now_ms(), b"k", Some(value.as_bytes()))]).await)
            .await?;
    }
    Ok(())
}

/// Waits until a topic has exactly these offsets and values.
async fn has(cluster: &Cluster, topic: &str, expected: &str) -> Result<()> {
    eventually(async || {
        let mut client = cluster.client().await?;
        let start = client.list_offset(topic, 0, chronik_client::Position::Earliest).await?;
        let records = read(&mut client, topic, start).await?.into_iter();
        // Without the markers of transactions.
        let records = records.filter(|it| it.key.as_ref().is_none_or(|key| !key.starts_with(&[0])));
        let found = records
            .map(|it| format!("{}:{}", it.offset, String::from_utf8_lossy(&it.value.unwrap_or_default())));
        let found = Vec::from_iter(found).join(" ");
        ensure!(found == expected, "{found}");
        Ok(())
    })
    .await
}

fn refuses(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    let refusal = cluster.shell.refusal(line, b"x\n")?;
    ensure!(refusal.contains(words), "{line}: {refusal}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn links_take_turns_if_their_batches_exceed_their_memory() -> Result<()> {
    let (source, mut client, target) = start(1, "chronik.request.memory.bytes: 1048576\n").await?;
    let (names, large) = (["a", "b", "c"], "x".repeat(600_000));
    for name in names {
        topic(&mut client, name, &[]).await?;
        write(&mut client, name, &format!("{large} {large} {name}")).await?;
    }
    for name in names {
        let bootstrap = &source.running[&1].bootstrap;
        target
            .expect(&format!("link create {name} --source {bootstrap} --topics {name}"), "mirroring")
            .await?;
    }
    for name in names {
        has(&target, name, &format!("0:{large} 1:{large} 2:{name}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_move_keeps_offsets_and_waits_for_the_producers() -> Result<()> {
    let store = tempfile::tempdir()?;
    let (source, mut old, mut target) = start(3, &tier_settings(&store)).await?;
    write(&mut old, "t", "a b c").await?;
    old.delete_records("t", 0, 1).await?;
    target.expect(&format!("{} --dry-run", create(&source)), "Would copy from cluster").await?;
    ensure!(target.client().await?.topic("t").await.is_err());
    target.expect(&format!("{} --replication-factor 3", create(&source)), "mirroring").await?;
    has(&target, "t", "1:b 2:c").await?;
    refuses(&target, "produce --topic t", "read-only copy made by the link l")?;
    refuses(&target, "link delete l", "read-only topics: t")?;

    // The next leader continues after records that only the tier has.
    target
        .expect("topics alter t --config remote.storage.enable=true --config local.retention.ms=0", "")
        .await?;
    let mut new = target.client().await?;
    eventually(async || (new.local_start("t", 0).await? == 3).then_some(()).context("not uploaded")).await?;
    target.voters(&[1, 2, 3]).await?;
    target.kill(new.topic("t").await?.partitions[0].leader.context("a leader")?.try_into()?);
    write(&mut old, "t", "d").await?;
    let at = |offset: i64| [CommittedOffset { topic: "t".into(), partition: 0, offset }];
    eventually(async || Ok(target.client().await?.commit("local", &at(2)).await?)).await?;
    for group in ["g", "local"] {
        eventually(async || Ok(old.commit(group, &at(4)).await?)).await?;
    }
    has(&target, "t", "1:b 2:c 3:d").await?;

    let mut open = Producer::connect(&source.running[&1], "open")?;
    open.init(60_000)?;
    open.produce("e")?;
    eventually(async || {
        refuses(&target, "link promote l --timeout 2", "has an open transaction on the source")
    })
    .await?;
    refuses(&target, "produce --topic t", "read-only copy")?;
    open.end(true)?;
    target.expect("link promote l", "1 topic can be written now").await?;
    let mut new = target.client().await?;
    ensure!(new.committed("g").await? == at(4) && new.committed("local").await? == at(2));
    write(&mut old, "t", "late").await?;
    target.expect("link status l", "on the source after the promotion, such as offset 6").await?;
    write(&mut new, "t", "f").await?;
    target.expect("link delete l", "").await?;
    has(&target, "t", "1:b 2:c 3:d 4:e 6:f").await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_forced_promotion_a_producer_with_a_copied_id_loses_nothing() -> Result<()> {
    let (mut source, mut old, mut target) = start(1, "").await?;
    let batch = |producer, value: &str| {
        let mut batch = BatchBuilder::new().producer(producer, 0);
        batch.push(NewRecord { timestamp: now_ms(), key: None, value: Some(value.as_bytes()), headers: &[] });
        batch.build()
    };
    let copied = old.init_producer_id().await?;
    ensure!(target.client().await?.init_producer_id().await? == copied);
    old.produce("t", 0, Acks::All, batch(copied, "old")).await?;
    let other = batch(copied, "other");
    let mut open = Producer::connect(&source.running[&1], "app")?;
    open.init(600_000)?;
    open.produce("undecided")?;
    target.expect(&create(&source), "mirroring").await?;
    has(&target, "t", "0:old 1:undecided").await?;
    source.kill(1);
    target.expect("link status l", "The source cannot be read").await?;
    target
        .expect("link promote l --force", "Open transactions aborted, counted in each partition: 1")
        .await?;
    // The source's producers may come here with their ids.
    ensure!(target.client().await?.init_producer_id().await?.id > 1 << 40);
    target.kill(1);
    target.start(1)?;

    let mut new = target.client().await?;
    let own = batch(copied, "new");
    eventually(async || Ok(new.produce("t", 0, Acks::All, own.clone()).await?)).await?;
    // The id was given out by both clusters. A retry is accepted, and the other producer's batch is not taken for one.
    new.produce("t", 0, Acks::All, own).await?;
    let refused = new.produce("t", 0, Acks::All, other).await.unwrap_err().to_string();
    ensure!(refused.contains("OUT_OF_ORDER_SEQUENCE_NUMBER"), "{refused}");
    has(&target, "t", "0:old 1:undecided 3:new").await?;
    assert_eq!(Producer::connect(&target.running[&1], "app")?.committed()?, ["old", "new"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_copied_is_named_and_not_skipped() -> Result<()> {
    let (source, mut old, target) = start(1, "").await?;
    for name in ["again", "taken", "empty"] {
        topic(&mut old, name, &[]).await?;
    }
    topic(&mut target.client().await?, "taken", &[]).await?;
    refuses(&target, &create(&target), "needs another cluster")?;
    refuses(&target, &create(&source).replace(".*", "*"), "Write .* for any text")?;
    for name in ["t", "again", "taken"] {
        write(&mut old, name, "a").await?;
    }
    target.expect(&create(&source), "").await?;
    has(&target, "t", "0:a").await?;
    has(&target, "again", "0:a").await?;

    target.expect("link pause l", "paused").await?;
    write(&mut old, "t", "b c d").await?;
    old.delete_records("t", 0, 3).await?;
    write(&mut old, "empty", "a b").await?;
    old.delete_records("empty", 0, 1).await?;
    old.delete_topic("again").await?;
    topic(&mut old, "again", &[]).await?;
    write(&mut old, "again", "x y").await?;
    target.expect("link resume l", "").await?;
    for words in
        ["deleted the offsets 1 to 2 before they were copied", "created again", "exists here already"]
    {
        target.expect("link status l", words).await?;
    }
    target.expect("link status l", "3 topics failed").await?;
    // The alerts use these.
    eventually(async || {
        let metrics = target.running[&1].metrics()?;
        ensure!(metrics.sum("chronik_link_problems", &[]) > 0.0, "no problem in the metrics");
        let names = ["chronik_link_lag_seconds", "chronik_link_warnings"];
        ensure!(names.iter().all(|name| metrics.has(name, &[])), "{}", metrics.text);
        Ok(())
    })
    .await?;
    refuses(&target, "link promote l", "has failed")?;
    has(&target, "t", "0:a").await?;
    has(&target, "again", "0:a").await?;

    target.expect("link alter l --skip-deleted", "").await?;
    target.expect("topics delete again", "").await?;
    target.expect("link retry l", "").await?;
    target.expect("link status l", "They were skipped").await?;
    has(&target, "t", "3:d").await?;
    has(&target, "empty", "1:b").await?;
    has(&target, "again", "0:x 1:y").await?;
    has(&target, "taken", "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_source_is_read_with_a_file_whose_secret_is_stored_nowhere() -> Result<()> {
    let ca = Authority::new("ca");
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let mut source = Cluster::new(
        1,
        &format!(
            "{SMALL}{AUTHORIZER}super.users: User:admin\nssl.keystore.location: {}\nsasl.enabled.mechanisms: PLAIN\n\
             listener.name.internal.plain.sasl.jaas.config: {module} user_admin=root user_link=s3cret;",
            ca.keystore("broker")
        ),
    )?;
    source.shell.server = source.running[&1].bootstrap.clone();
    let login = |user: &str, password: &str| {
        let text = format!(
            "security.protocol=SASL_SSL\nssl.truststore.location={}\nsasl.mechanism=PLAIN\n",
            ca.trust
        );
        ca.file(user, &format!("{text}sasl.jaas.config={module} username={user} password={password};"))
    };
    let admin = |line: &str| {
        source.shell.output(&format!("{line} --command-config {}", login("admin", "root")), b"a\n")
    };
    admin("topics create t --partitions 1")?;
    admin("produce --topic t")?;
    admin("acls add --user link --topic t --operation describe --operation describe-configs")?;

    let (audit, token) = (ca.file("audit", ""), ca.file("token", "admin-token"));
    let target =
        Cluster::new(1, &format!("{SMALL}chronik.admin.token.file: {token}\nchronik.audit.log: {audit}"))?;
    let create = format!("{} --source-config {}", create(&source), login("link", "wrong"));
    refuses(&target, &create, "token")?;
    refuses(&target, &format!("{create} --token-file {token}"), "SASL_AUTHENTICATION_FAILED")?;
    login("link", "s3cret");
    target.expect(&format!("{create} --token-file {token} --dry-run"), "Allow the link's user Read").await?;
    target.expect(&format!("{create} --token-file {token} --acls .*"), "ACLs cannot be read").await?;
    target.expect(&format!("link status l --token-file {token}"), "Allow the link's user Read").await?;
    target.expect(&format!("link status l --token-file {token}"), "shows only the groups").await?;
    admin("acls add --user link --topic t --operation read")?;
    has(&target, "t", "0:a").await?;

    eventually(async || std::fs::read_to_string(&audit)?.find("/v1/links/l").context("no audit line"))
        .await?;
    let found = chronik_rig::system::standard_command("grep")
        .args(["-rl", "s3cret", &audit])
        .arg(target.dir(1))
        .output()?;
    ensure!(found.status.code() == Some(1), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_a_shared_id_is_a_retry_only_if_it_has_the_same_records() -> Result<()> {
    let (source, mut old, mut target) = start(1, "").await?;
    topic(&mut old, "stamped", &[("message.timestamp.type", "LogAppendTime")]).await?;
    let mut new = target.client().await?;
    topic(&mut new, "own", &[("compression.type", "zstd")]).await?;
    let (producer, time, topics) = (new.init_producer_id().await?, now_ms(), ["t", "stamped", "own"]);
    target.expect(&create(&source), "mirroring").await?;
    target.expect("link promote l", "2 topics can be written now").await?;
    let send = async |client: &mut Client, topic: &str, timestamp: i64, value: &str| {
        let mut batch = BatchBuilder::new().producer(producer, 0);
        batch.push(NewRecord { timestamp, key: None, value: Some(value.as_bytes()), headers: &[] });
        anyhow::Ok(client.produce(topic, 0, Acks::All, batch.build()).await?)
    };
    for topic in topics {
        eventually(async || send(&mut new, topic, time, "local").await).await?;
    }
    target.kill(1);
    target.start(1)?;
    let mut new = target.client().await?;
    for topic in topics {
        ensure!(send(&mut new, topic, time + 7, "local").await? == Some(0), "{topic}");
        let refused = send(&mut new, topic, time, "moved").await.unwrap_err().to_string();
        ensure!(refused.contains("OUT_OF_ORDER_SEQUENCE_NUMBER"), "{topic}: {refused}");
        has(&target, topic, "0:local").await?;
        new.delete_records(topic, 0, 1).await?;
        for time in [time, time + 7] {
            ensure!(send(&mut new, topic, time, "moved").await.is_err(), "{topic}");
        }
    }
    // The checksum of a deleted batch is still known, even if the broker has changed its bytes.
    topic(&mut new, "short", &[("message.timestamp.type", "LogAppendTime")]).await?;
    eventually(async || send(&mut new, "short", time, "local").await).await?;
    new.delete_records("short", 0, 1).await?;
    ensure!(send(&mut new, "short", time, "local").await? == Some(0));
    ensure!(send(&mut new, "short", time, "moved").await.is_err());
    // Also from a checkpoint.
    target.running.remove(&1).context("the broker")?.stop()?;
    target.start(1)?;
    for topic in ["t", "stamped", "own", "short"] {
        ensure!(eventually(async || send(&mut new, topic, time, "local").await).await? == Some(0), "{topic}");
        // Without the original, these two look alike. Clients would resend after an error about the sequence.
        for (time, value) in [(time, "moved"), (time + 7, "local")] {
            let refused = send(&mut new, topic, time, value).await.unwrap_err().to_string();
            ensure!(refused.contains("UNKNOWN_SERVER_ERROR"), "{topic}: {refused}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_recognized_by_an_original_in_the_tier_but_not_by_a_part_of_it() -> Result<()> {
    let store = tempfile::tempdir()?;
    let (source, _, target) = start(1, &tier_settings(&store)).await?;
    let mut client = target.client().await?;
    let producer = client.init_producer_id().await?;
    target.expect(&create(&source), "mirroring").await?;
    let stamped = ("message.timestamp.type", "LogAppendTime");
    topic(&mut client, "keys", &[stamped, ("cleanup.policy", "compact"), ("segment.ms", "50")]).await?;
    topic(&mut client, "tiered", &[stamped, ("remote.storage.enable", "true"), ("local.retention.ms", "0")])
        .await?;
    let batch = |values: [&[u8]; 2]| {
        let mut batch = BatchBuilder::new().producer(producer, 0);
        for value in values {
            batch.push(NewRecord { timestamp: now_ms(), key: Some(b"k"), value: Some(value), headers: &[] });
        }
        batch.build()
    };
    for topic in ["keys", "tiered"] {
        client.produce(topic, 0, Acks::All, batch([b"a", b"b"])).await?;
    }
    has(&target, "keys", "1:b").await?;
    eventually(async || (client.local_start("tiered", 0).await? == 2).then_some(()).context("not uploaded"))
        .await?;
    let retried =
        eventually(async || Ok(client.produce("tiered", 0, Acks::All, batch([b"a", b"b"])).await?));
    ensure!(retried.await? == Some(0));
    for (topic, values, error) in [
        ("tiered", [b"x", b"b"], "OUT_OF_ORDER_SEQUENCE_NUMBER"),
        ("keys", [b"a", b"x"], "OUT_OF_ORDER_SEQUENCE_NUMBER"),
        ("keys", [b"x", b"b"], "UNKNOWN_SERVER_ERROR"),
    ] {
        let refused = client.produce(topic, 0, Acks::All, batch(values.map(|it| &it[..]))).await;
        ensure!(refused.as_ref().is_err_and(|e| e.to_string().contains(error)), "{topic}: {refused:?}");
    }
    Ok(())
}
