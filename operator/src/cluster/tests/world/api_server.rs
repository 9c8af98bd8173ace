//! The model as the operator's interface to Kubernetes. It answers reads here, and `requests` makes the changes.

use std::any::Any;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject};
use kube::core::{SelectorExt, Status};
use kube::runtime::events::EventType;
use kube::{Error, ResourceExt};
use serde_json::Value;

use super::kubernetes::Denied;
use super::{Model, World};
use crate::cluster::interface::{Kubernetes, Object, Page, Query, Request, Target};

pub fn failure(code: u16, reason: &str, message: &str) -> Error {
    Error::Api(Status::failure(message, reason).with_code(code).boxed())
}

/// What an admission policy answers.
pub fn denied() -> Error {
    failure(403, "Forbidden", "denied")
}

fn cast<K: 'static>(objects: impl Any) -> K {
    *(Box::new(objects) as Box<dyn Any>).downcast().unwrap()
}

impl Kubernetes for Model<'_> {
    fn now(&self) -> Timestamp {
        self.0.borrow().now
    }

    async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        let query = Query { fields: Some(format!("metadata.name={name}")), ..Query::default() };
        Ok(self.list(&query).await?.items.pop())
    }

    async fn list<K: Object>(&self, query: &Query) -> Result<Page<K>, Error> {
        let mut world = self.0.borrow_mut();
        let mut page = world.page::<K>(query);
        world.distort(&mut page.items);
        if matches!(&*K::kind(&()), "Node" | "PersistentVolume") {
            world.operator.reads.0 += 1;
            world.operator.reads.1 += page.items.len();
        }
        Ok(page)
    }

    async fn list_dynamic(&self, resource: &ApiResource, _: &Query) -> Result<Vec<DynamicObject>, Error> {
        panic!("the model has no {}", resource.plural)
    }

    async fn dry_run<K: Object>(&self, _: &K) -> Result<(), Error> {
        let is_denied =
            K::kind(&()) == "Pod" && self.0.borrow().kubernetes.denied == Some(Denied::PodCreations);
        if is_denied { Err(denied()) } else { Ok(()) }
    }

    async fn send(&self, target: &Target, request: Request<'_>) -> Result<Value, Error> {
        self.0.borrow_mut().handle(target, request)
    }

    async fn event(&self, _: &ObjectReference, _: EventType, reason: &str, _: &str) {
        self.0.borrow_mut().operator.events.push(reason.to_string());
    }
}

impl World {
    fn page<K: Object>(&self, query: &Query) -> Page<K> {
        let kubernetes = &self.kubernetes;
        let name = query.fields.as_ref().and_then(|fields| fields.strip_prefix("metadata.name="));
        let mut items: Vec<K> = match &*K::kind(&()) {
            "Node" => {
                let count = kubernetes.nodes.len() + kubernetes.gone.len();
                return cast(numbered(query, name, count, |index| kubernetes.node_object(index)));
            }
            "PersistentVolume" => {
                return cast(numbered(query, name, kubernetes.volumes.len(), |index| {
                    kubernetes.volume_object(index)
                }));
            }
            "ChronikCluster" => cast(vec![self.cluster.clone()]),
            "Pod" => cast(kubernetes.pod_objects()),
            "PersistentVolumeClaim" => cast(kubernetes.claim_objects()),
            "StorageClass" => cast(vec![kubernetes.class_object()]),
            kind => {
                let stored = kubernetes.objects.iter().filter(|((own, _), _)| own == kind);
                stored.map(|(_, object)| object.typed::<K>().clone()).collect()
            }
        };
        items.retain(|object| {
            name.is_none_or(|name| object.name_any() == name) && query.labels.matches(object.labels())
        });
        Page { items, next: None }
    }
}

/// A page of objects that are named after their numbers.
fn numbered<K: Object>(
    query: &Query,
    name: Option<&str>,
    count: usize,
    object: impl Fn(usize) -> Option<K>,
) -> Page<K> {
    let from = query.from.as_ref().map_or(0, |from| from.parse().unwrap());
    let numbers = name.map_or(from..count, |name| {
        let number = name[1..].parse().unwrap();
        number..number + 1
    });
    let all = numbers.filter_map(|number| Some((number, object(number)?)));
    let mut matching = all.filter(|(_, object)| query.labels.matches(object.labels()));

    let limit = query.limit.map_or(usize::MAX, |limit| limit as usize);
    let items: Vec<K> = matching.by_ref().take(limit).map(|(_, object)| object).collect();
    Page { items, next: matching.next().map(|(number, _)| number.to_string()) }
}
