//! Kubernetes changes or holds back the brokers' pods. An admission policy stands in for the webhooks of a registry cache and
//! of a service mesh.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::condition;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{BROKER_IMAGE, Stage, manifest};

const NAMESPACE: &str = "e2e-admission";
const CACHED_IMAGE: &str = "localhost/cache/chronik-broker:dev";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "changed" };
    let good = manifest::cluster(NAMESPACE, cluster.name);
    stage.volume(2).await?;
    cluster.create(&good).await?;
    cluster.wait_ready().await?;
    change_pods(cluster).await?;

    stage.kubectl(&["exec", "-n", NAMESPACE, "changed-main-0", "--", "chronik", "--version"]).await?;
    let before = cluster.instances().await?;
    cluster.patch(json!({"config": {"auto.create.topics.enable": "flase"}})).await?;
    figures.add(format!("a typo: {}", wait_unready(cluster, "InvalidConfig", "flase").await?));
    cluster.patch(json!({"config": null})).await?;
    cluster.wait_ready().await?;

    figures.add(format!("two quotas: {}", two_quotas(cluster, &good).await?));
    cluster.still_runs(&before).await?;
    let missing = json!({"name": "x", "configMap": {"name": "absent"}});
    let why = failed_mount(cluster, &good, missing, "PodRefused", "ConfigMap absent").await?;
    figures.add(format!("a missing ConfigMap: {why}"));
    cluster.still_runs(&before).await?;
    // Only the kubelet knows the drivers of its node.
    let missing = json!({"name": "x", "csi": {"driver": "absent"}});
    let why = failed_mount(cluster, &good, missing, "Stalled", "absent not found").await?;
    figures.add(format!("a missing CSI driver: {why}"));

    stage
        .kubectl(&["delete", "mutatingadmissionpolicies,mutatingadmissionpolicybindings", NAMESPACE])
        .await?;
    stage.delete_namespace(NAMESPACE).await
}

/// From now on, pods get another image, and another container as their first.
async fn change_pods(cluster: Cluster<'_>) -> Result<()> {
    let stage = cluster.stage;
    stage.kubernetes.tag_image(BROKER_IMAGE, CACHED_IMAGE)?;
    let changes = format!(
        r#"[
            JSONPatch{{op: "replace", path: "/spec/containers/0/image", value: "{CACHED_IMAGE}"}},
            JSONPatch{{op: "add", path: "/spec/containers/0", value: Object.spec.containers{{name: "mesh", image: "localhost/pause:1"}}}},
            JSONPatch{{op: "copy", from: "/spec/containers/1/securityContext", path: "/spec/containers/0/securityContext"}},
            JSONPatch{{op: "copy", from: "/spec/containers/1/resources", path: "/spec/containers/0/resources"}}
        ]"#
    );
    let object = |kind: &str, spec: Value| {
        let version = "admissionregistration.k8s.io/v1beta1";
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": NAMESPACE}, "spec": spec})
    };
    let policy = json!({
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
            "resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        },
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": changes}}],
    });
    stage.apply(&object("MutatingAdmissionPolicy", policy)).await?;
    stage.apply(&object("MutatingAdmissionPolicyBinding", json!({"policyName": NAMESPACE}))).await?;

    until("a changed pod", LIMIT, || async {
        cluster.kubectl(&["delete", "pod", "changed-main-0"]).await?;
        let pod = until("the next pod", LIMIT, || stage.broker_pod(NAMESPACE, cluster.name)).await?;
        let containers = &pod["spec"]["containers"];
        ensure!(containers[0]["name"] == "mesh" && containers[1]["image"] == CACHED_IMAGE, "{containers}");
        Ok(())
    })
    .await?;
    cluster.wait_settled().await.map(drop)
}

/// The API server names the quota that the old pod would make room in, and not the other one.
async fn two_quotas(cluster: Cluster<'_>, good: &Value) -> Result<String> {
    for (name, hard) in [("count", json!({"pods": 1})), ("memory", json!({"requests.memory": "600Mi"}))] {
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard}});
        cluster.stage.apply(&quota).await?;
    }
    cluster.prints(&["get", "resourcequotas"], &["pods: 1/1", "requests.memory: 512Mi/600Mi"]).await?;

    let mut larger = good.clone();
    larger["spec"]["pools"][0]["resources"]["requests"]["memory"] = json!("1Gi");
    cluster.stage.apply(&larger).await?;
    let why = wait_unready(cluster, "PodRefused", "exceeded quota: memory").await?;

    cluster.stage.apply(good).await?;
    cluster.wait_settled().await?;
    cluster.kubectl(&["delete", "resourcequotas", "--all"]).await?;
    Ok(why)
}

async fn failed_mount(
    cluster: Cluster<'_>,
    good: &Value,
    volume: Value,
    reason: &str,
    words: &str,
) -> Result<String> {
    let mut bad = good.clone();
    bad["spec"]["pools"][0]["podTemplate"] = json!({
        "volumes": [volume],
        "volumeMounts": [{"name": "x", "mountPath": "/x"}],
    });
    cluster.stage.apply(&bad).await?;
    let why = wait_unready(cluster, reason, words).await?;
    cluster.stage.apply(good).await?;
    cluster.wait_settled().await?;
    Ok(why)
}

async fn wait_unready(cluster: Cluster<'_>, reason: &str, words: &str) -> Result<String> {
    let object =
        cluster.stage.wait_condition(NAMESPACE, cluster.name, "Ready", "False", reason, LIMIT).await?;
    let degraded = condition(&object, "Degraded");
    ensure!(degraded.status == "True" && degraded.message.contains(words), "Degraded is {degraded}");
    Ok(degraded.message)
}
