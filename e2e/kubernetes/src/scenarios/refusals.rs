//! Invalid manifests that the API server rejects, because of the schema or its CEL rules, with an error that gives the
//! reason; and YAML as people type it, which it accepts.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-refusals";

/// The JSON pointer to change in a manifest, a part of the expected error, and the invalid value.
type Case = (&'static str, &'static str, Value);

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    // The cluster is paused, so that the operator creates nothing and it needs no volume.
    let mut good = manifest::cluster(NAMESPACE, "good");
    good["spec"]["paused"] = json!(true);
    stage.apply(&good).await?;
    let topic = manifest::topic(
        NAMESPACE,
        "good",
        "topic",
        &json!({"partitions": 3, "replicas": 3, "minInSyncReplicas": 2}),
    );
    stage.apply(&topic).await?;

    // The cluster was never started, so its StorageClass can still change.
    stage.apply(&with(&good, "/spec/pools/0/storage/storageClassName", &json!("other"))).await?;
    stage.apply(&good).await?;

    let clusters: &[Case] = &[
        ("/spec/pools/0/storage/size", "the unit has no B", json!("20GB")),
        ("/spec/pools/0/resources/requests/memory", "requests.memory: Invalid value", json!("2GB")),
        ("/spec/pools/0/resources/limits", "should match", json!({"memory": "2GB"})),
        ("/spec/pools/0/storage/claimMetadata", "a key must look like", json!({"labels": {"a b": "c"}})),
        ("/spec/secretMetadata", "reserved for the operator", json!({"labels": {"chronik.io/cluster": "a"}})),
        ("/spec/config", "spec.config.log: Too many", json!({"log": {"retention.ms": 1}})),
        ("/spec/config", "use authorization", json!({"chronik.peer.tls": false})),
        ("/spec/listeners/0/tls", "listeners[0].tls", json!("yes")),
        ("/spec/listeners/0/tls", "listeners[0].tls", json!({"secretname": "a"})),
        ("/spec/listeners/0/tls", "tls.enabled: Unsupported value: false", json!({"enabled": false})),
        (
            "/spec/listeners/2",
            "needs encryption",
            json!({"name": "more", "port": 9000, "tls": false, "authentication": {"type": "tls"}}),
        ),
        ("/spec/pools/0/storage/size", "at least 1Gi", json!("10M")),
        ("/spec/pools/0/storage/walVolume", "walVolume cannot be added or removed", json!({"size": "1Gi"})),
        ("/spec/pools/0/replicas", "at least one replica with the role broker", json!(0)),
        ("/spec/pools/0/roles", "the roles of a pool cannot change", json!(["broker"])),
        ("/spec/pools/0/name", "cannot be renamed or removed", json!("renamed")),
        ("/spec/pools/0/resources/claims", "resources.claims is not supported", json!([{"name": "disk"}])),
        ("/spec/pools/0/firstBrokerId", "firstBrokerId cannot change", json!(7)),
        (
            "/spec/pools/1",
            "the broker ids of two pools overlap",
            json!({"name": "more", "storage": {"size": "1Gi"}}),
        ),
        ("/spec/defaultWalProfile", "defaultWalProfile must be", json!("nowhere")),
        ("/spec/walProfiles", "1 to 64 letters", json!({"no spaces": {"policy": "fixed"}})),
        ("/spec/config", "derives from other fields", json!({"chronik.data.dir": "/elsewhere"})),
        ("/spec/listeners/0/type", "must be of type internal", json!("nodeport")),
        ("/spec/listeners/1/port", "share a port", json!(9092)),
        ("/spec/config", "derives from other fields", json!({"chronik.peer.listener": "0.0.0.0:9000"})),
        ("/spec/listeners/0/portTemplate", "cannot be set for listeners of type internal", json!("9100")),
        ("/spec/listeners/0/firstNodePort", "for listeners of type nodeport", json!(32100)),
        ("/spec/listeners/1/portTemplate", "portTemplate in body should match", json!("{brokerId}*2")),
        ("/spec/listeners/1/loadBalancerClass", "for listeners of type loadbalancer", json!("cloud")),
        ("/spec/logLevel", "logLevel in body should match", json!("loud")),
        ("/spec/onNodeLost", "after in body should match", json!({"after": "soon"})),
        (
            "/spec/rollout",
            "start in body should match",
            json!({"maintenanceWindows": [{"start": "25:00", "end": "02:00"}]}),
        ),
        ("/spec/listeners/0/authentication", "needs encryption", json!({"type": "tls"})),
        (
            "/spec/listeners/0/authentication",
            "only be set for type tls",
            json!({"type": "scram-sha-512", "caSecretName": "a"}),
        ),
        ("/spec/listeners/0/authentication", "oauth must be set", json!({"type": "oauth"})),
        ("/spec/listeners/0/tls", "tls.secretName", json!({"secretName": "a", "extraNames": ["b"]})),
        (
            "/spec/listeners/2",
            "are reserved in a secured cluster",
            json!({"name": "operator", "port": 9000, "tls": {}}),
        ),
        ("/spec/config", "use authorization", json!({"authorizer.class.name": "a"})),
        ("/spec/listeners/1/type", "needs tls, bootstrapHost", json!("ingress")),
        ("/spec/nonsense", "unknown field", json!(true)),
    ];
    for (pointer, why, value) in clusters {
        stage.apply_rejected(&with(&good, pointer, value), why).await?;
    }
    let topics: [Case; 6] = [
        ("/spec/replicas", "must not be greater than replicas", json!(1)),
        ("/spec/config", "not both", json!({"min.insync.replicas": "2"})),
        ("/spec/partitions", "can only grow", json!(2)),
        ("/spec/topicName", "topicName cannot change", json!("another")),
        ("/spec/clusterRef/name", "clusterRef cannot change", json!("another")),
        ("/spec/config", "set by walProfile", json!({"chronik.wal.profile": "low"})),
    ];
    for (pointer, why, value) in &topics {
        stage.apply_rejected(&with(&topic, pointer, value), why).await?;
    }
    let mut named = manifest::cluster(NAMESPACE, "good");
    named["metadata"]["name"] = json!("a.name.with.dots");
    stage.apply_rejected(&named, "becomes part of DNS names").await?;

    named["metadata"]["name"] = json!("misplaced");
    stage.apply_rejected(&with(&named, "/spec/replicas", &json!(3)), "set replicas in a pool").await?;

    as_people_type_it(stage, &good, &topic).await?;
    // Valid changes are still accepted.
    let grown = with(&good, "/spec/pools/0/storage/size", &json!("11Gi"));
    stage.apply(&with(&grown, "/spec/pools/0/replicas", &json!(2))).await?;
    stage.apply(&with(&topic, "/spec/partitions", &json!(4))).await?;
    figures.add(format!(
        "{} invalid manifests rejected, each with the reason",
        clusters.len() + topics.len() + 2 + users(stage).await?
    ));
    stage.delete_namespace(NAMESPACE).await
}

/// The operator must be able to read all of this: it reports on the object, and carries `kubectl scale` out.
async fn as_people_type_it(stage: &Stage, good: &Value, topic: &Value) -> Result<()> {
    let mut typed = good.clone();
    typed["metadata"]["name"] = json!("typed");
    let spec = &mut typed["spec"];
    spec["config"] = json!({"auto.create.topics.enable": false, "log.cleaner.min.cleanable.ratio": 0.3, "authorizer.class.name": ""});
    spec["pools"][0]["resources"] = json!({"requests": {"cpu": 0.5, "memory": 1_000_000_000}});
    spec["listeners"][0]["tls"] = json!(false);
    spec["listeners"][1]["tls"] = json!(true);
    spec["listeners"][1]["portTemplate"] = json!(443);
    let more = json!({"name": "more", "port": 9000, "tls": {"enabled": true, "extraNames": ["a"]}});
    spec["listeners"].as_array_mut().into_iter().for_each(|listeners| listeners.push(more.clone()));
    let sidecar = json!({"name": "a", "image": "a", "resources": {"requests": {"cpu": 0.5}}});
    spec["pools"][0]["podTemplate"] = json!({"sidecars": [sidecar]});
    let created = stage.kubectl_with_input(&["create", "-o", "json", "-f", "-"], typed.to_string()).await?;
    let status = serde_json::from_str::<Value>(&created)?["status"].take();
    ensure!(status == json!({"observedGeneration": -1}), "the status of a new object is {status}");
    stage.kubectl(&["-n", NAMESPACE, "scale", "chronikcluster", "typed", "--replicas=3"]).await?;
    until("three replicas in the pool", s(30), || async {
        let found = stage.api.get("chronikcluster", NAMESPACE, "typed").await?;
        let is_moved = found["spec"]["pools"][0]["replicas"] == 3 && found["spec"]["replicas"].is_null();
        ensure!(is_moved && found["status"]["replicas"] == 3, "{found}");
        Ok(())
    })
    .await?;
    let mut several = with(&typed, "/spec/replicas", &json!(2));
    several = with(
        &several,
        "/spec/pools/1",
        &json!({"name": "more", "firstBrokerId": 100, "storage": {"size": "1Gi"}}),
    );
    stage.apply_rejected(&several, "has several pools").await?;
    let config = json!({"preallocate": false, "min.cleanable.dirty.ratio": 0.3, "cleanup.policy": ["compact", "delete"]});
    stage.apply(&with(topic, "/spec/config", &config)).await
}

/// Returns the number of cases.
async fn users(stage: &Stage) -> Result<usize> {
    let rule = json!({"resource": {"type": "topic", "name": "a"}, "operations": ["Read", "Write"]});
    let user = manifest::user(
        NAMESPACE,
        "good",
        "user",
        &json!({"authentication": {"type": "tls"}, "acls": [rule]}),
    );
    stage.apply(&user).await?;
    let cases: &[Case] = &[
        ("/metadata/name", "at most 64 characters", json!("a".repeat(65))),
        ("/metadata/name", "reserved for the Secrets", json!("good-trust")),
        ("/spec/userName", "userName cannot change", json!("another")),
        ("/spec/userName", "the name of one user", json!("*")),
        ("/spec/userName", "letters, digits", json!("CN=admin")),
        ("/spec/authentication/type", "authentication cannot change", json!("scram-sha-512")),
        ("/spec/authentication/passwordFrom", "cannot be set for type tls", json!({"name": "a", "key": "b"})),
        ("/spec/acls/0/resource/type", "a group has only", json!("group")),
        ("/spec/acls/0/resource", "need a name", json!({"type": "topic"})),
        ("/spec/acls/0/resource/name", "not a pattern", json!("app*")),
        ("/spec/acls/0/host", "host names never match", json!("localhost")),
    ];
    for (pointer, why, value) in cases {
        stage.apply_rejected(&with(&user, pointer, value), why).await?;
    }
    Ok(cases.len())
}

/// Returns the manifest with one field changed, or with one item appended to a list.
fn with(manifest: &Value, pointer: &str, value: &Value) -> Value {
    let mut changed = manifest.clone();
    if let Some((parent, field)) = pointer.rsplit_once('/') {
        match changed.pointer_mut(parent) {
            Some(Value::Object(object)) => drop(object.insert(field.to_owned(), value.clone())),
            Some(Value::Array(list)) => list.push(value.clone()),
            _ => {}
        }
    }
    changed
}

/// A wrong pointer would not change the manifest, so that the scenario would test nothing.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointers_change_the_manifest() {
        let cluster = manifest::cluster("n", "c");
        let pool = with(&cluster, "/spec/pools/0/replicas", &json!(2));
        assert_eq!(pool["spec"]["pools"][0]["replicas"], json!(2));
        let pools = with(&cluster, "/spec/pools/1", &json!({"name": "more"}));
        assert_eq!(pools["spec"]["pools"][1]["name"], json!("more"));
        assert_ne!(with(&cluster, "/spec/nonsense", &json!(1)), cluster);
    }
}
