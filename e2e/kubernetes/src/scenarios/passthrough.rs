//! Ingresses, Routes and TLSRoutes follow their listener. No controller for them runs here, so the test goes where they point.

use anyhow::{Result, ensure};
use chronik_base_tls::{Role, Settings, Tls};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::Figures;
use crate::stage::api::{items, text};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-passthrough";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "behind" };
    let mut object = manifest::cluster(NAMESPACE, cluster.name);
    object["spec"]["listeners"][1] = json!({
        "name": "outside", "port": 9094, "type": "ingress", "tls": {},
        "hostTemplate": "kafka-{brokerId}.test", "bootstrapHost": "kafka.test",
    });
    stage.apply(&manifest::any_kind("route.openshift.io", "Route", "routes")).await?;
    let mut tls_routes = manifest::any_kind("gateway.networking.k8s.io", "TLSRoute", "tlsroutes");
    // Kubernetes requires this in its own API groups.
    tls_routes["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "unapproved, for a test"});
    stage.apply(&tls_routes).await?;
    stage.volume(2).await?;
    cluster.create(&object).await?;
    follow(cluster, "/spec/rules/0/host", "/spec/rules/0/http/paths/0/backend/service/name").await?;
    object["spec"]["listeners"][1]["type"] = json!("route");
    stage.apply(&object).await?;
    follow(cluster, "/spec/host", "/spec/to/name").await?;
    object["spec"]["listeners"][1]["type"] = json!("tlsroute");
    object["spec"]["listeners"][1]["parentRefs"] = json!([{"name": "public"}]);
    stage.apply(&object).await?;
    accept(cluster).await?;
    follow(cluster, "/spec/hostnames/0", "/spec/rules/0/backendRefs/0/name").await?;
    cluster.patch(json!({"listeners": [manifest::listeners()[0]]})).await?;
    until("the TLSRoutes deleted", LIMIT, || async {
        ensure!(objects(cluster).await?.is_empty(), "not yet");
        Ok(())
    })
    .await?;
    figures.add(
        "Ingresses, Routes, then TLSRoutes lead to certificates for their hosts, and go with their listener",
    );
    stage.delete_namespace(NAMESPACE).await
}

async fn objects(cluster: Cluster<'_>) -> Result<Vec<Value>> {
    let list =
        serde_json::from_str(&cluster.kubectl(&["get", "ingresses,routes,tlsroutes", "-o", "json"]).await?)?;
    Ok(items(&list, "/items").to_vec())
}

/// Accepts the TLSRoutes as a Gateway's controller would.
async fn accept(cluster: Cluster<'_>) -> Result<()> {
    cluster.stage.wait_condition(NAMESPACE, cluster.name, "Ready", "False", "RoutePending", LIMIT).await?;
    let answer =
        json!({"parentRef": {"name": "public"}, "conditions": [{"type": "Accepted", "status": "True"}]});
    let status = json!({"status": {"parents": [answer]}}).to_string();
    for name in ["behind-outside-0", "behind-outside-bootstrap"] {
        cluster.kubectl(&["patch", "tlsroute", name, "--type=merge", "-p", &status]).await?;
    }
    Ok(())
}

/// `host` and `service` point to these fields of the objects.
async fn follow(cluster: Cluster<'_>, host: &str, service: &str) -> Result<()> {
    cluster.wait_ready().await?;
    let (bootstrap, objects) = (cluster.bootstrap("outside").await?, objects(cluster).await?);
    ensure!(bootstrap == "kafka.test:443", "the bootstrap address is {bootstrap}");
    ensure!(
        objects.iter().map(|object| text(object, host)).eq(["kafka-0.test", "kafka.test"]),
        "{objects:?}"
    );
    let trust = [(
        "ssl.truststore.certificates".to_owned(),
        cluster.stage.secret(NAMESPACE, "behind-trust", "ca.crt").await?,
    )];
    let tls = Tls::new(Settings::new(&trust.into(), ""), Role::Client)?;
    for object in &objects {
        let service = cluster.stage.api.get("service", NAMESPACE, text(object, service)).await?;
        until(text(object, host), LIMIT, || async {
            let stream = TcpStream::connect((text(&service, "/spec/clusterIP"), 9094)).await?;
            Ok(tls.connect(text(object, host), stream).await?)
        })
        .await?;
    }
    Ok(())
}
