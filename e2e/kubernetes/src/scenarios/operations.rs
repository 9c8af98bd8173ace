//! Three brokers on three nodes are restarted, scaled, killed, drained and rebuilt under load.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::traffic::Traffic;
use super::{Figures, install};
use crate::stage::api::text;
use crate::stage::cluster::{Change, Cluster, LIMIT};
use crate::stage::load::LoadSpec;
use crate::stage::wait::until;
use crate::stage::{Stage, kafka};

const NAMESPACE: &str = "e2e-operations";
/// For further brokers, and for those whose node is lost.
const SPARE_NODES: [u32; 2] = [4, 5];

#[derive(Clone, Copy)]
enum Kind {
    Roll(Change),
    Grow,
    Shrink,
    Kill,
    Drain,
    Lose(Loss),
}

/// How an administrator declares a node lost.
#[derive(Clone, Copy)]
enum Loss {
    Deleted,
    Tainted,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Roll(change) => change.name(),
            Kind::Grow => "3 to 5 brokers",
            Kind::Shrink => "5 to 3 brokers",
            Kind::Kill => "pod killed",
            Kind::Drain => "node drained",
            Kind::Lose(Loss::Deleted) => "node lost and deleted",
            Kind::Lose(Loss::Tainted) => "node lost and tainted",
        }
    }
}

/// The steps, and whether the operator is killed in the middle of each.
fn steps(full: bool) -> Vec<(Kind, bool)> {
    let [config, image, request] = [Change::Config, Change::Image, Change::Request].map(Kind::Roll);
    let [deleted, tainted] = [Loss::Deleted, Loss::Tainted].map(Kind::Lose);
    if !full {
        // Kubernetes takes a minute to remove the pods of a deleted node.
        return vec![(config, true), (Kind::Grow, false), (Kind::Shrink, false), (tainted, false)];
    }
    let kinds = [config, image, request, Kind::Grow, Kind::Shrink, Kind::Kill, Kind::Drain];
    let twice = [false, true].into_iter().flat_map(|operator_dies| kinds.map(|kind| (kind, operator_dies)));
    // The losses use up the spare nodes.
    twice.chain([(tainted, false), (deleted, true)]).collect()
}

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "three" };
    let mut values = install::values();
    values["pool"] = json!({"replicas": 3});
    install::install(cluster, &values, &[1, 2, 3], figures).await?;
    cluster.patch(json!({"onNodeLost": {"after": "2s"}})).await?;
    stage.ensure_nodes(&SPARE_NODES).await?;

    // Nothing is set for this topic, and it must survive every step like the others.
    let (bootstrap, topic) = (cluster.bootstrap("outside").await?, "auto-created".to_owned());
    until("a topic created by its use", LIMIT, || kafka::auto_create_topic(&bootstrap, &topic)).await?;
    let spec = LoadSpec { bootstrap, topic, rate: 50, acks: "all", idempotent: true };
    let by_default = stage.start_external_load(&spec.topic, &spec).await?;

    let mut traffic = Traffic::start(cluster, 3).await?;
    stage.wait_condition(NAMESPACE, cluster.name, "Redundant", "True", "Redundant", LIMIT).await?;
    for (kind, operator_dies) in steps(stage.full) {
        let name = format!("{}{}", kind.name(), if operator_dies { ", operator killed" } else { "" });
        traffic.step(&name, Step { stage, cluster, operator_dies }.run(kind)).await?;
    }
    traffic.finish(|line| figures.add(line)).await?;
    let report = by_default.finish().await?;
    ensure!(report.is_good(), "load on an auto-created topic: {report}");
    figures.add(format!("load on an auto-created topic: {report}"));
    stage.delete_namespace(NAMESPACE).await
}

struct Step<'a> {
    stage: &'a Stage,
    cluster: Cluster<'a>,
    operator_dies: bool,
}

impl Step<'_> {
    async fn run(self, kind: Kind) -> Result<()> {
        match kind {
            Kind::Roll(change) => self.roll(change).await,
            Kind::Grow => self.grow().await,
            Kind::Shrink => self.shrink().await,
            Kind::Kill => self.kill().await,
            Kind::Drain => self.drain().await,
            Kind::Lose(loss) => self.lose(loss).await,
        }
    }

    /// Kills the operator, if this step does, as soon as `middle` has come.
    async fn interrupt<T>(&self, middle: impl Future<Output = Result<T>>) -> Result<()> {
        if self.operator_dies {
            middle.await?;
            self.stage.kill_operator().await?;
        }
        Ok(())
    }

    async fn roll(&self, change: Change) -> Result<()> {
        let before = self.cluster.instances().await?;
        self.cluster.change(change).await?;
        self.cluster.wait_operation(if change == Change::Request { "Restart" } else { "Roll" }, "").await?;
        self.interrupt(until("the first broker stopped", LIMIT, || async {
            ensure!(self.cluster.instances().await? != before, "not yet");
            Ok(())
        }))
        .await?;
        self.cluster.wait_rolled(&before).await
    }

    async fn grow(&self) -> Result<()> {
        let before = self.cluster.instances().await?;
        self.stage.volumes("local", &SPARE_NODES).await?;
        self.cluster.scale(5).await?;
        self.cluster.wait_operation("ScaleUp", "").await?;
        self.interrupt(until("replicas move to the new brokers", LIMIT, || async {
            let seen = kafka::connect(&self.cluster.bootstrap("outside").await?).await?.cluster(None).await?;
            let mut partitions = seen.topics.iter().flat_map(|topic| &topic.partitions);
            ensure!(partitions.any(|partition| partition.replicas.contains(&4)), "not yet");
            Ok(())
        }))
        .await?;
        self.cluster.wait_settled_on(0..5).await?;
        install::addresses(self.cluster).await?;
        self.cluster.still_runs(&before).await
    }

    async fn shrink(&self) -> Result<()> {
        let staying = self.cluster.instances().await?.into_iter().take(3).collect();
        self.cluster.scale(3).await?;
        self.cluster.wait_operation("ScaleDown", "").await?;
        let last = format!("{}-main-4", self.cluster.name);
        self.interrupt(self.stage.wait_deleted(NAMESPACE, "pod", &last, LIMIT)).await?;
        self.cluster.wait_settled_on(0..3).await?;
        for id in [3, 4] {
            self.cluster.wait_removed("main", id).await?;
        }
        self.cluster.still_runs(&staying).await
    }

    /// Kills the active controller, whose loss costs most.
    async fn kill(&self) -> Result<()> {
        let broker = self.cluster.broker("quorum", "controller").await?;
        let (pod, mut others) = (text(&broker, "/pod"), self.cluster.instances().await?);
        let killed = others.remove(pod).context("the controller has no pod")?;
        self.cluster.kill(&killed.0)?;
        self.interrupt(async { Ok(()) }).await?;
        until("the container restarted", LIMIT, || async {
            ensure!(self.cluster.instances().await?.get(pod) != Some(&killed), "not yet");
            Ok(())
        })
        .await?;
        self.cluster.wait_settled_on(0..3).await?;
        self.cluster.still_runs(&others).await
    }

    /// The broker waits for its node, where its volume is. Meanwhile, no other one can be evicted.
    async fn drain(&self) -> Result<()> {
        let (drained, next) =
            (self.cluster.broker("node", "n2").await?, self.cluster.broker("node", "n3").await?);
        let mut others = self.cluster.instances().await?;
        let evicted = others.remove_entry(text(&drained, "/pod")).into_iter().collect();
        self.stage.kubectl(&["drain", "n2", "--ignore-daemonsets"]).await?;
        self.interrupt(async { Ok(()) }).await?;
        self.cluster.cannot_evict(text(&next, "/pod")).await?;
        self.stage.kubectl(&["uncordon", "n2"]).await?;
        self.cluster.wait_rolled(&evicted).await?;
        let returned = self.cluster.broker("node", "n2").await?;
        ensure!(returned["diskUUID"] == drained["diskUUID"], "{drained} became {returned}");
        self.cluster.still_runs(&others).await
    }

    /// A node dies with its disk. Its broker is rebuilt on a spare node, but only when an administrator has given the node up.
    async fn lose(&self, loss: Loss) -> Result<()> {
        let Step { stage, cluster, .. } = *self;
        let (node, spare) = match loss {
            Loss::Deleted => ("n2", SPARE_NODES[0]),
            Loss::Tainted => ("n3", SPARE_NODES[1]),
        };
        let lost = self.cluster.broker("node", node).await?;
        let (pod, mut others) = (text(&lost, "/pod"), cluster.instances().await?);
        others.remove(pod);
        let claim = format!("data-{pod}");
        let uid = stage.api.get("pvc", NAMESPACE, &claim).await?["metadata"]["uid"].take();
        let is_claim_kept = || async {
            let found = stage.api.find("pvc", NAMESPACE, &claim).await?.unwrap_or_default();
            anyhow::Ok(found["metadata"]["uid"] == uid && found["metadata"]["deletionTimestamp"].is_null())
        };
        stage.volume(spare).await?;
        cluster.lose_node(node).await?;

        stage.wait_condition(NAMESPACE, cluster.name, "Ready", "False", "NodeNotReady", LIMIT).await?;
        // This takes longer than `onNodeLost.after`.
        stage.wait_evicted(NAMESPACE, pod).await?;
        ensure!(is_claim_kept().await?, "the claim was deleted, although the node was only not ready");
        let taint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
        match loss {
            Loss::Deleted => stage.kubectl(&["delete", "node", node]).await?,
            Loss::Tainted => stage.kubectl(&["taint", "node", node, taint]).await?,
        };
        self.interrupt(until("the claim deleted", LIMIT, || async {
            ensure!(!is_claim_kept().await?, "not yet");
            Ok(())
        }))
        .await?;

        cluster.wait_settled_on(0..3).await?;
        let rebuilt = self.cluster.broker("node", &format!("n{spare}")).await?;
        ensure!(
            rebuilt["id"] == lost["id"] && rebuilt["diskUUID"] != lost["diskUUID"],
            "{lost} became {rebuilt}"
        );
        cluster.wait_voters(3).await?;
        install::addresses(cluster).await?;
        // If another scenario needs the node, it registers again, without the taint.
        stage.delete("", "node", node, LIMIT).await?;
        cluster.still_runs(&others).await
    }
}
