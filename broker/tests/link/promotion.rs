//! Promotions that are given up, and what the source gets after one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use chronik_rig::process::Run;
use kafka_protocol::messages::ApiKey;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{SMALL, create, has, refuses, start, write};
use crate::common::cluster::{Cluster, eventually};
use crate::logs::topic;
use crate::transactions::begin_transaction;

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_promotion_ends_with_ctrl_c_or_at_its_deadline() -> Result<()> {
    let (source, _, target) = start(1, "").await?;
    begin_transaction(&source, "open", "t").await?;
    target.expect(&create(&source), "1 topic mirroring").await?;
    for (line, signal) in [("link promote l", Signal::INT), ("link promote l --timeout 5", Signal::KILL)] {
        let mut command = Run::from(target.shell.command(line)).start()?;
        target.expect("link status l", "is promoting").await?;
        command.signal(signal)?;
        ensure!(!command.wait_exit()?.success());
        target.expect("link status l", "is mirroring: 1 topic mirroring").await?;
    }
    refuses(&target, "produce --topic t", "read-only copy")
}

/// Forwards requests to `server`, but discards fetches while `is_cut`.
async fn forward(listener: TcpListener, server: String, is_cut: Arc<AtomicBool>) -> Result<()> {
    loop {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(&server).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
        let is_cut = is_cut.clone();
        tokio::spawn(async move {
            while let Ok(len) = from_client.read_u32().await {
                let mut request = vec![0; len as usize];
                from_client.read_exact(&mut request).await?;
                if !(request.starts_with(&(ApiKey::Fetch as i16).to_be_bytes())
                    && is_cut.load(Ordering::Relaxed))
                {
                    to_server.write_all(&[&len.to_be_bytes()[..], &request].concat()).await?;
                }
            }
            anyhow::Ok(())
        });
    }
}

/// Otherwise it could miss that the source was truncated, and has grown to the same end.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_whose_fetches_get_no_response_is_not_promoted() -> Result<()> {
    let (listener, is_cut) = (TcpListener::bind("127.0.0.1:0").await?, Arc::new(AtomicBool::new(false)));
    let source =
        Cluster::new(1, &format!("{SMALL}advertised.listeners: INTERNAL://{}", listener.local_addr()?))?;
    tokio::spawn(forward(listener, source.running[&1].bootstrap.clone(), is_cut.clone()));
    let (target, mut old) = (Cluster::new(1, SMALL)?, source.client().await?);
    topic(&mut old, "t", &[]).await?;
    write(&mut old, "t", "a").await?;
    target.expect(&create(&source), "mirroring").await?;
    has(&target, "t", "0:a").await?;
    is_cut.store(true, Ordering::Relaxed);
    eventually(async || {
        ensure!(target.running[&1].metrics()?.sum("chronik_link_lag_seconds", &[]) > 1.0);
        Ok(())
    })
    .await?;
    target.shell.refusal("link promote l --timeout 3", b"")?;
    target.expect("link status l", "1 topic mirroring").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn after_a_forced_promotion_only_records_on_the_source_cause_a_warning() -> Result<()> {
    let (source, mut old, target) = start(1, "").await?;
    for name in ["back", "left"] {
        topic(&mut old, name, &[]).await?;
    }
    let open = begin_transaction(&source, "open", "t").await?;
    target.expect(&create(&source), "3 topics mirroring").await?;
    has(&target, "t", "0:open").await?;
    target.expect("link promote l --force", "3 topics can be written now").await?;

    old.end_transaction("open", open, false).await?;
    write(&mut target.client().await?, "back", "a").await?;
    old.delete_topic("back").await?;
    source.expect(&create(&target).replace(".*", "back"), "mirroring").await?;
    has(&source, "back", "0:a").await?;
    for offset in 0..2 {
        write(&mut old, "left", "late").await?;
        let shown = target.expect("link status l", &format!("such as offset {offset} of")).await?;
        ensure!(shown.matches("- Topic ").count() == 1 && shown.contains("- Topic left: "), "{shown}");
        target.expect("link dismiss l", "").await?;
    }
    topic(&mut old, "new", &[]).await?;
    target.expect("link status l", "or which were created again: back, new.").await.map(drop)
}
