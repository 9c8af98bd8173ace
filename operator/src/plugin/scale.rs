//! `scale`: shows the plan for changing the number of brokers in a pool, and applies it.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::api::Target;
use super::output::{list, or_dash, print, table};
use super::show;
use crate::cluster::names::{Names, broker_ids};
use crate::crd::cluster::{Pool, Role};
use crate::crd::{ChronikCluster, ChronikTopic};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// The new number of brokers in the pool
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..=1000))]
    replicas: i32,
    /// The pool [default: the only one]
    #[arg(long)]
    pool: Option<String>,
    /// Carry the plan out
    #[arg(long)]
    execute: bool,
}

#[derive(Debug)]
pub struct Plan {
    pub text: String,
    /// Whether too few brokers would be left.
    pub blocked: bool,
    /// The JSON patch.
    pub patch: Value,
}

pub async fn run(args: &Args) -> Result<()> {
    let found = args.target.find().await?;
    let Some(plan) = plan(&found.cluster, &found.topics().await?, args.pool.as_deref(), args.replicas)?
    else {
        return print(&format!("The pool has replicas: {} already. Nothing to do.\n", args.replicas));
    };
    print(&plan.text)?;
    found.dry_run(plan.patch.clone()).await.context("the dry run failed, and nothing was changed")?;
    print("\nThe API server accepts the change in a dry run.\n")?;
    ensure!(
        !plan.blocked,
        "too few brokers would be left, and nothing was changed: \
         first lower the replica counts and settings that are listed above"
    );
    if !args.execute {
        return print("Nothing was changed. To carry the plan out, add --execute.\n");
    }
    found
        .patch(plan.patch)
        .await
        .context("cannot scale; if the spec has changed meanwhile, run this again")?;
    print("Requested. `kubectl chronik status` shows the progress.\n")
}

/// What scaling a pool to `replicas` brokers would do, and the patch for it. `None` if nothing would change. The name of
/// the `pool` may be left out if the cluster has only one.
pub fn plan(
    cluster: &ChronikCluster,
    topics: &[ChronikTopic],
    pool: Option<&str>,
    replicas: i32,
) -> Result<Option<Plan>> {
    let pools = &cluster.spec.pools;
    let chosen = |each: &Pool| pool.map_or(pools.len() == 1, |name| each.name == name);
    let Some((index, pool)) = pools.iter().enumerate().find(|(_, each)| chosen(each)) else {
        bail!("--pool must name one of: {}", list(pools.iter().map(|pool| &pool.name)));
    };
    if replicas == pool.replicas {
        return Ok(None);
    }

    let shrinks = replicas < pool.replicas;
    // How many brokers of the whole cluster will have a role. `None` if this pool lacks the role, so that the number does
    // not change.
    let after = |role| {
        let before: i32 = pools.iter().filter(|each| each.has_role(role)).map(|each| each.replicas).sum();
        pool.has_role(role).then_some(before + replicas - pool.replicas)
    };

    let mut text = format!(
        "Pool {} of cluster {}: {} -> {replicas} brokers\n\n",
        pool.name,
        cluster.name_any(),
        pool.replicas
    );
    text += &(changes(cluster, pool, replicas) + "\n");

    let mut blocked = false;
    if let Some(brokers) = after(Role::Broker) {
        text += &format!("Brokers that will share the partitions: {brokers}\n");
        for (what, needed) in
            required_broker_counts(cluster, topics).into_iter().filter(|(_, needed)| *needed > brokers)
        {
            text += &format!("  too few for {what}, which needs {needed}\n");
            // A pool may always grow, even if the brokers are still too few afterwards.
            blocked = shrinks;
        }
    }
    if let Some(candidates) = after(Role::Controller) {
        text += &describe_voters(cluster, candidates);
    }
    text += &notes(cluster, pool, replicas);

    // The plan, and the position of the pool, are only right for the spec that was read.
    let patch = json!([
        {"op": "test", "path": "/metadata/generation", "value": cluster.metadata.generation},
        {"op": "add", "path": format!("/spec/pools/{index}/replicas"), "value": replicas},
    ]);
    Ok(Some(Plan { text, blocked, patch }))
}

/// `candidates`: how many brokers will be able to vote.
fn describe_voters(cluster: &ChronikCluster, candidates: i32) -> String {
    let brokers = cluster.status.iter().flat_map(|status| &status.brokers);
    let voters = brokers.filter(|broker| matches!(broker.quorum.as_deref(), Some("controller" | "voter")));
    let voters = Some(list(voters.map(|broker| broker.id))).filter(|ids| !ids.is_empty());

    let mut text =
        format!("Brokers that will be able to vote: {candidates} (voters now: {})\n", or_dash(voters));
    if candidates < 3 {
        text += "  with fewer than 3, the metadata quorum stops when one voter fails\n";
    }
    text
}

/// What the change needs, and what may delay or undo it.
fn notes(cluster: &ChronikCluster, pool: &Pool, replicas: i32) -> String {
    let mut text = String::new();
    if replicas < pool.replicas {
        text += "The replicas and the vote of each leaving broker move to other brokers before its claims are deleted.\n";
    } else if let Some(limit) = pool.brokers_per_node {
        text += &format!("Each new broker needs a node with fewer than {limit} brokers of this pool.\n");
    } else if !pool.shares_nodes() {
        text += "Each new broker needs a node without a broker of this cluster.\n";
    }

    if cluster.spec.paused {
        text += &format!("Note: {}.\n", show::PAUSED);
    }
    if let Some(release) = cluster.annotations().get("meta.helm.sh/release-name") {
        text += &format!(
            "Note: change the values of the Helm release {release}, too, or its next upgrade scales back.\n"
        );
    }
    if let Some(operation) = cluster.status.as_ref().and_then(|status| status.operation.as_ref()) {
        text += &format!("In progress: {}", show::operation(operation, None));
    }
    text
}

/// The table of the brokers that join or leave.
fn changes(cluster: &ChronikCluster, pool: &Pool, replicas: i32) -> String {
    let names = Names::of(cluster, "");
    let shrinks = replicas < pool.replicas;
    let before: BTreeSet<i32> = broker_ids(pool).collect();
    let after = broker_ids(&Pool { replicas, ..pool.clone() }).collect();
    let rows = before.symmetric_difference(&after).map(|&id| {
        let pod = names.pod(&pool.name, id);
        let known = cluster.status.iter().flat_map(|status| &status.brokers).find(|broker| broker.pod == pod);
        [
            id.to_string(),
            pod,
            or_dash(known.and_then(|broker| broker.partitions)),
            or_dash(known.and_then(|broker| broker.quorum.as_ref())),
            list(names.claims(pool, id)),
        ]
    });
    let (change, claims) = if shrinks { ("LEAVES", "CLAIMS TO BE DELETED") } else { ("JOINS", "CLAIMS") };
    table([change, "POD", "PARTITIONS", "QUORUM", claims], rows)
}

/// The settings and topics that need a number of brokers.
fn required_broker_counts(cluster: &ChronikCluster, topics: &[ChronikTopic]) -> Vec<(String, i32)> {
    let settings = ["default.replication.factor", "min.insync.replicas"]
        .into_iter()
        .filter_map(|key| Some((key.to_string(), cluster.spec.config.get(key)?.trim().parse().ok()?)));
    let own = topics.iter().filter(|topic| topic.spec.cluster_ref.name == cluster.name_any());
    let topics = own.filter_map(|topic| {
        let replicas = topic.spec.replicas.or_else(|| topic.status.as_ref()?.replicas)?;
        Some((format!("ChronikTopic {}", topic.name_any()), replicas))
    });
    settings.chain(topics).collect()
}
