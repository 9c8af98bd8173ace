//! Triggers the reconciliation of an object: on changes of itself and of its cluster, and when another object for the same
//! topic or user is deleted.
//!
//! Each watch has its own backoff, and none of them ends the queue: if the CRD of ChronikCluster is deleted, its watch
//! fails permanently, but objects still have to be reconciled so that they can be deleted. `kube::runtime::Controller`
//! has one backoff for all of its watches, so the queue is built here and passed to `kube::runtime::applier`.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use k8s_openapi::api::core::v1::Secret;
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{WatchStreamExt, reflector};
use kube::{Resource, ResourceExt};
use tracing::warn;

use super::facts::declare_same;
use super::{ClusterFacts, ClusterView, Dependent, RENEW};
use crate::cluster::names::CLUSTER_LABEL;
use crate::context::{Context, scoped};
use crate::crd::ChronikCluster;
use crate::decode;

/// The queue of objects to reconcile, merged from three watches: of the objects of kind `K` themselves, of the clusters,
/// and of Secrets. Polling it also fills the store behind `writer`, the cache of all objects of kind `K`. Without a
/// `namespace`, all namespaces are watched.
pub fn queue<K: Dependent>(
    ctx: &Arc<Context>,
    namespace: Option<&str>,
    writer: Writer<K>,
) -> BoxStream<'static, Result<ObjectRef<K>, !>> {
    let store = writer.as_reader();
    let own = reflector(writer, decode::watch_own(ctx, namespace, store.clone())).default_backoff();
    let clusters = decode::watch(ctx, namespace).default_backoff();

    // When an object is deleted, another one for the same topic or user may take over.
    let mut known = Fingerprints::default();
    let in_store = store.clone();
    let own = own.map(move |event| match relevant_change(event, &mut known, own_fingerprint) {
        Some(Change::Updated(object)) => vec![ObjectRef::from_obj(&object)],
        Some(Change::Deleted(object)) => objects_where(&in_store, |other| declare_same(&object, other)),
        None => Vec::new(),
    });

    let mut known = Fingerprints::default();
    let in_store = store.clone();
    let clusters = clusters.map(move |event| match relevant_change(event, &mut known, cluster_fingerprint) {
        Some(Change::Updated(cluster) | Change::Deleted(cluster)) => {
            objects_where(&in_store, |object| refers_to(object, &cluster))
        }
        None => Vec::new(),
    });

    // Secrets are only watched for a kind whose objects have one, which is made from the Secrets of their cluster. The
    // watch transfers only the metadata of Secrets with the cluster label, and caches nothing.
    let secrets = K::HAS_SECRET.then(|| {
        let api = scoped::<PartialObjectMeta<Secret>>(&ctx.client, namespace);
        watcher(api, watcher::Config::default().labels(CLUSTER_LABEL)).default_backoff().touched_objects()
    });
    let secrets = stream::iter(secrets).flatten().map(move |secret| match secret {
        Ok(secret) => objects_where(&store, |object| depends_on(object, &secret)),
        Err(error) => {
            warn!(kind = "Secret", %error, "a watch failed, retrying");
            Vec::new()
        }
    });

    stream::select(stream::select(own, clusters), secrets).flat_map(stream::iter).map(Ok).boxed()
}

fn objects_where<K: Dependent>(store: &Store<K>, condition: impl Fn(&K) -> bool) -> Vec<ObjectRef<K>> {
    let all = store.state();
    all.iter().filter(|object| condition(object)).map(|object| ObjectRef::from_obj(&**object)).collect()
}

fn refers_to(object: &impl Dependent, cluster: &ChronikCluster) -> bool {
    object.namespace() == cluster.namespace() && object.cluster() == cluster.name_any()
}

fn depends_on<K: Dependent>(object: &K, secret: &impl Resource) -> bool {
    let is_shared = secret.owner_references().iter().all(|owner| owner.kind != K::kind(&()))
        && secret.labels().get(CLUSTER_LABEL).is_some_and(|cluster| cluster == object.cluster());
    object.namespace() == secret.namespace() && (is_shared || object.name_any() == secret.name_any())
}

/// A change that triggers a reconciliation.
#[derive(Debug, PartialEq)]
enum Change<K> {
    Updated(K),
    Deleted(K),
}

/// The last fingerprint of each object, by namespace and name.
type Fingerprints<P> = HashMap<(Option<String>, String), P>;

/// Returns a change if the object's fingerprint has changed. This ignores, for example, the operator's own status
/// updates.
fn relevant_change<K: Resource<DynamicType = ()>, P: Hash + Eq>(
    event: Result<Event<K>, watcher::Error>,
    known: &mut Fingerprints<P>,
    fingerprint: fn(&K) -> P,
) -> Option<Change<K>> {
    let key = |object: &K| (object.namespace(), object.name_any());
    match event {
        Ok(Event::Apply(object) | Event::InitApply(object)) => {
            let fingerprint = fingerprint(&object);
            let before = known.insert(key(&object), fingerprint);
            (before.as_ref() != known.get(&key(&object))).then_some(Change::Updated(object))
        }
        Ok(Event::Delete(object)) => {
            known.remove(&key(&object));
            Some(Change::Deleted(object))
        }
        // The watch restarts and lists all objects again. Deletions in between may be missed, so reconcile everything.
        Ok(Event::Init) => {
            known.clear();
            None
        }
        Ok(Event::InitDone) => None,
        Err(error) => {
            warn!(kind = %K::kind(&()), %error, "a watch failed, retrying");
            None
        }
    }
}

type OwnFingerprint = (Option<String>, Option<i64>, bool, Vec<String>, Option<String>);

fn own_fingerprint(object: &impl Resource) -> OwnFingerprint {
    let meta = object.meta();
    let being_deleted = meta.deletion_timestamp.is_some();
    (
        meta.uid.clone(),
        meta.generation,
        being_deleted,
        object.finalizers().to_vec(),
        object.annotations().get(RENEW).cloned(),
    )
}

type ClusterFingerprint = (Option<String>, Option<i64>, Option<String>, bool);

/// The spec, and whether the brokers can be queried. A deletion also increases the generation.
fn cluster_fingerprint(cluster: &ChronikCluster) -> ClusterFingerprint {
    let id = cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
    let ready = matches!(ClusterView::of(cluster), ClusterFacts::Found(view) if view.ready.is_ok());
    (cluster.uid(), cluster.meta().generation, id, ready)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::ChronikTopic;
    use crate::topic::tests::{being_deleted, managing, object, time};

    fn is_update(event: Event<ChronikTopic>, known: &mut Fingerprints<OwnFingerprint>) -> bool {
        matches!(relevant_change(Ok(event), known, own_fingerprint), Some(Change::Updated(_)))
    }

    #[test]
    fn status_updates_are_ignored() {
        let mut known = Fingerprints::default();
        let topic = object(|_| ());
        assert!(is_update(Event::Apply(topic.clone()), &mut known));
        assert!(!is_update(Event::Apply(managing(topic.clone(), "t-1")), &mut known), "status alone");
        let mut spec = topic.clone();
        spec.metadata.generation = Some(2);
        assert!(is_update(Event::Apply(spec.clone()), &mut known));
        assert!(is_update(Event::Apply(being_deleted(spec.clone())), &mut known));
        let deleted = relevant_change(Ok(Event::Delete(spec.clone())), &mut known, own_fingerprint);
        assert_eq!(deleted, Some(Change::Deleted(spec.clone())));
        assert!(is_update(Event::Apply(spec), &mut known), "another object with its name");
    }

    #[test]
    fn everything_is_reconciled_after_a_watch_restarts() {
        let mut known = Fingerprints::default();
        let topic = object(|_| ());
        assert!(is_update(Event::InitApply(topic.clone()), &mut known));
        assert!(!is_update(Event::InitDone, &mut known));
        assert!(!is_update(Event::Apply(topic.clone()), &mut known));
        assert!(!is_update(Event::Init, &mut known));
        assert!(is_update(Event::InitApply(topic), &mut known));
    }

    #[test]
    fn the_fingerprint_of_a_cluster_depends_on_spec_id_and_readiness() {
        let cluster = |generation: i64, id: Option<&str>, available: bool| {
            let mut cluster = ChronikCluster::new("demo", Default::default());
            cluster.metadata.generation = Some(generation);
            let mut status = crate::crd::ChronikClusterStatus {
                cluster_id: id.map(str::to_string),
                ready: Some("0/1".to_string()),
                ..Default::default()
            };
            let conditions = &mut status.conditions;
            crate::crd::conditions::set(conditions, &time(1), None, "Available", available, "x", "");
            cluster.status = Some(status);
            cluster
        };
        let fingerprint = |c: ChronikCluster| cluster_fingerprint(&c);
        let base = fingerprint(cluster(1, Some("a"), true));
        let mut other_status = cluster(1, Some("a"), true);
        other_status.status.as_mut().unwrap().ready = Some("1/1".to_string());
        assert_eq!(base, fingerprint(other_status), "not relevant for topics");
        for other in [cluster(2, Some("a"), true), cluster(1, Some("b"), true), cluster(1, Some("a"), false)]
        {
            assert_ne!(base, fingerprint(other));
        }
    }

    #[test]
    fn a_change_triggers_the_topics_that_it_affects() {
        let topic = object(|_| ());
        let mut cluster = ChronikCluster::new("demo", Default::default());
        assert!(!refers_to(&topic, &cluster), "another namespace");
        cluster.metadata.namespace = Some("shop".to_string());
        assert!(refers_to(&topic, &cluster));
        let mut twin = object(|spec| spec.topic_name = Some("orders".to_string()));
        twin.metadata.name = Some("twin".to_string());
        assert!(declare_same(&topic, &twin));
        assert!(!declare_same(&topic, &object(|spec| spec.topic_name = Some("returns".to_string()))));
    }
}
