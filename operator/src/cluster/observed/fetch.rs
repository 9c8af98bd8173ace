//! Reads the observed state: Kubernetes objects from the API server (never from a cache), then the brokers' admin API.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ListParams};
use kube::{Client, Error, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::facts::{Answers, Facts, PodFacts};
use super::foreign_claims;
use crate::broker::admin::{Admin, Readiness};
use crate::broker::tls::OperatorTls;
use crate::cluster::names::{CLUSTER_LABEL, Names, TOKEN_KEY};
use crate::cluster::{gateway, names};
use crate::context::Context;
use crate::crd::ChronikCluster;
use crate::metrics::Metrics;

/// Reads the Kubernetes objects that a reconciliation of this cluster decides on. Nodes, volumes and the brokers' answers
/// are missing yet.
pub async fn objects(ctx: &Context, cluster: &ChronikCluster, names: &Names) -> Result<Facts, Error> {
    let client = &ctx.client;
    // The claims are read after the pods, so that those of a pod with a node are seen bound.
    let pods = labelled::<Pod>(client, names).await?;
    let (stateful_sets, claims, services, config_map, network_policy, secret, storage_classes) = tokio::try_join!(
        labelled::<StatefulSet>(client, names),
        volume_claims(client, cluster, names),
        labelled::<Service>(client, names),
        async { api::<ConfigMap>(client, names).get_opt(&names.config()).await },
        async { api::<NetworkPolicy>(client, names).get_opt(&names.brokers()).await },
        async { api::<Secret>(client, names).get_opt(&names.token()).await },
        all::<StorageClass>(client),
    )?;

    let mut facts = Facts {
        stateful_sets,
        claims,
        services,
        config_map,
        network_policy,
        storage_classes,
        token: secret.as_ref().and_then(admin_token),
        token_metadata: secret.map(|secret| secret.metadata),
        ..Facts::default()
    };

    // Unrelated pods may carry this cluster's labels, and so may those of an earlier cluster with the same name.
    let uid = cluster.uid().unwrap_or_default();
    let is_broker = |pod: &str| cluster.spec.pools.iter().any(|pool| names.broker_of(pool, pod).is_some());
    let ours = |name: &String, pod: &Pod| is_broker(name) && !facts.is_left_over(&uid, pod);
    facts.pods = pods.into_iter().filter(|(name, pod)| ours(name, pod)).collect();
    // Claims of another cluster are taken out of `facts.claims`, so that nothing annotates, resizes or deletes them.
    facts.claim_conflicts = foreign_claims::remove(cluster, names, &mut facts);

    facts.service_account = api::<ServiceAccount>(client, names).get_opt(&names.brokers()).await?;
    facts.tls_routes = gateway::fetch(client, cluster, names, &facts.services).await?;
    Ok(facts)
}

pub fn api<K>(client: &Client, names: &Names) -> Api<K>
where
    K: Resource<Scope = kube::core::NamespaceResourceScope>,
    K::DynamicType: Default,
{
    Api::namespaced(client.clone(), &names.namespace)
}

/// The cluster's objects of one kind, by name.
async fn labelled<K>(client: &Client, names: &Names) -> Result<BTreeMap<String, K>, Error>
where
    K: Resource<Scope = kube::core::NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    K::DynamicType: Default,
{
    let mine = ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", names.cluster));
    let found = api::<K>(client, names).list(&mine).await?;
    Ok(found.into_iter().map(|object| (object.name_any(), object)).collect())
}

/// The PersistentVolumeClaims of the brokers, by label and by name: the StatefulSet also uses one without our label.
async fn volume_claims(
    client: &Client,
    cluster: &ChronikCluster,
    names: &Names,
) -> Result<BTreeMap<String, PersistentVolumeClaim>, Error> {
    let mut found = labelled::<PersistentVolumeClaim>(client, names).await?;
    let api = api::<PersistentVolumeClaim>(client, names);
    for (broker, pool) in names::brokers(cluster) {
        for name in names.claims(pool, broker) {
            if !found.contains_key(&name)
                && let Some(claim) = api.get_opt(&name).await?
            {
                found.insert(name, claim);
            }
        }
    }
    Ok(found)
}

/// All objects of a kind without namespaces. `None` if the operator has no permission to read them.
async fn all<K>(client: &Client) -> Result<Option<BTreeMap<String, K>>, Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    match Api::<K>::all(client.clone()).list(&ListParams::default()).await {
        Ok(found) => Ok(Some(found.into_iter().map(|object| (object.name_any(), object)).collect())),
        Err(Error::Api(status)) if status.is_forbidden() => Ok(None),
        Err(e) => Err(e),
    }
}

fn admin_token(secret: &Secret) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(TOKEN_KEY)?;
    let token = String::from_utf8(bytes.0.clone()).ok()?.trim().to_string();
    Some(token).filter(|token| !token.is_empty())
}

/// Calls the admin API of every broker that has an address, concurrently. This may take as long as the time limits of the
/// calls.
pub async fn ask_brokers(
    metrics: &Arc<Metrics>,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> BTreeMap<i32, Answers> {
    let calls = names::brokers(cluster).into_iter().filter_map(|(broker, pool)| {
        let admin = admin(metrics, facts.pods.get(&names.pod(&pool.name, broker))?, facts)?;
        Some(async move { (broker, ask_broker(&admin, broker).await) })
    });
    let mut answers: BTreeMap<i32, Answers> = join_all(calls).await.into_iter().collect();
    // For a broker that does not respond, ask another one whether it may be restarted.
    let other = names::brokers(cluster).into_iter().find_map(|(broker, pool)| {
        answers.get(&broker)?.identity.as_ref()?;
        admin(metrics, facts.pods.get(&names.pod(&pool.name, broker))?, facts)
    });
    if let Some(other) = other {
        for (broker, answers) in &mut answers {
            if answers.pre_restart.is_none() {
                answers.pre_restart = Some(other.pre_restart(*broker).await.map_err(|e| e.to_string()));
            }
        }
    }
    answers
}

/// A client for a broker's admin API, if its container is running. A pod that is being deleted is not called: nobody
/// responds at its address once it is gone, and the new pod would have to wait until the calls have timed out.
pub fn admin(metrics: &Arc<Metrics>, pod: &Pod, facts: &Facts) -> Option<Admin> {
    let address: IpAddr = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
    let found = PodFacts::of(pod);
    let is_running = found.not_running.is_none() && !found.terminating;
    let token = facts.token.as_ref()?;
    let tls = if found.peer_tls.is_on() { Some(facts.tls.clone()?) } else { None };
    is_running.then(|| Admin::new(metrics.clone(), address, token, tls))
}

/// The pods of the running brokers with clients for their admin API, the ready ones first.
pub async fn running_brokers(ctx: &Context, cluster: &ChronikCluster) -> Result<Vec<(Pod, Admin)>, Error> {
    let mut facts = objects(ctx, cluster, &Names::of(cluster, &ctx.options.cluster_domain)).await?;
    if facts.pods.values().any(|pod| PodFacts::of(pod).peer_tls.is_on()) {
        facts.tls = OperatorTls::of(ctx, cluster).await.ok().map(Arc::new);
    }
    let running =
        facts.pods.values().filter_map(|pod| Some((pod.clone(), admin(&ctx.metrics, pod, &facts)?)));
    let mut brokers: Vec<(Pod, Admin)> = running.collect();
    brokers.sort_by_key(|(pod, _)| !PodFacts::of(pod).ready);
    Ok(brokers)
}

/// A starting broker also lists the steps that it has not reached. They would hide the step in which it is waiting.
fn without_later_steps(mut readiness: Readiness) -> Readiness {
    let has_cause = |reason: &String| !reason.ends_with(": not yet");
    if readiness.reasons.iter().any(has_cause) {
        readiness.reasons.retain(has_cause);
    }
    readiness
}

async fn ask_broker(admin: &Admin, broker: i32) -> Answers {
    let (readiness, identity) = tokio::join!(admin.readiness(), admin.identity());
    let readiness = readiness.map(without_later_steps);
    let identity = identity.ok();
    if identity.is_none() {
        // The broker does not serve `/v1` until it has started: further calls would fail, too.
        return Answers { readiness: readiness.ok(), ..Answers::default() };
    }
    let (cluster, pre_restart, post_restart) =
        tokio::join!(admin.cluster(), admin.pre_restart(broker), admin.post_restart(broker));
    Answers {
        readiness: readiness.ok(),
        identity,
        cluster: cluster.ok(),
        pre_restart: Some(pre_restart.map_err(|e| e.to_string())),
        post_restart: Some(post_restart.map_err(|e| e.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::observed::facts::testing::{container, pod};

    #[test]
    fn a_pod_that_is_being_deleted_is_not_called() {
        let metrics = Arc::new(Metrics::default());
        let facts = Facts { token: Some("t".into()), ..Facts::default() };
        let mut running = pod(container(json!({"running": {}})));
        assert!(admin(&metrics, &running, &facts).is_some());
        running.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        assert!(admin(&metrics, &running, &facts).is_none());
        assert!(admin(&metrics, &pod(container(json!({"waiting": {"reason": "x"}}))), &facts).is_none());
    }
}
