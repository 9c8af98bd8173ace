//! Reads the Kubernetes objects of a cluster from the API server, never from a cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::core::Expression;
use kube::{Error, ResourceExt};

use super::facts::{Facts, PodFacts};
use super::{foreign_claims, inventory};
use crate::broker::admin::Admin;
use crate::broker::tls::OperatorTls;
use crate::cluster::interface::{ApiServer, Kubernetes, Network, Object, Query};
use crate::cluster::names::{CLUSTER_LABEL, Names, TOKEN_KEY};
use crate::cluster::{gateway, names};
use crate::context::Context;
use crate::crd::ChronikCluster;

/// Reads the Kubernetes objects that a reconciliation of this cluster decides on. Nodes, volumes and the brokers' answers
/// are missing yet.
pub async fn objects(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    names: &Names,
) -> Result<Facts, Error> {
    // The claims are read after the pods, so that those of a pod with a node are seen bound.
    let pods = labelled::<Pod>(kubernetes, names).await?;
    let (config, brokers, token) = (names.config(), names.brokers(), names.token());
    let (stateful_sets, claims, services, config_map, network_policy, secret, storage_classes) = tokio::try_join!(
        labelled::<StatefulSet>(kubernetes, names),
        volume_claims(kubernetes, cluster, names),
        labelled::<Service>(kubernetes, names),
        kubernetes.get::<ConfigMap>(&config),
        kubernetes.get::<NetworkPolicy>(&brokers),
        kubernetes.get::<Secret>(&token),
        inventory::list::<StorageClass>(kubernetes, Query::default()),
    )?;
    let storage_classes = storage_classes.map(|page| by_name(page.items));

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

    facts.service_account = kubernetes.get::<ServiceAccount>(&brokers).await?;
    facts.tls_routes = gateway::fetch(kubernetes, cluster, names, &facts.services).await?;
    Ok(facts)
}

/// Selects the objects with the cluster's label.
pub fn of_cluster(names: &Names) -> Query {
    Query {
        labels: Expression::Equal(CLUSTER_LABEL.to_string(), names.cluster.clone()).into(),
        ..Query::default()
    }
}

pub fn by_name<K: ResourceExt>(objects: Vec<K>) -> BTreeMap<String, K> {
    objects.into_iter().map(|object| (object.name_any(), object)).collect()
}

/// The cluster's objects of one kind.
async fn labelled<K: Object>(
    kubernetes: &impl Kubernetes,
    names: &Names,
) -> Result<BTreeMap<String, K>, Error> {
    Ok(by_name(kubernetes.list(&of_cluster(names)).await?.items))
}

/// The PersistentVolumeClaims of the brokers, by label and by name: the StatefulSet also uses one without our label.
async fn volume_claims(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    names: &Names,
) -> Result<BTreeMap<String, PersistentVolumeClaim>, Error> {
    let mut found = labelled::<PersistentVolumeClaim>(kubernetes, names).await?;
    for (broker, pool) in names::brokers(cluster) {
        for name in names.claims(pool, broker) {
            if !found.contains_key(&name)
                && let Some(claim) = kubernetes.get(&name).await?
            {
                found.insert(name, claim);
            }
        }
    }
    Ok(found)
}

fn admin_token(secret: &Secret) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(TOKEN_KEY)?;
    let token = String::from_utf8(bytes.0.clone()).ok()?.trim().to_string();
    Some(token).filter(|token| !token.is_empty())
}

/// The pods of the running brokers with clients for their admin API, the ready ones first.
pub async fn running_brokers(ctx: &Context, cluster: &ChronikCluster) -> Result<Vec<(Pod, Admin)>, Error> {
    let names = Names::of(cluster, &ctx.options.cluster_domain);
    let mut facts = objects(&ApiServer { ctx, namespace: &names.namespace }, cluster, &names).await?;
    if facts.pods.values().any(|pod| PodFacts::of(pod).peer_tls.is_on()) {
        facts.tls = OperatorTls::of(ctx, cluster).await.ok().map(Arc::new);
    }
    let network = Network { metrics: ctx.metrics.clone() };
    let running =
        facts.pods.values().filter_map(|pod| Some((pod.clone(), network.admin(&facts.endpoint(pod)?))));
    let mut brokers: Vec<(Pod, Admin)> = running.collect();
    brokers.sort_by_key(|(pod, _)| !PodFacts::of(pod).ready);
    Ok(brokers)
}
