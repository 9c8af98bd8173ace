//! Decodes each of the operator's own objects alone. In a typed list, one that cannot be decoded would hide all others.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, Patch};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::context::{Context, merge_params};
use crate::crd::{ChronikCluster, conditions};

/// The watch waits meanwhile.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A custom resource of the operator.
pub trait Kind:
    Resource<DynamicType = ()> + Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

impl<K: Resource<DynamicType = ()> + Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Kind
    for K
{
}

pub type Events<K> = BoxStream<'static, Result<Event<K>, watcher::Error>>;

/// The objects of one namespace, or of all, as they are stored.
pub fn undecoded<K: Kind>(client: &Client, namespace: Option<&str>) -> Api<DynamicObject> {
    let resource = ApiResource::erase::<K>(&());
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

/// # Errors
/// With the path of the field that cannot be decoded.
pub fn decode<K: Kind>(object: &DynamicObject) -> Result<K, String> {
    serde_path_to_error::deserialize(json!(object)).map_err(|e| e.to_string())
}

/// The conditions of an object, whatever else it has.
pub fn conditions_of(object: &DynamicObject) -> Vec<Condition> {
    serde_json::from_value(object.data["status"]["conditions"].clone()).unwrap_or_default()
}

/// Watches the objects of a kind, and skips those that cannot be decoded.
pub fn watch<K: Kind>(ctx: &Arc<Context>, namespace: Option<&str>) -> Events<K> {
    let events = undecoded_events::<K>(ctx, namespace).filter_map(|event| {
        std::future::ready(event.map(|event| map_event(event, |object| decode(object).ok())).transpose())
    });
    events.boxed()
}

/// The same for the controller of that kind, whose cache is `store`. An object that cannot be decoded gets the error as its status.
pub fn watch_own<K: Kind>(ctx: &Arc<Context>, namespace: Option<&str>, store: Store<K>) -> Events<K> {
    let events = undecoded_events::<K>(ctx, namespace);
    let ctx = ctx.clone();
    let decoded = events.filter_map(move |event| {
        let mut unreadable = None;
        let event = event.map(|event| {
            map_event(event, |object| {
                let failed = |why| unreadable = Some((object.clone(), why));
                decode(object).map_err(failed).ok().or_else(|| with_cached_spec(object, &store))
            })
        });

        let ctx = ctx.clone();
        async move {
            if let Some((object, why)) = unreadable {
                report::<K>(&ctx, &object, &why).await;
            }
            event.transpose()
        }
    });
    decoded.boxed()
}

fn undecoded_events<K: Kind>(ctx: &Arc<Context>, namespace: Option<&str>) -> Events<DynamicObject> {
    let metrics = ctx.metrics.clone();
    let events = watcher(undecoded::<K>(&ctx.client, namespace), watcher::Config::default());
    let counted = events.inspect(move |event| {
        if event.is_err() {
            metrics.watch_failed(&K::kind(&()));
        }
    });
    counted.boxed()
}

fn map_event<K>(
    event: Event<DynamicObject>,
    map: impl FnOnce(&DynamicObject) -> Option<K>,
) -> Option<Event<K>> {
    match event {
        Event::Apply(object) => map(&object).map(Event::Apply),
        Event::InitApply(object) => map(&object).map(Event::InitApply),
        Event::Delete(object) => map(&object).map(Event::Delete),
        Event::Init => Some(Event::Init),
        Event::InitDone => Some(Event::InitDone),
    }
}

/// Keeps an object in the cache, so that metrics show its status and no other object takes over its topic or user. Nothing acts on
/// this spec, since a reconciliation reads its object anew.
fn with_cached_spec<K: Kind>(object: &DynamicObject, store: &Store<K>) -> Option<K> {
    let cached = store.get(&ObjectRef::new(&object.name_any()).within(&object.namespace()?))?;
    let mut object = object.clone();
    object.data["spec"] = json!(*cached)["spec"].take();
    decode(&object).ok()
}

/// The conditions of an object that cannot be decoded. `None` if it has them already.
fn unreadable<K: Kind>(object: &DynamicObject, why: &str, now: &Time) -> Option<Vec<Condition>> {
    let message = format!("the operator cannot read this object, and leaves all as it is: {why}");
    let generation = object.metadata.generation;
    let mut all = conditions_of(object);
    conditions::set(&mut all, now, generation, "Ready", false, "Unreadable", &message);
    if K::kind(&()) == ChronikCluster::kind(&()) {
        conditions::set(&mut all, now, generation, "Degraded", true, "Unreadable", &message);
    }
    (all != conditions_of(object)).then_some(all)
}

async fn report<K: Kind>(ctx: &Context, object: &DynamicObject, why: &str) {
    let (namespace, name) = (object.namespace(), object.name_any());
    tracing::warn!(namespace, name, "cannot read a {}: {why}", K::kind(&()));
    let Some(conditions) = unreadable::<K>(object, why, &Time(Timestamp::now())) else { return };

    let api = undecoded::<K>(&ctx.client, namespace.as_deref());
    let status = json!({"observedGeneration": object.metadata.generation, "conditions": conditions});
    let patch = Patch::Merge(json!({"metadata": {"uid": object.uid()}, "status": status}));
    match tokio::time::timeout(REPORT_TIMEOUT, api.patch_status(&name, &merge_params(), &patch)).await {
        Ok(Ok(_)) => {}
        // It was deleted.
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => {}
        Ok(Err(error)) => tracing::warn!(namespace, name, "cannot update the status: {error}"),
        Err(_) => tracing::warn!(namespace, name, "cannot update the status: no response"),
    }
}

#[cfg(test)]
mod tests {
    use kube::runtime::reflector::store::Writer;

    use super::*;

    fn cluster(overlap_seconds: i64) -> DynamicObject {
        let spec = json!({
            "certificates": {"keyOverlapSeconds": overlap_seconds},
            "pools": [{"name": "main", "storage": {"size": "1Gi"}}],
        });
        let metadata = json!({"name": "first", "namespace": "shop", "generation": 2});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn an_unreadable_object_gets_the_path_of_its_field_once() {
        let mut object = cluster(2_592_000_000);
        let why = decode::<ChronikCluster>(&object).unwrap_err();
        assert!(why.starts_with("spec.certificates.keyOverlapSeconds: "), "{why}");

        let now = Time("2026-01-01T12:00:00Z".parse().unwrap());
        let set = unreadable::<ChronikCluster>(&object, &why, &now).unwrap();
        assert!(!conditions::is_true(&set, "Ready") && conditions::is_true(&set, "Degraded"));
        object.data["status"] = json!({"conditions": set});
        assert_eq!(unreadable::<ChronikCluster>(&object, &why, &now), None);
    }

    #[test]
    fn an_object_that_becomes_unreadable_stays_in_the_cache() {
        let mut writer = Writer::<ChronikCluster>::default();
        let mut broken = cluster(2_592_000_000);
        assert!(with_cached_spec(&broken, &writer.as_reader()).is_none());

        writer.apply_watcher_event(&Event::Apply(decode(&cluster(60)).unwrap()));
        broken.metadata.generation = Some(3);
        assert_eq!(with_cached_spec(&broken, &writer.as_reader()).unwrap().metadata.generation, Some(3));
    }
}
