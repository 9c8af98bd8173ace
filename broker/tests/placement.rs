//! A broker that gets its placement from files: it waits for them, applies changes, and rejects an empty disk when it
//! should have data.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, BatchBuilder, NewRecord, NewTopic};
use chronik_rig::ports::free_ports;
use chronik_rig::server::Server;

use crate::common::{self, TIMEOUT};
use crate::logs::client;
use crate::tools::Shell;

/// A broker that reads its placement from files.
fn start(dir: &Path) -> Result<Server> {
    common::start(dir, &settings(dir, "n1"))
}

fn settings(dir: &Path, node: &str) -> String {
    let placement = dir.join("placement");
    format!(
        "chronik.placement.dir: {}\nchronik.placement.node: {node}\nmin.insync.replicas: 2",
        placement.display()
    )
}

fn dir() -> Result<(tempfile::TempDir, PathBuf)> {
    let dir = tempfile::tempdir()?;
    let placement = dir.path().join("placement");
    std::fs::create_dir(&placement)?;
    Ok((dir, placement))
}

fn write(placement: &Path, file: &str, text: &str) -> Result<()> {
    Ok(std::fs::write(placement.join(file), text)?)
}

/// The broker's address and rack, as clients see them.
async fn advertised(broker: &Server) -> Result<(String, Option<String>)> {
    let mut client = client(broker).await?;
    let cluster = client.cluster(Some(&[])).await?;
    let broker = cluster.brokers.get(&3).context("broker 3")?;
    Ok((broker.address.clone(), broker.rack.clone()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_broker_waits_for_its_placement_and_follows_it() -> Result<()> {
    let (dir, placement) = dir()?;
    write(&placement, "bootstrap", "allowed")?;
    write(&placement, "advertised-listeners", "")?;
    let mut broker = start(dir.path())?;
    let waiting = broker.wait_for("/readyz", "placed: waiting for advertised-listeners")?;
    ensure!(waiting.starts_with("HTTP/1.1 503"), "{waiting}");
    ensure!(broker.response("/livez")?.starts_with("HTTP/1.1 200"));
    write(&placement, "advertised-listeners", "OTHER://a:1")?;
    broker.wait_for("/readyz", "there is no listener OTHER")?;
    write(&placement, "rack", "zone-a")?;
    write(&placement, "advertised-listeners", "INTERNAL://first.example:9092")?;
    broker.wait_ready()?;
    let first = advertised(&broker).await?;
    ensure!(first == ("first.example:9092".to_string(), Some("zone-a".to_string())), "{first:?}");
    let before = broker.wait_for("/v1/identity", "incarnation")?;

    // The placement changes while the broker runs: no restart, no new epoch.
    let epoch = |cluster: &str| {
        cluster.split("\"epoch\":").nth(1).map(|rest| rest.split(',').next().map(str::to_string))
    };
    let old = broker.wait_for("/v1/cluster", "zone-a")?;
    write(&placement, "bootstrap", "forbidden")?;
    write(&placement, "rack", "")?;
    write(&placement, "advertised-listeners", "INTERNAL://second.example:31234")?;
    let new = broker.wait_for("/v1/cluster", "second.example:31234")?;
    ensure!(epoch(&new).is_some() && epoch(&new) == epoch(&old), "{new}\n{old}");
    let started = Instant::now();
    while advertised(&broker).await? != ("second.example:31234".to_string(), None) {
        ensure!(started.elapsed() < TIMEOUT, "{:?}", advertised(&broker).await?);
    }
    let incarnation =
        |identity: &str| identity.split("\"incarnation\":\"").nth(1).map(|rest| rest[..36].to_string());
    ensure!(incarnation(&before) == incarnation(&broker.response("/v1/identity")?));
    ensure!(broker.response("/readyz")?.contains("\"ready\":true"));
    broker.stop()?;
    let log = broker.output();
    ensure!(log.contains("stopped"), "{log}");
    ensure!(!log.contains('\u{1b}'), "colors without a terminal: {log}");

    // Nobody writes the files any more. The last placement is enough on the same machine, and on no other one.
    for file in ["advertised-listeners", "rack", "bootstrap"] {
        write(&placement, file, "")?;
    }
    let mut elsewhere = common::start_again(dir.path(), &broker, &settings(dir.path(), "n2"))?;
    elsewhere.wait_for("/readyz", "placed: waiting for advertised-listeners")?;
    elsewhere.stop()?;
    let mut again = common::start_again(dir.path(), &broker, &settings(dir.path(), "n1"))?;
    again.wait_ready()?;
    ensure!(advertised(&again).await? == ("second.example:31234".to_string(), None));

    // The files win as soon as they are complete. `forbidden` does not matter: that is about empty disks.
    write(&placement, "bootstrap", "forbidden")?;
    write(&placement, "advertised-listeners", &format!("INTERNAL://{}", again.bootstrap))?;
    again.wait_for("/v1/cluster", &again.bootstrap.clone())?;
    acks_all_is_accepted(&again).await?;
    again.stop()?;
    Ok(())
}

/// As in Kafka, `min.insync.replicas: 2` does not keep producers from writing to a topic with one replica.
async fn acks_all_is_accepted(broker: &Server) -> Result<()> {
    let mut client = client(broker).await?;
    let topic =
        NewTopic { name: "t".to_owned(), partitions: None, replication_factor: None, configs: Vec::new() };
    client.create_topic(&topic).await?;
    let mut batch = BatchBuilder::new();
    batch.push(NewRecord { timestamp: 0, key: None, value: Some(b"a record"), headers: &[] });
    client.produce("t", 0, Acks::All, batch.build()).await?;
    Ok(())
}

#[test]
fn a_waiting_broker_stops_on_sigterm() -> Result<()> {
    let (dir, _placement) = dir()?;
    let mut broker = start(dir.path())?;
    broker.wait_for("/readyz", "placed: waiting for bootstrap")?;
    broker.stop()?;
    ensure!(!dir.path().join("data").exists(), "a broker without a placement has written data");
    Ok(())
}

#[test]
fn an_unexpected_empty_disk_is_rejected_with_one_line() -> Result<()> {
    let (dir, placement) = dir()?;
    write(&placement, "bootstrap", "forbidden")?;
    write(&placement, "advertised-listeners", "INTERNAL://first.example:9092")?;
    let mut broker = start(dir.path())?;
    let (status, log) = (broker.wait_exit()?, broker.output());
    let last = log.lines().last().unwrap_or_default();
    ensure!(status.code() == Some(1), "{status}: {log}");
    ensure!(
        last.starts_with("chronik: the volumes are empty (mounts: ") && last.contains("holds no data"),
        "{log}"
    );
    ensure!(!dir.path().join("data").exists(), "the disk was written to");
    Ok(())
}

#[test]
fn an_empty_disk_joins_through_the_seeds_of_its_placement() -> Result<()> {
    let (dirs, port) = ([dir()?, dir()?, dir()?], usize::from(free_ports(3)?));
    let peer = |n: usize| format!("localhost:{}", port + n);
    let start = |n: usize, bootstrap: &str, more: &str| {
        let (dir, placement) = &dirs[n];
        write(placement, "bootstrap", bootstrap)?;
        write(placement, "advertised-listeners", "INTERNAL://127.0.0.1:0")?;
        let peers =
            format!("chronik.peer.listener: 127.0.0.1:{}\nchronik.peer.advertised: {}", port + n, peer(n));
        common::start(dir.path(), &format!("{}\n{peers}\n{more}", settings(dir.path(), "n1")))
    };
    let ours = "chronik.cluster.id: 3q2PDKHuTUqvcxJM-WVxsA";
    let mut founder = start(0, "allowed", &format!("{ours}\nbroker.id: 0\ncordoned.log.dirs: '*'"))?;
    let mut foreign = start(1, "allowed", "")?;
    let mut joining = start(2, &format!("join {}", peer(2)), ours)?;
    joining.wait_for("/readyz", "joined: waiting for a cluster to join: this broker is its only seed")?;

    // A name leads to a broker of another cluster, which even has the same id.
    foreign.wait_ready()?;
    write(&dirs[2].1, "bootstrap", &format!("join {}", peer(1)))?;
    joining.wait_for("/readyz", "belongs to cluster")?;
    founder.wait_ready()?;
    write(&dirs[2].1, "bootstrap", &format!("join {},{}", peer(1), peer(0)))?;
    joining.wait_ready()?;
    Shell { server: founder.bootstrap.clone() }.output("topics create t -p 1 -r 1", b"")?;
    joining.wait_for("/v1/cluster", r#""voter":true,"replicas":0"#)?;
    founder.wait_for("/v1/cluster", r#""voter":false,"replicas":1"#)?;
    joining.stop()?;
    let log = joining.output();
    ensure!(!log.contains("controller.quorum.bootstrap.servers"), "{log}");

    // The seeds mean nothing to a used disk.
    start(2, &format!("join {}", peer(1)), ours)?.wait_ready()?;
    Ok(())
}
