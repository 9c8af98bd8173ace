//! Brokers that are started with the configuration files of a KRaft cluster.

use std::path::Path;

use anyhow::{Result, ensure};
use chronik_rig::ports::free_ports;
use chronik_rig::server::Server;

use super::{READY, replicated, until_all_vote, write_one_more};
use crate::common::PROGRAM;
use crate::logs::client;

fn start(dir: &Path, first_port: u16, id: u16, min_in_sync: u8) -> Result<Server> {
    let address = |kind: u16, id: u16| format!("127.0.0.1:{}", first_port + 3 * kind + id - 1);
    let voters = [1, 2, 3].map(|id| format!("{id}@{}", address(1, id)));
    let settings = [
        format!("node.id={id}"),
        "process.roles=broker,controller".to_owned(),
        format!("controller.quorum.voters={}", voters.join(",")),
        "controller.listener.names=CONTROLLER".to_owned(),
        format!("listeners=PLAINTEXT://{},CONTROLLER://{}", address(0, id), address(1, id)),
        format!("min.insync.replicas={min_in_sync}"),
        "chronik.wal.file.bytes=16777216".to_owned(),
        "chronik.disk.reserve.bytes=0".to_owned(),
        "broker.session.timeout.ms=2000".to_owned(),
    ];
    Server::configured(
        Path::new(PROGRAM),
        &dir.join(id.to_string()),
        &settings,
        address(0, id),
        address(2, id),
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn the_voters_form_one_cluster_and_never_a_second() -> Result<()> {
    let (dir, port) = (tempfile::tempdir()?, free_ports(9)?);
    let start = |id, min_in_sync| start(dir.path(), port, id, min_in_sync);
    // The third one might have a cluster.
    let (mut one, mut two) = (start(1, 2)?, start(2, 2)?);
    one.wait_for("/readyz", "waiting for all voters")?;
    let mut three = start(3, 2)?;
    for broker in [&mut one, &mut two, &mut three] {
        broker.wait_for("/readyz", READY)?;
    }
    until_all_vote(&two).await?;
    let mut count = 0;
    client(&two).await?.create_topic(&replicated()).await?;
    write_one_more(&mut client(&two).await?, &mut count).await?;

    // The founder loses its disk, and returns with a changed file.
    drop(one);
    std::fs::remove_dir_all(dir.path().join("1"))?;
    let mut one = start(1, 3)?;
    one.wait_for("/readyz", READY)?;
    write_one_more(&mut client(&one).await?, &mut count).await?;
    let warning = one.wait_for_line(&["min.insync.replicas=3 in the configuration"])?;
    ensure!(warning.contains("2 is set for the cluster"), "{warning}");

    three.stop()?;
    let mut three = start(3, 2)?;
    three.wait_for("/readyz", READY)?;
    write_one_more(&mut client(&three).await?, &mut count).await
}
