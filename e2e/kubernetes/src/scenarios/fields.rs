//! Fields that fit a cluster into its surroundings take effect: load balancers, the pod template, default resources.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{condition, text};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::{s, until};
use crate::stage::{BROKER_IMAGE, Stage, kafka, manifest};
use chronik_failover::client::smoke::produce_consume;

const NAMESPACE: &str = "e2e-fields";
const CLUSTER: &str = "fitted";
const USER: u32 = 20002;
/// The last part of each Service's name, and the address of its load balancer. kube-proxy forwards such addresses by itself.
/// These have a route, and Kubernetes would assign them last.
const BALANCERS: [(&str, &str); 3] =
    [("0", "10.96.0.200"), ("1", "10.96.0.201"), ("bootstrap", "10.96.0.210")];

fn fitted() -> Value {
    let mut cluster = manifest::cluster(NAMESPACE, CLUSTER);
    let spec = &mut cluster["spec"];
    spec["listeners"][1]["type"] = json!("loadbalancer");
    spec["listeners"][1]["bootstrapAnnotations"] = json!({"host": "kafka-bootstrap"});
    spec["listeners"][1]["brokerAnnotations"] = json!({"host": "kafka-{brokerId}"});
    spec["serviceAccountAnnotations"] = json!({"role": "kafka"});
    spec["logLevel"] = json!("warn");
    spec["pools"][0] = json!({
        "name": "main", "replicas": 2, "storage": {"storageClassName": "local", "size": "10Gi"},
        "podTemplate": {
            "env": [{"name": "TEAM", "value": "kafka"}],
            "volumes": [{"name": "scratch", "emptyDir": {}}],
            "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
            "sidecars": [{
                "name": "agent", "image": "localhost/pause:1", "ports": [{"containerPort": 9100}],
                "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": true}],
            }],
            "initContainers": [{"name": "prepare", "image": BROKER_IMAGE, "command": ["chronik", "--version"]}],
            "dnsPolicy": "ClusterFirst",
            "dnsConfig": {"options": [{"name": "attempts", "value": "4"}]},
            "schedulerName": "default-scheduler",
            "securityContext": {"runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER},
            "livenessProbe": {"failureThreshold": 12},
        },
    });
    cluster
}

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    stage.volumes("local", &[1, 2]).await?;
    cluster.create(&fitted()).await?;
    load_balancers(cluster, figures).await?;
    for id in 0..2 {
        let name = format!("{CLUSTER}-main-{id}");
        check_pod(cluster, &name).await.context(name)?;
    }
    let brokers = format!("{CLUSTER}-brokers");
    let account = stage.api.get("serviceaccount", NAMESPACE, &brokers).await?;
    ensure!(account["metadata"]["annotations"]["role"] == "kafka", "the ServiceAccount is {account}");
    stage.api.get("pdb", NAMESPACE, &brokers).await?;
    cluster.patch(json!({"disruptionBudget": {"enabled": false}})).await?;
    stage.wait_deleted(NAMESPACE, "pdb", &brokers, LIMIT).await?;
    figures.add("the brokers run with the user, environment, volume, containers, DNS options and log level of the spec");
    stage.delete_namespace(NAMESPACE).await
}

/// Assigns addresses as a cloud's controller would.
async fn load_balancers(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let ready = until("a condition that names the load balancer", LIMIT, || async {
        let ready = condition(&cluster.object().await?, "Ready");
        ensure!(ready.status == "False" && ready.message.contains("load balancer"), "Ready is {ready}");
        Ok(ready)
    });
    figures.add(format!("without addresses: Ready is {}", ready.await?));
    for (suffix, ip) in BALANCERS {
        let name = format!("{CLUSTER}-outside-{suffix}");
        let service = until(&name, LIMIT, || cluster.stage.api.get("service", NAMESPACE, &name)).await?;
        ensure!(
            text(&service, "/metadata/annotations/host") == format!("kafka-{suffix}"),
            "the Service is {service}"
        );
        let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}}).to_string();
        cluster.kubectl(&["patch", "service", &name, "--subresource=status", "-p", &status]).await?;
    }
    cluster.wait_settled().await?;
    let bootstrap = cluster.bootstrap("outside").await?;
    let brokers = kafka::connect(&bootstrap).await?.cluster(Some(&[])).await?.brokers;
    let addresses: Vec<String> =
        brokers.into_values().map(|broker| broker.address).chain([bootstrap.clone()]).collect();
    ensure!(
        addresses == BALANCERS.map(|(_, ip)| format!("{ip}:9094")),
        "clients get the addresses {addresses:?}"
    );
    produce_consume(&bootstrap, "balanced", 100, s(10)).await?;
    figures.add(format!("client at the load balancer {bootstrap}: records written and read back"));
    Ok(())
}

async fn check_pod(cluster: Cluster<'_>, name: &str) -> Result<()> {
    let pod = cluster.stage.api.get("pod", NAMESPACE, name).await?;
    let container = &pod["spec"]["containers"][0];
    let (requests, probe) = (&container["resources"]["requests"], &container["livenessProbe"]);
    ensure!(*requests == json!({"cpu": "250m", "memory": "1Gi"}), "the default requests are {requests}");
    ensure!(probe["failureThreshold"] == 12, "the liveness probe is {probe}");
    let [prepare, sidecar] = [0, 1].map(|index| &pod["status"]["initContainerStatuses"][index]);
    ensure!(prepare["state"]["terminated"]["exitCode"] == 0, "the init container's status is {prepare}");
    ensure!(sidecar["state"]["running"].is_object(), "the sidecar's status is {sidecar}");
    let log = cluster.kubectl(&["logs", name]).await?;
    ensure!(!log.contains(" INFO "), "the log level is not warn:\n{log}");

    // The image has no shell that could look from inside.
    let processes = cluster.stage.kubernetes.processes_of_pod(text(&pod, "/metadata/uid"));
    let process = PathBuf::from(format!("/proc/{}", processes.first().context("no process")?));
    ensure!(process.metadata()?.uid() == USER, "it runs as another user");
    let resolver = std::fs::read_to_string(process.join("root/etc/resolv.conf"))?;
    ensure!(resolver.contains("attempts:4"), "its resolv.conf is {resolver}");
    ensure!(std::fs::read_to_string(process.join("environ"))?.contains("TEAM=kafka"), "TEAM is not set");
    ensure!(
        std::fs::read_to_string(process.join("mounts"))?.contains(" /scratch "),
        "/scratch is not mounted"
    );
    Ok(())
}
