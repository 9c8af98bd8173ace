//! The requests that a reconciliation sends to Kubernetes.

use std::fmt::Debug;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GetParams, ListParams, Patch, PatchParams, PostParams,
};
use kube::core::{ClusterResourceScope, NamespaceResourceScope, Selector};
use kube::runtime::events::EventType;
use kube::{Client, Error, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::context::{Context, merge_params};
use crate::crd::FIELD_MANAGER;

/// One namespace of Kubernetes, and the objects that have no namespace. Each call is one request.
pub trait Kubernetes {
    fn now(&self) -> Timestamp;

    async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error>;

    async fn list<K: Object>(&self, query: &Query) -> Result<Page<K>, Error>;

    /// Lists a kind whose version is not known in advance.
    async fn list_dynamic(&self, resource: &ApiResource, query: &Query) -> Result<Vec<DynamicObject>, Error>;

    /// Fails with the error that the creation of this object would cause.
    async fn dry_run<K: Object>(&self, object: &K) -> Result<(), Error>;

    /// Returns the response. Only the executor of writes calls this.
    async fn send(&self, target: &Target, request: Request<'_>) -> Result<Value, Error>;

    /// Records an Event. A failure is only logged.
    async fn event(&self, on: &ObjectReference, kind: EventType, reason: &str, note: &str);
}

/// A kind of object that has a Rust type.
pub trait Object:
    Resource<DynamicType = (), Scope: Scope>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: Resource<DynamicType = (), Scope: Scope>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// Whether the objects of a kind have namespaces.
pub trait Scope {
    fn api<K: Resource<DynamicType = (), Scope = Self>>(client: Client, namespace: &str) -> Api<K>;
}

impl Scope for NamespaceResourceScope {
    fn api<K: Resource<DynamicType = (), Scope = Self>>(client: Client, namespace: &str) -> Api<K> {
        Api::namespaced(client, namespace)
    }
}

impl Scope for ClusterResourceScope {
    fn api<K: Resource<DynamicType = (), Scope = Self>>(client: Client, _: &str) -> Api<K> {
        Api::all(client)
    }
}

/// Which part of a list to read.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// A field selector.
    pub fields: Option<String>,
    pub labels: Selector,
    pub limit: Option<u32>,
    /// The `next` of the page before.
    pub from: Option<String>,
}

impl Query {
    fn params(&self) -> ListParams {
        ListParams {
            field_selector: self.fields.clone(),
            label_selector: (!self.labels.selects_all()).then(|| self.labels.to_string()),
            limit: self.limit,
            continue_token: self.from.clone(),
            ..ListParams::default()
        }
    }
}

/// A part of a list.
pub struct Page<K> {
    pub items: Vec<K>,
    /// Where the list continues. `None` at its end.
    pub next: Option<String>,
}

/// The object that a request is about.
#[derive(Clone, Debug)]
pub struct Target {
    pub resource: ApiResource,
    pub name: String,
    /// With a UID, a write has no effect if another object has taken the name.
    pub uid: Option<String>,
}

impl Target {
    pub fn of<K: Object>(object: &K) -> Target {
        Target { uid: object.uid(), ..Target::named::<K>(&object.name_any()) }
    }

    pub fn named<K: Object>(name: &str) -> Target {
        Target { resource: ApiResource::erase::<K>(&()), name: name.to_string(), uid: None }
    }

    pub fn with_uid<K: Object>(name: &str, uid: &str) -> Target {
        Target { uid: Some(uid.to_string()), ..Target::named::<K>(name) }
    }

    pub fn is<K: Object>(&self) -> bool {
        self.resource.kind == K::kind(&())
    }
}

#[derive(Debug)]
pub enum Request<'a> {
    Get,
    Create(&'a Value),
    Replace(&'a Value),
    Patch(Patch<&'a Value>),
    PatchStatus(Patch<&'a Value>),
    Delete(DeleteParams),
}

/// The real Kubernetes.
pub struct ApiServer<'a> {
    pub ctx: &'a Context,
    pub namespace: &'a str,
}

impl ApiServer<'_> {
    fn api<K: Object>(&self) -> Api<K> {
        K::Scope::api(self.ctx.client.clone(), self.namespace)
    }
}

impl Kubernetes for ApiServer<'_> {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        self.api().get_opt(name).await
    }

    async fn list<K: Object>(&self, query: &Query) -> Result<Page<K>, Error> {
        let found = self.api().list(&query.params()).await?;
        Ok(Page { items: found.items, next: found.metadata.continue_.filter(|token| !token.is_empty()) })
    }

    async fn list_dynamic(&self, resource: &ApiResource, query: &Query) -> Result<Vec<DynamicObject>, Error> {
        let api = Api::namespaced_with(self.ctx.client.clone(), self.namespace, resource);
        Ok(api.list(&query.params()).await?.items)
    }

    async fn dry_run<K: Object>(&self, object: &K) -> Result<(), Error> {
        let params = PostParams { dry_run: true, field_manager: Some(FIELD_MANAGER.to_string()) };
        self.api().create(&params, object).await.map(drop)
    }

    async fn send(&self, target: &Target, request: Request<'_>) -> Result<Value, Error> {
        let http = kube::core::Request::new(DynamicObject::url_path(&target.resource, Some(self.namespace)));
        let name = &target.name;
        let params = |patch: &Patch<&Value>| match patch {
            Patch::Apply(_) => PatchParams::apply(FIELD_MANAGER).force(),
            _ => merge_params(),
        };
        let built = match request {
            Request::Get => http.get(name, &GetParams::default()),
            Request::Create(object) => http.create(&PostParams::default(), object.to_string().into()),
            Request::Replace(object) => http.replace(name, &PostParams::default(), object.to_string().into()),
            Request::Patch(patch) => http.patch(name, &params(&patch), &patch),
            Request::PatchStatus(patch) => http.patch_subresource("status", name, &params(&patch), &patch),
            Request::Delete(params) => http.delete(name, &params),
        };
        self.ctx.client.request(built.map_err(Error::BuildRequest)?).await
    }

    async fn event(&self, on: &ObjectReference, kind: EventType, reason: &str, note: &str) {
        self.ctx.event(on, kind, reason, note).await;
    }
}

/// The message of a Kubernetes API error, without the surrounding structure.
pub fn error_message(e: &Error) -> String {
    match e {
        Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        other => other.to_string(),
    }
}

/// Whether the API server rejected a request in a way that a retry alone does not solve.
pub fn is_permanent(e: &Error) -> bool {
    matches!(e, Error::Api(status) if matches!(status.code, 400 | 401 | 403 | 405 | 422))
}
