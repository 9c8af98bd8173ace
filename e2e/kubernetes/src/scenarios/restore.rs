//! A cluster with a tier is deleted under load, with its volumes, and a new one is restored from YAML alone.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::CommittedOffset;
use chronik_rig::conda::SEAWEEDFS;
use chronik_rig::proxy::Proxy;
use chronik_rig::s3::{BUCKET, KEYS, S3};
use k8s_openapi::jiff::Timestamp;
use rustix::thread::move_into_link_name_space;
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::text;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::load::LoadSpec;
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest, took};

const NAMESPACE: &str = "e2e-restore";
/// In each pod.
const ENDPOINT: &str = "127.0.0.1:8333";
const TOPIC: &str = "kept";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    // A run that fails leaves its store for examination.
    let dir = stage.out.join("s3");
    let store = S3::start(&SEAWEEDFS.program(&stage.root)?, &dir, None)?;
    tokio::select! {
        result = lose_and_restore(stage, figures) => result?,
        result = forward_from_pods(stage, &store) => result?,
    }
    drop(store);
    std::fs::remove_dir_all(dir)?;
    stage.delete_namespace(NAMESPACE).await
}

/// Makes the store reachable on the loopback interface of each pod. Returns only with an error.
async fn forward_from_pods(stage: &Stage, store: &S3) -> Result<()> {
    let mut proxies = BTreeMap::new();
    loop {
        for pod in stage.api.list("pod", NAMESPACE, None).await? {
            let uid = text(&pod, "/metadata/uid");
            // The container runtime's process may be in another namespace.
            let is_broker = |pid: &u32| {
                std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.starts_with(b"chronik"))
            };
            let mut processes = stage.kubernetes.processes_of_pod(uid).into_iter().filter(is_broker);
            let network = processes.find_map(|pid| File::open(format!("/proc/{pid}/ns/net")).ok());
            let Some(network) = network.filter(|_| !proxies.contains_key(uid)) else {
                continue;
            };
            // Only this thread enters the namespace.
            let bind = std::thread::spawn(move || {
                move_into_link_name_space(network.as_fd(), None)?;
                TcpListener::bind(ENDPOINT)
            });
            let listener = bind.join().ok().context("a panic")??;
            proxies.insert(uid.to_owned(), Proxy::start(listener, &store.address, Duration::ZERO)?);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn three_brokers(name: &str) -> Value {
    let mut cluster = manifest::cluster(NAMESPACE, name);
    let spec = &mut cluster["spec"];
    (spec["pools"][0]["replicas"], spec["deletionPolicy"]) = (json!(3), json!("Delete"));
    spec["tier"] = json!({
        "url": format!("s3://{BUCKET}"), "endpoint": format!("http://{ENDPOINT}"), "secretName": "keys", "allTopics": true,
    });
    spec["config"] = json!({"chronik.tier.upload.interval.ms": 2000, "offsets.topic.num.partitions": 5});
    cluster
}

async fn lose_and_restore(stage: &Stage, figures: &Figures) -> Result<()> {
    let old = Cluster { stage, namespace: NAMESPACE, name: "old" };
    stage.volumes("local", &[1, 2, 3, 1, 2, 3]).await?;
    old.create(&three_brokers(old.name)).await?;
    old.wait_settled().await?;
    stage.wait_condition(NAMESPACE, old.name, "TierHealthy", "False", "Failing", LIMIT).await?;
    let keys = json!({"name": "keys", "namespace": NAMESPACE});
    stage.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": keys, "stringData": BTreeMap::from(KEYS)})).await?;
    let topic = json!({"topicName": TOPIC, "partitions": 3, "tiered": true});
    stage.apply(&manifest::topic(NAMESPACE, old.name, "of-old", &topic)).await?;
    stage.wait_topic_ready(NAMESPACE, "of-old", LIMIT).await?;

    let bootstrap = old.bootstrap("outside").await?;
    until("a topic", LIMIT, || kafka::auto_create_topic(&bootstrap, "busy")).await?;
    let spec = |topic: &str| LoadSpec {
        bootstrap: bootstrap.clone(),
        topic: topic.into(),
        rate: 1000,
        acks: "all",
        idempotent: true,
    };
    let (load, busy) = (
        stage.start_external_load(TOPIC, &spec(TOPIC)).await?,
        stage.start_external_load("busy", &spec("busy")).await?,
    );
    stage.wait_condition(NAMESPACE, old.name, "TierHealthy", "True", "Working", LIMIT).await?;
    let ledger = load.ledger.clone();
    ensure!(load.finish().await?.is_good(), "the load has failed");
    let offsets = [CommittedOffset { topic: TOPIC.into(), partition: 1, offset: 77 }];
    until("a commit", LIMIT, || async {
        Ok(kafka::connect(&bootstrap).await?.commit("readers", &offsets).await?)
    })
    .await?;

    let since = Timestamp::now().strftime("%F %T%.3f").to_string();
    let list = "exec old-main-0 -- chronik tier clusters --config /etc/chronik/config/broker.yaml --json";
    let id = until("the recovery point", LIMIT, || async {
        let clusters: Value = serde_json::from_str(
            &stage.kubectl(&Vec::from_iter(["-n", NAMESPACE].into_iter().chain(list.split(' ')))).await?,
        )?;
        ensure!(text(&clusters, "/0/recovery_point") > since.as_str(), "{clusters}");
        Ok(text(&clusters, "/0/cluster").to_owned())
    })
    .await?;
    let before_mistake = Timestamp::now();
    let wrong = [CommittedOffset { topic: TOPIC.into(), partition: 1, offset: 0 }];
    until("a wrong commit", LIMIT, || async {
        Ok(kafka::connect(&bootstrap).await?.commit("readers", &wrong).await?)
    })
    .await?;
    stage.delete(NAMESPACE, "chronikcluster", old.name, LIMIT).await?;
    until("no volumes", LIMIT, || async {
        old.list("pvc").await?.is_empty().then_some(()).context("some are left")
    })
    .await?;
    drop(busy);

    let (new, begun) = (Cluster { name: "new", ..old }, Instant::now());
    let mut restored = three_brokers(new.name);
    restored["spec"]["restoreFrom"] = json!(id);
    restored["spec"]["restoreAt"] = json!(before_mistake.to_string());
    restored["spec"]["restoreChoice"] = json!("Newest");
    stage.apply(&restored).await?;
    new.wait_settled().await?;
    figures.add(format!("from the YAML to three restored brokers in sync: {}", took(begun)));
    let bootstrap = new.bootstrap("outside").await?;
    let report = stage.verify(&bootstrap, &ledger).await?;
    ensure!(report.is_good(), "after the restore: {report}");
    figures.add(format!("after the restore: {report}"));
    let found = until("the offsets", LIMIT, || async {
        Ok(kafka::connect(&bootstrap).await?.committed("readers").await?)
    })
    .await?;
    ensure!(found == offsets, "the group has the offsets {found:?}");
    stage.apply(&manifest::topic(NAMESPACE, new.name, "of-new", &topic)).await?;
    stage.wait_topic_ready(NAMESPACE, "of-new", LIMIT).await?;
    kafka::produce(&bootstrap, "busy", 1).await?;
    change_spec(&new).await?;
    mistype_store(&new, &three_brokers(new.name)).await
}

/// Neither a restore that comes too late nor the removal of the tier restarts a broker, and both are reported.
async fn change_spec(cluster: &Cluster<'_>) -> Result<()> {
    let reports = |kind: &'static str, status: &'static str, reason: &'static str| {
        cluster.stage.wait_condition(NAMESPACE, cluster.name, kind, status, reason, LIMIT)
    };
    reports("Restored", "True", "Restored").await?;
    let brokers = cluster.instances().await?;
    cluster.patch(json!({"restoreFrom": "another"})).await?;
    reports("Degraded", "True", "RestoreIgnored").await?;
    reports("Ready", "True", "Ready").await?;
    cluster
        .patch(json!({"tier": null, "restoreFrom": null, "restoreAt": null, "restoreChoice": null}))
        .await?;
    reports("Ready", "False", "TierInUse").await?;
    reports("ConfigApplied", "False", "TierInUse").await?;
    cluster.still_runs(&brokers).await
}

/// The cluster is deleted, and is created again on its retained claims with a mistyped store.
async fn mistype_store(cluster: &Cluster<'_>, manifest: &Value) -> Result<()> {
    let (stage, tier) = (cluster.stage, &manifest["spec"]["tier"]);
    cluster.patch(json!({"tier": tier, "deletionPolicy": "Retain"})).await?;
    cluster.wait_settled().await?;
    stage.delete(NAMESPACE, "chronikcluster", cluster.name, LIMIT).await?;
    until("only the claims are left", LIMIT, || async {
        ensure!(cluster.list("pod").await?.is_empty() && cluster.list("configmap").await?.is_empty());
        Ok(())
    })
    .await?;

    let mut mistyped = manifest.clone();
    mistyped["spec"]["tier"]["url"] = json!(format!("{}/typo", text(tier, "/url")));
    stage.apply(&mistyped).await?;
    stage.wait_condition(NAMESPACE, cluster.name, "Degraded", "True", "TierInUse", LIMIT).await?;
    ensure!(cluster.list("pod").await?.is_empty(), "a broker has started with another store");

    stage.apply(manifest).await?;
    stage.wait_condition(NAMESPACE, cluster.name, "TierHealthy", "True", "Working", LIMIT).await?;
    Ok(())
}
