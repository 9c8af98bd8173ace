//! Deletion works in any order, and does not delete records that should be kept.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{number, text};
use crate::stage::load::LoadSpec;
use crate::stage::wait::{s, until};
use crate::stage::{CRDS, OPERATOR, SYSTEM, Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-deletion";
const CLUSTER: &str = "kept";
/// Time limit for each deletion.
const LIMIT: std::time::Duration = s(90);

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    stage.volume(2).await?;
    let cluster = manifest::cluster(NAMESPACE, CLUSTER);
    stage.apply(&cluster).await?;
    let test = Test { stage, figures, cluster };
    let ready = test.create_topics().await?;
    let id = text(&ready, "/status/clusterId").to_owned();
    let claim = stage.api.get("pvc", NAMESPACE, &format!("data-{CLUSTER}-main-0")).await?;
    let volume = text(&claim, "/spec/volumeName").to_owned();
    let ledger = test.write(&ready).await?;

    // First the topics, then the cluster, and the other way round. A new cluster then serves the old records.
    test.delete_topics().await?;
    stage.delete(NAMESPACE, "chronikcluster", CLUSTER, LIMIT).await?;
    test.recreate(&id, &volume, &ledger).await?;
    figures.add("topics, then cluster deleted: a new cluster on the old volume serves the old records");

    test.create_topics().await?;
    stage.delete(NAMESPACE, "chronikcluster", CLUSTER, LIMIT).await?;
    stage.wait_deleted(NAMESPACE, "statefulset", &format!("{CLUSTER}-main"), LIMIT).await?;
    test.delete_topics().await?;
    test.recreate(&id, &volume, &ledger).await?;
    figures.add("cluster, then topics deleted: the same");

    test.without_operator().await?;
    test.crds(&id, &volume, &ledger).await?;

    // Everything at once, including the PersistentVolumeClaims.
    test.create_topics().await?;
    stage.delete("", "namespace", NAMESPACE, LIMIT).await?;
    figures.add("namespace with everything in it deleted");
    test.with_its_volume().await?;
    test.colliding_names().await?;
    test.single_namespace().await
}

struct Test<'a> {
    stage: &'a Stage,
    figures: &'a Figures,
    cluster: Value,
}

impl Test<'_> {
    /// Creates a topic with each deletion policy, and waits until everything is ready.
    async fn create_topics(&self) -> Result<Value> {
        for policy in ["Delete", "Retain"] {
            let spec = json!({"deletionPolicy": policy});
            let name = policy.to_lowercase();
            self.stage.apply(&manifest::topic(NAMESPACE, CLUSTER, &name, &spec)).await?;
        }
        let ready = self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
        for name in ["delete", "retain"] {
            self.stage.wait_topic_ready(NAMESPACE, name, s(30)).await?;
        }
        Ok(ready)
    }

    async fn delete_topics(&self) -> Result<()> {
        for name in ["delete", "retain"] {
            self.stage.delete(NAMESPACE, "chroniktopic", name, LIMIT).await?;
        }
        Ok(())
    }

    /// Writes records for a second to a topic that no object manages, and returns the ledger.
    async fn write(&self, ready: &Value) -> Result<std::path::PathBuf> {
        let bootstrap = self.stage.bootstrap(ready, "outside")?;
        kafka::create_topic(&bootstrap, "old", 3).await?;
        let wanted = LoadSpec {
            bootstrap: bootstrap.clone(),
            topic: "old".to_owned(),
            rate: 1000,
            acks: "all",
            idempotent: false,
        };
        let load = self.stage.start_external_load("deletion", &wanted).await?;
        until("a second of records", s(30), || async {
            let appended = self.stage.broker_metrics(NAMESPACE, CLUSTER).await?;
            let appended = appended.sum("chronik_wal_appended_records_total", &[("profile", "high")]);
            ensure!(appended >= 1000.0, "{appended} so far");
            Ok(())
        })
        .await?;
        let ledger = load.ledger.clone();
        let report = load.finish().await?;
        ensure!(report.is_good(), "{report}");
        Ok(ledger)
    }

    /// Recreates the cluster with the same name. It must use the same volume and have the same id and records.
    async fn recreate(&self, id: &str, volume: &str, ledger: &std::path::Path) -> Result<()> {
        let claim = self.stage.api.get("pvc", NAMESPACE, &format!("data-{CLUSTER}-main-0")).await?;
        ensure!(
            claim["metadata"]["deletionTimestamp"].is_null(),
            "the PersistentVolumeClaim is being deleted"
        );
        ensure!(text(&claim, "/spec/volumeName") == volume, "another volume: {}", claim["spec"]);
        self.stage.wait_deleted(NAMESPACE, "pod", &format!("{CLUSTER}-main-0"), LIMIT).await?;
        self.stage.apply(&self.cluster).await?;
        let ready = self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
        ensure!(text(&ready, "/status/clusterId") == id, "another cluster: {}", ready["status"]["clusterId"]);
        let report = self.stage.verify(&self.stage.bootstrap(&ready, "outside")?, ledger).await?;
        ensure!(report.is_good(), "{report}");
        Ok(())
    }

    /// Uninstalling the operator keeps CRDs and brokers, and a new pod of a broker starts without it. After it is installed
    /// again, it manages them.
    async fn without_operator(&self) -> Result<()> {
        self.stage.helm(&["uninstall", OPERATOR, "-n", SYSTEM, "--wait"]).await?;
        ensure!(
            self.stage.api.find("deployment", SYSTEM, OPERATOR).await?.is_none(),
            "the operator still exists"
        );
        ensure!(
            self.stage.api.find("crd", "", "chronikclusters.chronik.io").await?.is_some(),
            "the CRDs were deleted, too"
        );
        let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
        let (pod, bootstrap) = (format!("{CLUSTER}-main-0"), self.stage.bootstrap(&cluster, "outside")?);
        let (old, _) = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        self.stage.kubectl(&["-n", NAMESPACE, "delete", "pod", &pod, "--wait=false"]).await?;
        until("a new pod that is ready without an operator", s(60), || async {
            let pod = self.stage.broker_pod(NAMESPACE, CLUSTER).await?;
            let ready = crate::stage::api::condition(&pod, "Ready");
            ensure!(text(&pod, "/metadata/uid") != old && ready.status == "True", "Ready is {ready}");
            Ok(())
        })
        .await?;
        kafka::produce(&bootstrap, "old", 3).await?;
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        self.stage.ensure_operator().await?;
        let mut changed = self.cluster.clone();
        changed["spec"]["walProfiles"] = json!({"later": {"policy": "hybrid"}});
        self.stage.apply(&changed).await?;
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
        ensure!(self.stage.pod_instance(NAMESPACE, CLUSTER).await? == before, "the broker was restarted");
        self.figures.add(
            "operator uninstalled and installed again: CRDs and brokers are kept, and a new pod starts meanwhile",
        );
        Ok(())
    }

    /// Deletes the CRDs, with all clusters and topics. `helm upgrade` restores the CRDs.
    async fn crds(&self, id: &str, volume: &str, ledger: &std::path::Path) -> Result<()> {
        self.create_topics().await?;
        self.stage.delete_crds().await?;
        self.stage.wait_deleted(NAMESPACE, "statefulset", &format!("{CLUSTER}-main"), LIMIT).await?;
        self.stage.install_operator().await?;
        until("the CRDs are established", s(60), || async {
            for crd in CRDS {
                let crd = self.stage.api.get("crd", "", crd).await?;
                let established = crate::stage::api::condition(&crd, "Established");
                ensure!(established.status == "True", "Established is {established}");
            }
            Ok(())
        })
        .await?;
        self.recreate(id, volume, ledger).await?;
        self.figures.add(
            "CRDs with their objects deleted: helm upgrade restores them, and the old records are served",
        );
        Ok(())
    }

    /// With `deletionPolicy: Delete`, the PersistentVolumeClaims are deleted with the cluster.
    async fn with_its_volume(&self) -> Result<()> {
        const SECOND: &str = "e2e-deletion-second";
        self.stage.namespace(SECOND).await?;
        self.stage.volume(2).await?;
        let mut cluster = manifest::cluster(SECOND, "brief");
        cluster["spec"]["deletionPolicy"] = json!("Delete");
        self.stage.apply(&cluster).await?;
        let ready = self.stage.wait_ready(SECOND, "brief", s(90)).await?;
        ensure!(number(&ready, "/status/observedGeneration") > 0, "no generation");
        self.stage.delete(SECOND, "chronikcluster", "brief", LIMIT).await?;
        self.stage.wait_deleted(SECOND, "pvc", "data-brief-main-0", LIMIT).await?;
        self.figures.add("deletionPolicy Delete: the PersistentVolumeClaim is deleted with the cluster");
        self.stage.delete_namespace(SECOND).await
    }

    /// Two clusters need the same claim. The one without it already has an id, and must not take it when the other is deleted.
    async fn colliding_names(&self) -> Result<()> {
        const NAMESPACE: &str = "e2e-deletion-collision";
        const CLAIM: &str = "data-kafka-eu-main-0";
        self.stage.namespace(NAMESPACE).await?;
        self.stage.volume(2).await?;
        let mut owner = manifest::cluster(NAMESPACE, "kafka");
        owner["spec"]["pools"][0]["name"] = json!("eu-main");
        self.stage.apply(&owner).await?;
        self.stage.wait_ready(NAMESPACE, "kafka", s(90)).await?;

        let mut other = manifest::cluster(NAMESPACE, "kafka-eu");
        other["spec"]["deletionPolicy"] = json!("Delete");
        self.stage.apply(&other).await?;
        // As if both had been applied at once, before the claim existed.
        let id = json!({"status": {"clusterId": "AAAAAAAAAAAAAAAAAAAAAQ"}}).to_string();
        let patch =
            ["patch", "chronikcluster", "kafka-eu", "--subresource=status", "--type=merge", "-p", &id];
        self.stage.kubectl(&[&["-n", NAMESPACE], &patch[..]].concat()).await?;
        self.stage.delete(NAMESPACE, "chronikcluster", "kafka", LIMIT).await?;
        self.stage.wait_deleted(NAMESPACE, "pod", "kafka-eu-main-0", LIMIT).await?;

        other["spec"]["config"] = json!({"num.partitions": "2"});
        self.stage.apply(&other).await?;
        until("the conflict, for the changed spec", s(60), || async {
            let cluster = self.stage.api.get("chronikcluster", NAMESPACE, "kafka-eu").await?;
            let ready = crate::stage::api::condition(&cluster, "Ready");
            ensure!(number(&cluster, "/status/observedGeneration") == 2, "{}", cluster["status"]);
            ensure!(ready.reason == "VolumeConflict" && ready.message.contains(CLAIM), "Ready is {ready}");
            Ok(())
        })
        .await?;
        ensure!(
            self.stage.api.find("statefulset", NAMESPACE, "kafka-eu-main").await?.is_none(),
            "it is mounted"
        );

        self.stage.delete(NAMESPACE, "chronikcluster", "kafka-eu", LIMIT).await?;
        let claim = self.stage.api.get("pvc", NAMESPACE, CLAIM).await?;
        let metadata = &claim["metadata"];
        ensure!(
            metadata["deletionTimestamp"].is_null() && metadata["ownerReferences"].is_null(),
            "{metadata}"
        );
        self.figures
            .add("colliding names: the retained claim of the other cluster is neither mounted nor deleted");
        self.stage.delete_namespace(NAMESPACE).await
    }

    /// Two operator replicas that watch only one namespace. A cluster that is deleted and recreated at once waits until
    /// its old volume is deleted. The namespace can be deleted although it has a topic with a finalizer.
    async fn single_namespace(&self) -> Result<()> {
        const WATCHED: &str = "e2e-deletion-watched";
        self.stage.namespace(WATCHED).await?;
        let watched = format!("watchNamespaces={{{WATCHED}}}");
        self.stage.install_operator_with(&["--set", &watched, "--set", "replicaCount=2"]).await?;
        const UNWATCHED: &str = "e2e-deletion-unwatched";
        self.stage.namespace(UNWATCHED).await?;
        self.stage.apply(&manifest::cluster(UNWATCHED, "alone")).await?;
        let mut cluster = manifest::cluster(WATCHED, "again");
        cluster["spec"]["deletionPolicy"] = json!("Delete");
        self.stage.volume(2).await?;
        self.stage.apply(&cluster).await?;
        let first = self.stage.wait_ready(WATCHED, "again", s(90)).await?;
        self.stage.volume(2).await?;
        self.stage.kubectl(&["-n", WATCHED, "delete", "chronikcluster", "again"]).await?;
        self.stage.apply(&cluster).await?;
        let second = self.stage.wait_ready(WATCHED, "again", s(120)).await?;
        for field in ["/status/clusterId", "/status/brokers/0/diskUUID"] {
            let [first, second] = [&first, &second].map(|cluster| text(cluster, field));
            ensure!(!second.is_empty() && first != second, "{field} was {first} and is {second}");
        }
        let spec = json!({"deletionPolicy": "Delete"});
        self.stage.apply(&manifest::topic(WATCHED, "again", "goes", &spec)).await?;
        self.stage.wait_topic_ready(WATCHED, "goes", s(30)).await?;
        self.stage.delete("", "namespace", WATCHED, LIMIT).await?;
        until("a status that says that nobody watches the namespace", s(60), || async {
            let alone = self.stage.api.get("chronikcluster", UNWATCHED, "alone").await?;
            let ready = crate::stage::api::condition(&alone, "Ready");
            ensure!(ready.reason == "NotWatched" && ready.message.contains(WATCHED), "Ready is {ready}");
            Ok(())
        })
        .await?;
        self.stage.delete_namespace(UNWATCHED).await?;
        self.figures.add(
            "one watched namespace: a cluster recreated at once has a new volume; the namespace can be deleted",
        );
        self.stage.install_operator().await
    }
}
