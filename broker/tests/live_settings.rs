//! Changes settings and log levels of the real binary while it runs. Settings survive a restart, log levels do not.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_client::{Acks, BatchBuilder, Client, ConfigSource, NewRecord, Position, Resource};
use chronik_rig::server::Server;

use crate::common::TIMEOUT;
use crate::common::cluster::eventually;
use crate::logs::{client, now_ms, produce, read, segment_files, start, topic};

/// The broker of these tests.
const BROKER: Resource = Resource::Broker(3);

async fn alter(client: &mut Client, of: &Resource, name: &str, value: Option<&str>) -> Result<()> {
    Ok(client.alter_configs(of, &[(name.to_string(), value.map(str::to_string))]).await?)
}

/// The value in effect, and the ones that it overrides, each with its source.
async fn values(client: &mut Client, name: &str) -> Result<Vec<(String, ConfigSource)>> {
    let details = client.config_details(&BROKER, &[name.to_string()]).await?;
    let synonyms = details.into_iter().flat_map(|setting| setting.synonyms);
    Ok(synonyms.map(|s| (s.value.unwrap_or_default(), s.source)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_take_effect_at_once_and_survive_a_restart() -> Result<()> {
    const STATIC: &str = "message.max.bytes: 5000";
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path(), STATIC)?;
    let mut c = client(&broker).await?;
    topic(&mut c, "t", &[]).await?;
    let value = [b'v'; 3000];
    produce(&mut c, "t", &[(now_ms() - 7_200_000, b"old", Some(&value))]).await?;

    alter(&mut c, &BROKER, "message.max.bytes", Some("1000")).await?;
    let record = (now_ms(), &b"new"[..], Some(&value[..]));
    let refused = produce(&mut c, "t", &[record]).await.unwrap_err().to_string();
    ensure!(refused.contains("MESSAGE_TOO_LARGE"), "{refused}");
    let of = |value: &str, source| (value.to_string(), source);
    let all = vec![
        of("1000", ConfigSource::Broker),
        of("5000", ConfigSource::Static),
        of("1048588", ConfigSource::Default),
    ];
    ensure!(values(&mut c, "message.max.bytes").await? == all);

    // A setting that the topic does not have itself comes from the brokers.
    alter(&mut c, &Resource::ClusterDefault, "log.retention.ms", Some("3600000")).await?;
    let started = Instant::now();
    let on_disk = || Ok::<u64, anyhow::Error>(segment_files(dir.path())?.values().sum());
    while c.list_offset("t", 0, Position::Earliest).await? == 0 || on_disk()? > 3000 {
        ensure!(started.elapsed() < TIMEOUT, "the old record or its file still exists");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    for (name, words) in [
        ("chronik.data.dir", "Cannot update these configs dynamically: [chronik.data.dir]"),
        ("num.partitions", "Cannot update these configs dynamically: [num.partitions]"),
        ("num.io.threads", "no effect here yet"),
        ("no.such", "Unknown broker config name: no.such"),
    ] {
        let why = alter(&mut c, &BROKER, name, Some("1")).await.unwrap_err().to_string();
        ensure!(why.contains(words), "{why}");
    }
    drop(c);
    broker.stop()?;

    let broker = start(dir.path(), STATIC)?;
    let mut c = client(&broker).await?;
    ensure!(values(&mut c, "message.max.bytes").await? == all, "the setting survives the restart");
    ensure!(produce(&mut c, "t", &[record]).await.is_err(), "and is in effect");
    alter(&mut c, &BROKER, "message.max.bytes", None).await?;
    ensure!(produce(&mut c, "t", &[record]).await? == 1);
    ensure!(read(&mut c, "t", 1).await?.len() == 1);
    Ok(())
}

/// Violates the protocol on a new connection, which the broker closes and logs.
fn violate_protocol(broker: &Server) -> Result<()> {
    let mut stream = TcpStream::connect(&broker.bootstrap)?;
    stream.write_all(&[0xff; 8])?;
    // Reads until the connection is closed or reset.
    let _ = stream.read_to_end(&mut Vec::new());
    Ok(())
}

async fn level(client: &mut Client, logger: &str) -> Result<Option<String>> {
    let details = client.config_details(&Resource::Loggers(3), &[logger.to_string()]).await?;
    Ok(details.into_iter().next().and_then(|logger| logger.entry.value))
}

#[tokio::test(flavor = "multi_thread")]
async fn log_levels_take_effect_at_once_but_do_not_survive_a_restart() -> Result<()> {
    const LOGGER: &str = "chronik_broker.net";
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path(), "")?;
    let mut c = client(&broker).await?;
    ensure!(level(&mut c, LOGGER).await?.as_deref() == Some("INFO"));
    violate_protocol(&broker)?;
    alter(&mut c, &Resource::Loggers(3), LOGGER, Some("WARN")).await?;
    ensure!(level(&mut c, LOGGER).await?.as_deref() == Some("WARN"));
    violate_protocol(&broker)?;
    alter(&mut c, &Resource::Loggers(3), LOGGER, None).await?;
    violate_protocol(&broker)?;
    alter(&mut c, &Resource::Loggers(3), LOGGER, Some("ERROR")).await?;
    drop(c);
    broker.stop()?;
    let log = broker.output();
    ensure!(log.matches("connection closed: ").count() == 2, "{log}");

    let broker = start(dir.path(), "")?;
    ensure!(level(&mut client(&broker).await?, LOGGER).await?.as_deref() == Some("INFO"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_producers_are_removed_at_the_check_interval() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(dir.path(), "producer.id.expiration.check.interval.ms: 20")?;
    let mut c = client(&broker).await?;
    topic(&mut c, "t", &[]).await?;
    let mut batch = BatchBuilder::new().producer(c.init_producer_id().await?, 0);
    batch.push(NewRecord { timestamp: now_ms(), key: None, value: None, headers: &[] });
    let batch = batch.build();
    for _ in 0..2 {
        assert_eq!(c.produce("t", 0, Acks::All, batch.clone()).await?, Some(0));
    }
    alter(&mut c, &Resource::ClusterDefault, "producer.id.expiration.ms", Some("1")).await?;
    eventually(async || {
        ensure!(c.produce("t", 0, Acks::All, batch.clone()).await? != Some(0), "it is still a duplicate");
        Ok(())
    })
    .await
}
