//! `cargo xtask quickstart`, and the commands that it prints. A script stands in for `kind`, and a node gets kind's provider id.

use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::Figures;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::{s, until};
use crate::stage::{Stage, took};
use chronik_failover::client::smoke;

const CLASS: &str = "standard";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.uninstall_operator().await?;
    let refused = quickstart(stage).await?;
    let error = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && error.contains("nothing was installed"), "another context: {error}");

    imitate_kind(stage).await?;
    write_kind(stage, "echo cannot load")?;
    let unloaded = quickstart(stage).await?;
    let said = String::from_utf8_lossy(&[unloaded.stdout, unloaded.stderr].concat()).into_owned();
    let is_explained = said.contains("cannot load\n") && said.contains("the node does not have the image");
    ensure!(!unloaded.status.success() && is_explained, "a load that fails with status 0: {said}");

    write_kind(stage, &stage.kubernetes.load_script("\"$5\""))?;
    let begun = Instant::now();
    let done = quickstart(stage).await?;
    let printed = String::from_utf8_lossy(&done.stdout);
    println!("{printed}");
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    figures.add(format!("from built programs to three ready brokers: {}", took(begun)));

    let commands = printed.lines().filter(|line| line.starts_with("  ") && !line.contains("forward"));
    let script = commands.collect::<Vec<_>>().join("\n");
    let tried = Command::new("sh").args(["-ec", &script]).output().await?;
    let printed = String::from_utf8_lossy(&[tried.stdout, tried.stderr].concat()).into_owned();
    println!("{printed}");
    ensure!(tried.status.success() && printed.contains("\nhello\n"), "the printed commands have failed");

    forward(Cluster { stage, namespace: "default", name: "first" }, figures).await?;
    stage.kubectl(&["delete", "storageclass", CLASS]).await?;
    stage.uninstall_operator().await
}

async fn quickstart(stage: &Stage) -> Result<Output> {
    let xtask = std::env::var_os("CHRONIK_XTASK").context("run `cargo xtask e2e quickstart`")?;
    let programs = stage.client.parent().context("the client is in no directory")?;
    Ok(Command::new(xtask).args(["quickstart", "--bin-dir"]).arg(programs).output().await?)
}

/// The stand-in runs `load` when it is to load an image.
fn write_kind(stage: &Stage, load: &str) -> Result<()> {
    let kind = stage.kubernetes.bin().join("kind");
    let list = r#"[ "$*" = "get clusters" ] && exec echo trial"#;
    let check = r#"[ "$1 $2 $3 $4" = "load image-archive --name trial" ]"#;
    std::fs::write(&kind, format!("#!/bin/sh\n{list}\n{check} && {load}\n"))?;
    Ok(std::fs::set_permissions(kind, std::fs::Permissions::from_mode(0o755))?)
}

async fn imitate_kind(stage: &Stage) -> Result<()> {
    stage
        .kubectl(&["patch", "node", "n1", "-p", r#"{"spec": {"providerID": "kind://docker/trial/n1"}}"#])
        .await?;

    stage.volumes(CLASS, &[1, 1, 1]).await?;
    let default = "storageclass.kubernetes.io/is-default-class=true";
    stage.kubectl(&["annotate", "storageclass", CLASS, default]).await.map(drop)
}

/// A client uses only the forwarded ports, also after a broker has restarted.
async fn forward(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    cluster.stage.ensure_plugin()?;
    let refusal = cluster.kubectl(&["chronik", "forward"]).await;
    ensure!(refusal.as_ref().is_err_and(|e| e.to_string().contains("--add-listener")), "{refusal:?}");

    let begun = Instant::now();
    let mut command = Command::new("kubectl");
    command.args(["chronik", "forward", "--add-listener"]).stdout(Stdio::piped()).kill_on_drop(true);
    let mut plugin = command.spawn()?;
    let mut lines = BufReader::new(plugin.stdout.take().context("no output")?).lines();
    let servers = loop {
        let line = tokio::time::timeout(LIMIT, lines.next_line()).await??.context("the plugin has ended")?;
        println!("{line}");
        if let Some((_, servers)) = line.split_once("bootstrap.servers=") {
            break servers.to_owned();
        }
    };
    smoke::produce_consume(&servers, "from-the-laptop", 100, s(10)).await?;
    figures
        .add(format!("from `kubectl chronik forward --add-listener` to records read back: {}", took(begun)));

    cluster.kubectl(&["delete", "pod", "first-main-0"]).await?;
    cluster.wait_ready().await?;
    let first = servers.split(',').next().unwrap_or_default();
    until("broker 0 through its port", LIMIT, || smoke::produce_consume(first, "again", 100, s(10))).await?;

    chronik_failover::process::signal(plugin.id().context("it has ended")?, rustix::process::Signal::TERM);
    ensure!(plugin.wait().await?.success(), "the plugin has failed");
    ensure!(std::net::TcpStream::connect(first).is_err(), "{first} is still forwarded");
    Ok(())
}
