//! `recover`: the steps of docs/operate/recovery.md, for a cluster that has lost most of its voters.
//!
//! It writes only the newest surviving disk. Afterwards, the operator gives the lost brokers new volumes, as after any
//! loss of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::Patch;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{ClusterHandle, Target, explain, manager};
use super::disk_pod::Disk;
use super::output::{list, print, print_to_stderr};
use super::show;
use crate::cluster::LASTING_BLOCKERS;
use crate::cluster::names::{DATA, DISK_UUID, Names, RECOVERING};
use crate::crd::ChronikCluster;
use crate::crd::cluster::BrokerStatus;

/// Time limit for stopping the brokers. It is longer than their default grace period.
const STOP_LIMIT: Duration = Duration::from_secs(300);
/// How `chronik quorum recover` ends a plan. Without it, there is nothing to recover.
const END_OF_PLAN: &str = "Nothing was written.";
/// What `chronik quorum inspect` says of an empty volume.
const UNUSED: [&str; 2] = ["not the data directory of a broker", "No such file or directory"];
/// With these reasons of the condition Ready, as with [`LASTING_BLOCKERS`], the operator leaves the StatefulSets as they are.
const APPLY_FAILURES: [&str; 2] = ["ApplyRefused", "RoutesUnavailable"];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Brokers whose nodes run, but whose disks are empty or unreadable; separate several with commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    lost: Vec<i32>,
    /// Accept the data loss without asking for confirmation
    #[arg(long)]
    yes: bool,
}

/// What is needed of `chronik quorum inspect --json`.
#[derive(Deserialize)]
struct Report {
    /// All registered brokers, also those that have left the spec.
    brokers: Vec<i32>,
}

pub async fn run(args: &Args) -> Result<()> {
    let found = args.target.find().await?;
    let brokers = to_inspect(&found.cluster, &args.lost)?;
    print("Stopping the brokers, to read their disks.\n")?;
    annotate(&found, json!("true")).await?;
    let result = tokio::select! {
        result = Box::pin(recover(&found, &brokers, args)) => result,
        _ = tokio::signal::ctrl_c() => bail!("interrupted; the brokers stay stopped until this is run again"),
    };
    // A recovery takes effect as a whole or not at all, so the brokers may start in any case.
    let resumed =
        annotate(&found, Value::Null).await.context("the brokers stay stopped until this is run again");
    if found.cluster.spec.paused {
        print_to_stderr(&format!("Warning: {}", show::PAUSED));
    }
    result.and(resumed)?;
    print("The operator starts the brokers. `kubectl chronik status` shows the progress.\n")
}

/// The brokers whose volumes can be reached. Fails unless the status shows that a recovery may be needed.
pub fn to_inspect<'a>(cluster: &'a ChronikCluster, lost: &[i32]) -> Result<Vec<&'a BrokerStatus>> {
    let all = cluster.status.as_ref().map_or(&[][..], |status| &status.brokers);
    if let Some(id) = lost.iter().find(|id| all.iter().all(|broker| broker.id != **id)) {
        bail!("the cluster has no broker {id}, only: {}", list(all.iter().map(|broker| broker.id)));
    }

    let is_resumed = cluster.annotations().contains_key(RECOVERING);
    if let Some(controller) = all.iter().find(|b| b.quorum.as_deref() == Some("controller") && !is_resumed) {
        bail!(
            "the metadata quorum works, and broker {} is its controller: no recovery is needed",
            controller.id
        );
    }

    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let stops_apply = |reason: &str| LASTING_BLOCKERS.contains(&reason) || APPLY_FAILURES.contains(&reason);
    if let Some(blocked) = conditions.find(|one| one.type_ == "Ready" && stops_apply(&one.reason)) {
        bail!("the operator would not start the brokers again; correct this first: {}", blocked.message);
    }

    let reachable: Vec<&BrokerStatus> = all.iter().filter(|broker| broker.node_lost_at.is_none()).collect();
    if let Some(broker) = reachable.iter().find(|broker| broker.phase == "Unreachable") {
        let how = crate::cluster::unready_node_advice(broker.node.as_deref().unwrap_or("NODE"));
        bail!("broker {} is unreachable, but its node may come back: {how}", broker.id);
    }
    ensure!(
        is_resumed || reachable.len() < all.len() || !lost.is_empty(),
        "no node is lost: see `kubectl chronik why`. If disks are empty or unreadable, name their brokers with --lost"
    );
    Ok(reachable)
}

/// Stops the brokers, reads their disks, shows the plan and, if it is accepted, rewrites the disk with the newest
/// metadata. `brokers` are those whose nodes are not lost. Also returns `Ok` if no recovery turns out to be needed.
async fn recover(found: &ClusterHandle, brokers: &[&BrokerStatus], args: &Args) -> Result<()> {
    // The DNS domain is left empty, since only the names of objects are needed.
    let names = Names::of(&found.cluster, "");
    let sets = tokio::time::timeout(STOP_LIMIT, stop(found, &names, brokers)).await.map_err(|_| {
        anyhow!("the brokers have not stopped: check that the operator runs, and has this plugin's version")
    })??;
    let Inspection { survivors, reports, lost } = inspect(found, &names, &sets, brokers, &args.lost).await?;

    let lost_options: Vec<String> = lost.iter().map(|id| format!("--lost={id}")).collect();
    let mut options: Vec<&str> = lost_options.iter().map(String::as_str).collect();
    // Without `--execute`, the command only prints what it would do.
    let (newest, printed) = plan(&survivors, &reports, &options).await?;
    let Some((plan, _)) = printed.split_once(END_OF_PLAN) else {
        return print("The surviving disks are a majority of the voters. No recovery is needed.\n");
    };
    print(&format!("\n{plan}"))?;

    ensure!(
        args.yes || is_accepted(&found.cluster.name_any()).await?,
        "the recovery was not confirmed; nothing was written"
    );
    // The answer may have taken long, and the plan is only right for the nodes that were lost when it was made.
    let now = found.read_again().await.map_err(explain)?;
    ensure!(
        on_lost_nodes(&now) == on_lost_nodes(&found.cluster),
        "a node has come back or was lost meanwhile; nothing was written"
    );

    options.push("--execute");
    newest
        .run("recover", &reports, &options)
        .await?
        .map_err(|why| anyhow!("the recovery has failed: {why}"))?;
    // The brokers of `--lost` still have their nodes, so the operator does not replace their claims.
    for broker in brokers.iter().filter(|broker| args.lost.contains(&broker.id)) {
        allow_empty_disk(found, &broker.pod).await?;
    }
    print(&format!(
        "Recovered on the disk of broker {}. Brokers that get new disks: {}.\nKeep their old nodes shut down until then.\n",
        newest.broker,
        list(lost)
    ))
}

/// What the disks of the stopped brokers have shown.
#[derive(Default)]
struct Inspection<'a> {
    /// The disks that can be read.
    survivors: Vec<Disk<'a>>,
    /// The report on each of them, by broker id.
    reports: BTreeMap<i32, String>,
    /// The registered brokers without such a disk.
    lost: BTreeSet<i32>,
}

/// Reads the disks of these brokers. `sets`: the StatefulSet of each pool. `declared_lost`: the brokers of `--lost`.
async fn inspect<'a>(
    found: &'a ClusterHandle,
    names: &Names,
    sets: &'a [StatefulSet],
    brokers: &[&BrokerStatus],
    declared_lost: &[i32],
) -> Result<Inspection<'a>> {
    let mut inspection = Inspection::default();
    for BrokerStatus { id, pod, disk_uuid, .. } in brokers {
        let claim =
            found.api::<PersistentVolumeClaim>().get_opt(&format!("{DATA}-{pod}")).await.map_err(explain)?;
        // A broker without a bound claim has no disk to read.
        if claim.and_then(|claim| claim.spec?.volume_name).is_none() {
            continue;
        }

        let mut pools = found.cluster.spec.pools.iter().zip(sets);
        let (pool, set) = pools
            .find(|(pool, _)| names.broker_of(pool, pod).is_some())
            .context("a broker's pool is no longer in the spec")?;
        let disk = Disk { found, broker: *id, pod: pod.clone(), pool, set };
        print(&format!("Reading the disk of broker {id}.\n"))?;

        // A disk is only given up if it is unreadable and the user says so, too.
        let is_declared_lost = declared_lost.contains(id);
        // The outer error of `run` is a failure to run the pod. The inner result, matched here, is that of the command.
        let printed = match disk.run("inspect", &BTreeMap::new(), &["--json"]).await? {
            Ok(_) if is_declared_lost => bail!("the disk of broker {id} can be read: leave it out of --lost"),
            Ok(printed) => printed,
            Err(_) if is_declared_lost => continue,
            // No disk is known for this broker and its volume is empty, so it has never started. The volume had to be
            // read all the same, since it might have been restored from a backup.
            Err(why) if disk_uuid.is_none() && UNUSED.iter().any(|words| why.contains(words)) => continue,
            Err(why) => {
                bail!("cannot read the disk of broker {id}: {why}\nTo discard that disk, add --lost {id}")
            }
        };

        // The log of the pod mixes warnings with the report, which is a JSON array on one line.
        let report = printed.lines().rfind(|line| line.starts_with("[{")).unwrap_or_default();
        let read: Vec<Report> = serde_json::from_str(report).with_context(|| printed.clone())?;
        // All registered brokers count as lost at first. Those with a report are taken out after the loop.
        inspection.lost.extend(read.into_iter().flat_map(|report| report.brokers));
        inspection.reports.insert(*id, report.to_string());
        inspection.survivors.push(disk);
    }

    inspection.lost.retain(|id| !inspection.reports.contains_key(id));
    Ok(inspection)
}

fn on_lost_nodes(cluster: &ChronikCluster) -> Vec<i32> {
    let brokers = cluster.status.iter().flat_map(|status| &status.brokers);
    brokers.filter(|broker| broker.node_lost_at.is_some()).map(|broker| broker.id).collect()
}

/// Only the disk with the newest metadata can be recovered, and the command refuses on all others.
async fn plan<'a>(
    survivors: &'a [Disk<'a>],
    reports: &BTreeMap<i32, String>,
    options: &[&str],
) -> Result<(&'a Disk<'a>, String)> {
    ensure!(!survivors.is_empty(), "no disk has survived");
    let mut refusals = String::new();
    for disk in survivors {
        match disk.run("recover", reports, options).await? {
            Ok(printed) => return Ok((disk, printed)),
            Err(why) => refusals += &format!("\n  broker {}: {why}", disk.broker),
        }
    }
    bail!("no disk can be recovered:{refusals}")
}

/// Returns the StatefulSet of each pool when these brokers have no pods.
async fn stop(found: &ClusterHandle, names: &Names, brokers: &[&BrokerStatus]) -> Result<Vec<StatefulSet>> {
    let sets = found.api::<StatefulSet>();
    let pods = found.api::<Pod>();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = found.read_again().await.map_err(explain)?.status.unwrap_or_default();
        // Until then, the operator would start them again.
        if !status.conditions.iter().any(|one| one.type_ == "Paused" && one.reason == "Recovering") {
            continue;
        }

        let mut stopped = Vec::new();
        for pool in &found.cluster.spec.pools {
            let patch = Patch::Merge(json!({"spec": {"replicas": 0}}));
            stopped.push(
                sets.patch(&names.stateful_set(&pool.name), &manager(), &patch).await.map_err(explain)?,
            );
        }

        let mut is_running = false;
        for broker in brokers {
            is_running |= pods.get_opt(&broker.pod).await.map_err(explain)?.is_some();
        }
        if !is_running {
            return Ok(stopped);
        }
    }
}

async fn is_accepted(cluster: &str) -> Result<bool> {
    print(&format!("This cannot be undone. To accept it, type the name of the cluster, {cluster}: "))?;
    let (sender, answer) = tokio::sync::oneshot::channel();
    // A task of the runtime would keep an interrupted program from ending.
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next()));
    let answer = answer.await?.transpose()?.unwrap_or_default();
    if !std::io::stdin().is_terminal() {
        print("\n")?;
    }
    Ok(answer.trim() == cluster)
}

/// A broker does not start with an empty disk while its claim names another one.
async fn allow_empty_disk(found: &ClusterHandle, pod: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {DISK_UUID: null}}}));
    let claims = found.api::<PersistentVolumeClaim>();
    claims.patch(&format!("{DATA}-{pod}"), &manager(), &patch).await.map(drop).map_err(explain)
}

async fn annotate(found: &ClusterHandle, value: Value) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {RECOVERING: value}}}));
    found
        .api::<ChronikCluster>()
        .patch(&found.cluster.name_any(), &manager(), &patch)
        .await
        .map(drop)
        .map_err(explain)
}
