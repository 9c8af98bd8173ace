//! Clients cannot take the file descriptors that the broker needs for its storage.

use std::io::Read;
use std::net::TcpStream;

use anyhow::Result;
use chronik_broker::net::descriptors::raise_limit;
use chronik_client::{Acks, BatchBuilder, NewRecord, NewTopic};
use chronik_rig::ports::{address, free_ports};

use crate::common::{TIMEOUT, start_after};
use crate::logs::{client, now_ms, produce, read, segment_files, topic};

const LIMIT: u32 = 600;

#[tokio::test]
async fn connections_on_all_ports_and_many_partitions_leave_the_storage_its_files() -> Result<()> {
    raise_limit();
    let (dir, peer) = (tempfile::tempdir()?, free_ports(1)?);
    let mut broker = start_after(
        &format!("ulimit -Sn 64 && ulimit -Hn {LIMIT}"),
        dir.path(),
        &format!("chronik.peer.listener: 127.0.0.1:{peer}"),
    )?;
    broker.wait_ready()?;
    let mut client = client(&broker).await?;
    topic(&mut client, "large", &[]).await?;
    produce(&mut client, "large", &[(now_ms(), b"first", None)]).await?;
    // More partitions than the reserve has descriptors.
    let partitions = 300;
    let many = NewTopic {
        name: "many".into(),
        partitions: Some(partitions),
        replication_factor: None,
        configs: Vec::new(),
    };
    client.create_topic(&many).await?;
    for partition in 0..partitions {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: now_ms(), key: None, value: None, headers: &[] });
        client.produce("many", partition, Acks::All, batch.build()).await?;
    }

    let mut idle = Vec::new();
    for address in [&address(peer), broker.admin()?, &broker.bootstrap] {
        for _ in 0..LIMIT {
            idle.push(TcpStream::connect(address)?);
        }
    }
    let mut refused = TcpStream::connect(&broker.bootstrap)?;
    refused.set_read_timeout(Some(TIMEOUT))?;
    assert_eq!(refused.read(&mut [0])?, 0);
    // More than one WAL file holds.
    let value = vec![7; 1_000_000];
    for _ in 0..20 {
        produce(&mut client, "large", &[(now_ms(), b"key", Some(&value))]).await?;
    }
    assert_eq!(read(&mut client, "large", 0).await?.len(), 21);
    assert!(broker.response("/readyz")?.starts_with("HTTP/1.1 200"));

    broker.stop()?;
    let log = broker.output();
    assert!(!log.contains("Too many open files"), "{log}");
    assert!(
        log.contains("the limit of 600 open files leaves") && log.contains("connection refused"),
        "{log}"
    );
    assert!(segment_files(dir.path())?.len() > 300);
    Ok(())
}

#[test]
fn a_limit_that_leaves_nothing_for_clients_is_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let why = start_after("ulimit -n 200", dir.path(), "")?.wait_ready().unwrap_err();
    assert!(why.to_string().contains("chronik: the limit of open files is 200"), "{why}");
    Ok(())
}
