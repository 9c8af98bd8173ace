//! Mistakes that are only detected after an object was accepted. Each is reported by a condition, does not affect a
//! running broker if possible, and can be fixed by applying a correct manifest.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{condition, number, text};
use crate::stage::wait::{s, until};
use crate::stage::{SYSTEM, Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-mending";
const CLUSTER: &str = "fine";
const UNREADABLE: &str = "unreadable";
const SYNC_OPTIONS: &str = "argocd.argoproj.io/sync-options";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    let good = manifest::cluster(NAMESPACE, CLUSTER);
    stage.volume(2).await?;
    stage.apply(&good).await?;
    let test = Test { stage, figures, good };
    test.before_its_cluster().await?;
    let ready = stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    kafka::create_topic(&stage.bootstrap(&ready, "outside")?, "served", 1).await?;
    test.unknown_profile().await?;
    // The next check shows that an unreadable object does not stop the others.
    test.unreadable_object().await?;
    test.bad_configuration().await?;
    stage.delete(NAMESPACE, "chronikcluster", UNREADABLE, s(30)).await?;
    test.bad_live_configuration().await?;
    test.taken_node_port().await?;
    test.another_port().await?;
    test.missing_image().await?;
    test.pod_that_cannot_be_created().await?;
    test.scaled_stateful_set().await?;
    test.size_that_cannot_be_applied().await?;
    test.bad_from_the_start().await?;
    test.the_late_cluster().await?;
    stage.delete_namespace(NAMESPACE).await
}

struct Test<'a> {
    stage: &'a Stage,
    figures: &'a Figures,
    good: Value,
}

impl Test<'_> {
    async fn unknown_profile(&self) -> Result<()> {
        // A topic that is kept would keep its profile in use.
        let spec = json!({"walProfile": "mine", "deletionPolicy": "Delete"});
        let topic = manifest::topic(NAMESPACE, CLUSTER, "profiled", &spec);
        self.stage.apply(&topic).await?;
        let refused =
            self.stage.wait_topic_not_ready(NAMESPACE, "profiled", "UnknownWalProfile", s(30)).await?;
        self.record("unknown profile", &refused);
        let mut fixed = self.good.clone();
        fixed["spec"]["walProfiles"] = json!({"mine": {"policy": "pipelined"}});
        self.stage.apply(&fixed).await?;
        self.stage.wait_topic_ready(NAMESPACE, "profiled", s(60)).await?;
        // Delete it before its profile is removed.
        self.stage.delete(NAMESPACE, "chroniktopic", "profiled", s(30)).await?;
        Ok(())
    }

    /// Older definitions have accepted numbers that the operator cannot decode.
    async fn unreadable_object(&self) -> Result<()> {
        const BOUND: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/certificates/properties/\
                             keyOverlapSeconds/maximum";
        let patch_definition = async |change: Value| {
            let patch = json!([change]).to_string();
            self.stage
                .kubectl(&["patch", "crd", "chronikclusters.chronik.io", "--type=json", "-p", &patch])
                .await
        };
        let mut bad = manifest::cluster(NAMESPACE, UNREADABLE);
        bad["spec"]["certificates"] = json!({"keyOverlapSeconds": 2_592_000_000_i64});
        self.stage.apply_rejected(&bad, "keyOverlapSeconds").await?;

        patch_definition(json!({"op": "remove", "path": BOUND})).await?;
        until("the object is accepted", s(30), || self.stage.apply(&bad)).await?;
        patch_definition(json!({"op": "add", "path": BOUND, "value": i32::MAX})).await?;

        self.stage.wait_condition(NAMESPACE, UNREADABLE, "Degraded", "True", "Unreadable", s(30)).await?;

        // A new operator lists all objects.
        for pod in self.stage.operator_pods().await? {
            self.stage.kubectl(&["-n", SYSTEM, "delete", "pod", text(&pod, "/metadata/name")]).await?;
        }
        self.stage.wait_operator_ready(s(90)).await
    }

    /// A static setting with which the broker would not start is never applied to it.
    async fn bad_configuration(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut bad = self.good.clone();
        bad["spec"]["config"] = json!({"num.partitions": "many"});
        self.stage.apply(&bad).await?;
        let refused = self.reason("InvalidConfig", "num.partitions").await?;
        self.figures.add(format!("invalid configuration: {refused}"));
        self.serves(&before).await?;
        self.stage.apply(&self.good).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(60)).await?;
        self.serves(&before).await
    }

    async fn bad_live_configuration(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut bad = self.good.clone();
        bad["spec"]["config"] = json!({"log.retention.ms": "soon"});
        self.stage.apply(&bad).await?;
        until("ConfigApplied False", s(30), || async {
            let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
            let applied = condition(&cluster, "ConfigApplied");
            ensure!(
                applied.status == "False" && applied.message.contains("log.retention.ms"),
                "it is {applied}"
            );
            self.figures.add(format!("invalid live setting: {}", short(&applied.message)));
            Ok(())
        })
        .await?;
        self.serves(&before).await?;
        self.stage.apply(&self.good).await?;
        self.stage
            .wait_condition(NAMESPACE, CLUSTER, "ConfigApplied", "True", "Applied", s(30))
            .await
            .map(|_| ())
    }

    /// If Kubernetes rejects a Service, the broker is not changed.
    async fn taken_node_port(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut bad = self.good.clone();
        let more = json!({"name": "more", "port": 9096, "type": "nodeport", "firstNodePort": 9100});
        bad["spec"]["listeners"].as_array_mut().context("no listeners")?.push(more);
        self.stage.apply(&bad).await?;
        let refused = self.reason("ApplyRefused", "9100").await?;
        self.figures.add(format!("invalid node port: {refused}"));
        self.serves(&before).await?;
        self.stage.apply(&self.good).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(60)).await?;
        self.serves(&before).await
    }

    /// The port of a listener changes: the broker restarts and advertises the new one.
    async fn another_port(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut moved = self.good.clone();
        moved["spec"]["listeners"][1]["port"] = json!(9095);
        self.stage.apply(&moved).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
        let life = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        ensure!(life.0 != before.0, "the pod was not replaced");
        self.serves(&life).await?;
        self.stage.apply(&self.good).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await.map(|_| ())
    }

    async fn missing_image(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut bad = self.good.clone();
        bad["spec"]["image"] = json!("localhost/chronik-broker:missing");
        self.stage.apply(&bad).await?;
        let cluster =
            self.stage.wait_condition(NAMESPACE, CLUSTER, "Ready", "False", "ImagePull", s(60)).await?;
        self.record("missing image", &cluster);
        self.stage.apply(&self.good).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
        ensure!(self.stage.pod_instance(NAMESPACE, CLUSTER).await? != before, "the image was never tried");
        Ok(())
    }

    /// A running broker is not given up for a pod that Kubernetes would not create.
    async fn pod_that_cannot_be_created(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let mut bad = self.good.clone();
        bad["spec"]["pools"][0]["priorityClassName"] = json!("missing");
        self.stage.apply(&bad).await?;
        let refused = self.reason("PodRefused", "no PriorityClass with name missing").await?;
        self.figures.add(format!("missing PriorityClass: {refused}"));
        self.serves(&before).await?;

        // The same for a restart with a quota that asks for limits.
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team", "namespace": NAMESPACE},
            "spec": {"hard": {"requests.cpu": "4", "requests.memory": "8Gi", "limits.memory": "8Gi"}},
        });
        self.stage.apply(&quota).await?;
        let mut restarted = self.good.clone();
        restarted["spec"]["restart"] = manifest::restart();
        self.stage.apply(&restarted).await?;
        let refused = self.reason("PodRefused", "must specify limits.memory").await?;
        self.figures.add(format!("quota: {refused}"));
        self.serves(&before).await?;

        // If the pod goes all the same, the reason is still shown, and it comes back as soon as that is gone.
        let pod = format!("{CLUSTER}-main-0");
        self.stage.kubectl(&["-n", NAMESPACE, "delete", "pod", &pod]).await?;
        self.reason("PodRefused", "is not created by Kubernetes").await?;
        self.stage.kubectl(&["-n", NAMESPACE, "delete", "resourcequota", "team"]).await?;
        self.stage.apply(&self.good).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(60)).await.map(|_| ())
    }

    /// The operator reverts the change, and deletes the claims that it created. Nodes can be drained.
    async fn scaled_stateful_set(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let set = format!("{CLUSTER}-main");
        self.stage.kubectl(&["-n", NAMESPACE, "scale", "statefulset", &set, "--replicas=3"]).await?;
        until("the StatefulSet as before", s(30), || async {
            let found = self.stage.api.get("statefulset", NAMESPACE, &set).await?;
            let [generation, observed] =
                ["/metadata/generation", "/status/observedGeneration"].map(|at| number(&found, at));
            ensure!(found["spec"]["replicas"] == json!(1) && generation == observed, "{}", found["status"]);
            let label = format!("chronik.io/cluster={CLUSTER}");
            let claims = self.stage.api.list("pvc", NAMESPACE, Some(&label)).await?;
            ensure!(claims.len() == 1, "{} claims", claims.len());
            Ok(())
        })
        .await?;
        self.serves(&before).await?;
        let brokers = format!("--pod-selector=chronik.io/cluster={CLUSTER}");
        self.stage.kubectl(&["drain", "n2", "--ignore-daemonsets", "--dry-run=client", &brokers]).await?;
        Ok(())
    }

    /// The class cannot expand volumes. Labels reach the existing claim all the same, and nothing restarts the broker.
    async fn size_that_cannot_be_applied(&self) -> Result<()> {
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let claim = format!("data-{CLUSTER}-main-0");
        let is_labelled = async |label: Value| {
            let metadata = self.stage.api.get("pvc", NAMESPACE, &claim).await?["metadata"].take();
            let is_protected = metadata["annotations"][SYNC_OPTIONS] == "Prune=false,Delete=false";
            ensure!(is_protected && metadata["labels"]["backup"] == label, "{metadata}");
            Ok(())
        };
        // As an earlier operator has left it.
        self.stage
            .kubectl(&["-n", NAMESPACE, "annotate", "pvc", &claim, &format!("{SYNC_OPTIONS}-")])
            .await?;
        let mut changed = self.good.clone();
        changed["spec"]["pools"][0]["storage"]["size"] = json!("20Gi");
        changed["spec"]["pools"][0]["storage"]["claimMetadata"] = json!({"labels": {"backup": "daily"}});
        self.stage.apply(&changed).await?;
        self.figures.add(format!("larger size: {}", self.reason("VolumeCannotGrow", &claim).await?));
        until("the label on the claim", s(30), || is_labelled(json!("daily"))).await?;
        changed["spec"]["pools"][0]["storage"]["size"] = json!("5Gi");
        self.stage.apply_rejected(&changed, "a volume cannot shrink").await?;
        self.stage.apply(&self.good).await?;
        let degraded = condition(&self.stage.wait_ready(NAMESPACE, CLUSTER, s(60)).await?, "Degraded");
        ensure!(degraded.status == "False", "Degraded is {degraded}");
        until("the label removed", s(30), || is_labelled(Value::Null)).await?;
        self.serves(&before).await
    }

    /// Without a running broker that could check the configuration, the new broker reports the error. Before that, no
    /// volume is large enough for it.
    async fn bad_from_the_start(&self) -> Result<()> {
        let mut bad = manifest::cluster(NAMESPACE, "bad");
        bad["spec"]["config"] = json!({"num.partitions": "many"});
        self.stage.volume(2).await?;
        let mut huge = bad.clone();
        huge["spec"]["pools"][0]["storage"]["size"] = json!("10Ti");
        self.stage.apply(&huge).await?;
        until("the claim", s(30), || self.stage.api.get("pvc", NAMESPACE, "data-bad-main-0")).await?;
        // The API server accepts it once the status says that there is no volume.
        until("the size taken back", s(30), || self.stage.apply(&bad)).await?;
        let cluster = until("not ready, with the broker's error message", s(60), || async {
            let cluster = self.stage.api.get("chronikcluster", NAMESPACE, "bad").await?;
            let ready = condition(&cluster, "Ready");
            let names_setting = ready.message.contains("num.partitions");
            let reason = ["BrokerFailing", "InvalidConfig"].contains(&ready.reason.as_str());
            ensure!(ready.status == "False" && reason && names_setting, "Ready is {ready}");
            Ok(cluster)
        })
        .await?;
        self.record("invalid from the start", &cluster);
        bad["spec"]["config"] = json!({"num.partitions": 3});
        self.stage.apply(&bad).await?;
        self.stage.wait_ready(NAMESPACE, "bad", s(90)).await?;
        Ok(())
    }

    /// A topic may be created before its cluster.
    async fn before_its_cluster(&self) -> Result<()> {
        let topic = manifest::topic(NAMESPACE, "late", "early", &json!({"partitions": 2}));
        self.stage.apply(&topic).await?;
        let refused = self.stage.wait_topic_not_ready(NAMESPACE, "early", "ClusterMissing", s(30)).await?;
        self.record("no such cluster", &refused);
        Ok(())
    }

    /// The cluster is created before its StorageClass.
    async fn the_late_cluster(&self) -> Result<()> {
        let mut late = manifest::cluster(NAMESPACE, "late");
        let class = "/spec/pools/0/storage/storageClassName";
        for wrong in ["misspelled", "late"] {
            *late.pointer_mut(class).context("no class")? = json!(wrong);
            self.stage.apply(&late).await?;
            let cluster = until("the class that is missing is named", s(30), || async {
                let cluster = self
                    .stage
                    .wait_condition(NAMESPACE, "late", "Ready", "False", "StorageClassMissing", s(30))
                    .await?;
                ensure!(condition(&cluster, "Ready").message.contains(wrong), "not yet");
                Ok(cluster)
            })
            .await?;
            self.record("no such StorageClass", &cluster);
        }
        self.stage.wait_topic_not_ready(NAMESPACE, "early", "ClusterNotReady", s(30)).await?;
        self.stage.volumes("late", &[1]).await?;
        self.stage.wait_ready(NAMESPACE, "late", s(90)).await?;
        self.stage.wait_topic_ready(NAMESPACE, "early", s(60)).await?;
        // Now that the cluster has volumes, the class cannot change.
        *late.pointer_mut(class).context("no class")? = json!("local");
        self.stage.apply_rejected(&late, "storageClassName cannot change").await
    }

    /// Waits until a condition has this reason, and a message that contains `names`.
    async fn reason(&self, reason: &str, names: &str) -> Result<String> {
        until(format!("a condition with reason {reason}"), s(30), || async {
            let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
            for kind in ["Ready", "ConfigApplied", "Degraded"] {
                let is = condition(&cluster, kind);
                if is.reason == reason && is.message.contains(names) {
                    return Ok(format!("{kind} {}: {}", is.reason, short(&is.message)));
                }
            }
            bail!("conditions are {}", cluster["status"]["conditions"])
        })
        .await
    }

    /// Checks that the broker has not restarted since `before`, and that it accepts records.
    async fn serves(&self, before: &(String, i64)) -> Result<()> {
        let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
        kafka::produce(&self.stage.bootstrap(&cluster, "outside")?, "served", 3).await?;
        let life = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        ensure!(life == *before, "the broker was restarted");
        Ok(())
    }

    fn record(&self, mistake: &str, object: &Value) {
        let ready = condition(object, "Ready");
        self.figures.add(format!("{mistake}: {}: {}", ready.reason, short(&ready.message)));
    }
}

fn short(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default();
    line.chars().take(110).collect()
}
