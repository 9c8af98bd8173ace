//! `forward`: makes the brokers reachable from this machine.
//!
//! A client connects to each broker at the address that the broker advertises, so one forwarded port is not enough. This needs
//! a listener that advertises `localhost` and another port for each broker, and a `kubectl port-forward` for each of them.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kube::ResourceExt as _;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::api::{ClusterHandle, Target, explain};
use super::output::{list, print, print_to_stderr};
use super::{restart, show};
use crate::cluster::desired::address::templated_port;
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerTls, ListenerType};

const HOST: &str = "localhost";
const FIRST_PORT: i32 = 19092;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// If the cluster has no listener for localhost, add one, which restarts the brokers one at a time
    #[arg(long)]
    add_listener: bool,
}

pub async fn run(args: &Args) -> Result<()> {
    let found = args.target.find().await?;
    let (listener, is_new) = match existing_listener(&found.cluster) {
        Some(listener) => (listener.clone(), false),
        None => (new_listener(&found.cluster)?, true),
    };
    ensure!(
        !is_new || args.add_listener,
        "cluster {} has no listener that advertises {HOST}; --add-listener adds one, which restarts the brokers \
         one at a time",
        found.cluster.name_any()
    );

    let mut forwards = forwards(&found.cluster, &listener)?;
    for Forward { local_port, .. } in &forwards {
        TcpListener::bind((Ipv4Addr::LOCALHOST, *local_port))
            .with_context(|| format!("cannot listen on port {local_port} of this machine"))?;
    }
    if is_new {
        add(&found, &listener).await?;
    }

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        failed = keep_running(args, &found, &listener, &mut forwards) => failed,
        _ = tokio::signal::ctrl_c() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

pub fn existing_listener(cluster: &ChronikCluster) -> Option<&Listener> {
    cluster.spec.listeners.iter().find(|listener| {
        matches!(listener.host_template.as_deref(), Some(HOST | "127.0.0.1"))
            && listener.port_template.is_some()
    })
}

/// A listener that is no easier to use than the cluster's internal one, since pods can reach it too.
pub fn new_listener(cluster: &ChronikCluster) -> Result<Listener> {
    let listeners = &cluster.spec.listeners;
    let internal = listeners.iter().find(|listener| listener.kind == ListenerType::Internal);
    let internal = internal.context("the cluster has no internal listener")?;
    let port = (9094..).find(|port| listeners.iter().all(|listener| listener.port != *port));

    // Broker ids may be larger than any port.
    let lowest_id = names::brokers(cluster).into_keys().next().unwrap_or_default();
    let first_port = if lowest_id < FIRST_PORT - 1024 { FIRST_PORT - lowest_id } else { 1 };
    Ok(Listener {
        name: HOST.to_string(),
        port: port.context("the cluster has no free port")?,
        kind: ListenerType::Clusterip,
        host_template: Some(HOST.to_string()),
        port_template: Some(format!("{first_port}+{{brokerId}}")),
        // A certificate from a Secret is not valid for this host.
        tls: internal.tls.as_ref().map(|_| ListenerTls::default()),
        authentication: internal.authentication.clone(),
        network_policy_peers: internal.network_policy_peers.clone(),
        ..Listener::default()
    })
}

/// Adds the listener to the spec, and waits until all brokers have it.
async fn add(found: &ClusterHandle, listener: &Listener) -> Result<()> {
    ensure!(!found.cluster.spec.paused, "{}", show::PAUSED);
    found.patch(json!([{"op": "add", "path": "/spec/listeners/-", "value": listener}])).await?;
    print(&format!("Added the listener {}. The brokers restart one at a time.\n", listener.name))?;

    let mut shown = String::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let cluster = found.read_again().await.map_err(explain)?;
        ensure!(
            existing_listener(&cluster).is_some(),
            "someone has removed the listener: add it to the manifest"
        );
        let Some(text) = restart::progress(&cluster, found.now) else { return Ok(()) };
        if text != shown {
            print(&text)?;
            shown = text;
        }
    }
}

/// The port of one broker on this machine.
pub struct Forward {
    pub pod: String,
    pub local_port: u16,
    kubectl: Option<Child>,
}

impl Drop for Forward {
    fn drop(&mut self) {
        if let Some(kubectl) = &mut self.kubectl {
            let _ = kubectl.kill().and_then(|()| kubectl.wait());
        }
    }
}

pub fn forwards(cluster: &ChronikCluster, listener: &Listener) -> Result<Vec<Forward>> {
    let names = Names::of(cluster, "");
    let forwards = names::brokers(cluster).into_iter().map(|(id, pool)| {
        let port = templated_port(listener, id).and_then(|port| u16::try_from(port).ok());
        let local_port = port.with_context(|| format!("the id of broker {id} is too large for a port"))?;
        Ok(Forward { pod: names.pod(&pool.name, id), local_port, kubectl: None })
    });
    forwards.collect()
}

/// Starts kubectl for each broker, and again whenever it ends, as it does when its pod is replaced.
async fn keep_running(
    args: &Args,
    found: &ClusterHandle,
    listener: &Listener,
    forwards: &mut [Forward],
) -> Result<()> {
    let mut is_announced = false;
    loop {
        for forward in forwards.iter_mut() {
            if let Some(kubectl) = &mut forward.kubectl {
                if kubectl.try_wait()?.is_none() {
                    continue;
                }
                print_to_stderr(&format!("Connecting to pod {} again.", forward.pod));
            }
            let mut kubectl = args.target.connection.kubectl();
            kubectl.args(["port-forward", "--namespace", &found.cluster.namespace().unwrap_or_default()]);
            kubectl.args([&forward.pod, &format!("{}:{}", forward.local_port, listener.port)]);
            forward.kubectl = Some(kubectl.stdout(Stdio::null()).spawn().context("cannot run kubectl")?);
        }

        let listens =
            |forward: &Forward| TcpStream::connect((Ipv4Addr::LOCALHOST, forward.local_port)).is_ok();
        tokio::time::sleep(CHECK_INTERVAL * 2).await;
        if !is_announced && forwards.iter().any(listens) {
            is_announced = true;
            let servers = list(forwards.iter().map(|forward| format!("{HOST}:{}", forward.local_port)));
            let (servers, protocol) = (servers.replace(' ', ""), listener.protocol());
            print(&format!(
                "Forwarding until Ctrl-C. Clients on this machine use:\n  bootstrap.servers={servers}\n  \
                 security.protocol={protocol}\n"
            ))?;
        }
    }
}
