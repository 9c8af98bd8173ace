//! Applies and deletes the Ingresses, OpenShift Routes and TLSRoutes of listeners.

use std::fmt::Debug;

use k8s_openapi::api::networking::v1::Ingress;
use kube::core::{NamespaceResourceScope, TypeMeta};
use kube::{Error, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::{Apply, Outcome, delete, error_message};
use crate::cluster::build::{Objects, Route};
use crate::cluster::gateway::{self, TlsRoutes};
use crate::cluster::names::EXPOSED_BY;
use crate::cluster::observed::fetch::api;

impl Apply<'_> {
    /// Whether the wanted TLSRoutes can be created. If not, the listeners must stay as they are; the status says why.
    pub(super) fn can_apply_tls_routes(&self, objects: &Objects) -> bool {
        objects.tls_routes.is_empty() || matches!(self.facts.tls_routes, TlsRoutes::Found { .. })
    }

    pub(super) async fn apply_passthrough(&self, outcome: &mut Outcome, objects: &Objects) {
        // These objects are found for deletion by an annotation of their Service, which a kept Service does not get.
        let is_due = |name: String| !objects.kept_services.contains(&name);
        for ingress in objects.ingresses.iter().filter(|one| is_due(one.name_any())) {
            self.apply_object(outcome, ingress).await;
        }
        for route in objects.routes.iter().filter(|one| is_due(one.name_any())) {
            self.apply_object(outcome, route).await;
        }
        let TlsRoutes::Found { resource, .. } = &self.facts.tls_routes else { return };
        let routes = gateway::api(self.client, self.names, resource);
        let types = TypeMeta { api_version: resource.api_version.clone(), kind: resource.kind.clone() };
        for route in objects.tls_routes.iter().filter(|one| is_due(one.name_any())) {
            let mut route = route.clone();
            route.types = Some(types.clone());
            self.apply_with(outcome, &routes, gateway::KIND, &route).await;
        }
    }

    /// Deletes the objects that are no longer wanted. They are found by their Services, so this returns whether those
    /// Services may change.
    pub(super) async fn delete_stale_passthrough(&self, outcome: &mut Outcome, objects: &Objects) -> bool {
        let refused = outcome.refused.len();
        for (name, live) in
            self.facts.services.iter().filter(|(name, _)| !objects.kept_services.contains(name))
        {
            match live.annotations().get(EXPOSED_BY).map(String::as_str) {
                Some("Ingress") if objects.ingresses.iter().all(|one| one.name_any() != *name) => {
                    self.delete_passthrough::<Ingress>(outcome, name).await
                }
                Some("Route") if objects.routes.iter().all(|one| one.name_any() != *name) => {
                    self.delete_passthrough::<Route>(outcome, name).await
                }
                Some(gateway::KIND) if objects.tls_routes.iter().all(|one| one.name_any() != *name) => {
                    self.delete_tls_route(outcome, name).await
                }
                _ => (),
            }
        }
        outcome.refused.len() == refused
    }

    /// Without the permission to read the object, the operator cannot have created it. Removing the listener must then
    /// unblock the cluster.
    async fn delete_passthrough<K>(&self, outcome: &mut Outcome, name: &str)
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        match api::<K>(self.client, self.names).get_opt(name).await {
            Err(Error::Api(status)) if status.code == 403 => {
                tracing::warn!(
                    cluster = self.names.cluster,
                    "no permission to look for the obsolete {} {name}; if it exists, delete it: {}",
                    K::kind(&()),
                    status.message
                );
            }
            // The kind is not installed.
            Err(Error::Api(status)) if status.code == 404 => (),
            found => self.delete_found(outcome, name, found).await,
        }
    }

    async fn delete_tls_route(&self, outcome: &mut Outcome, name: &str) {
        let TlsRoutes::Found { resource, by_name } = &self.facts.tls_routes else { return };
        let Some(route) = by_name.get(name).filter(|route| self.owns(*route)) else { return };
        let label = format!("{} {name}", gateway::KIND);
        let uid = route.uid().unwrap_or_default();
        let routes = gateway::api(self.client, self.names, resource);
        match delete(&routes, name, &uid).await {
            Ok(is_deleted) => outcome.deleted.extend(is_deleted.then_some(label)),
            Err(e) => outcome.refused.push(format!("{label}: {}", error_message(&e))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    use axum::http::{Method, StatusCode, Uri};
    use axum::{Json, Router};
    use kube::Client;
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::build::tests::{behind_gateway, objects_of, small};
    use crate::cluster::names::Names;
    use crate::cluster::observed::facts::Facts;
    use crate::crd::ChronikCluster;

    /// An API server that knows only TLSRoutes, in this version.
    fn kubernetes(version: &str) -> Client {
        let api_version = format!("gateway.networking.k8s.io/{version}");
        let store = Arc::new(Mutex::new(BTreeMap::<String, Value>::new()));
        let serve = move |method: Method, uri: Uri, body: String| {
            let mut store = store.lock().unwrap();
            let name = uri.path().strip_prefix(&format!("/apis/{api_version}/namespaces/shop/tlsroutes"));
            let found = match (method.as_str(), name) {
                (_, None) => None,
                (_, Some("")) => {
                    let items: Vec<&Value> = store.values().collect();
                    Some(json!({"apiVersion": api_version, "kind": "TLSRouteList", "items": items}))
                }
                ("PATCH", Some(name)) => {
                    let route: Value = serde_json::from_str(&body).unwrap();
                    store.insert(name.to_string(), route.clone());
                    (route["apiVersion"] == api_version && route["kind"] == "TLSRoute").then_some(route)
                }
                ("DELETE", Some(name)) => store.remove(name),
                (_, Some(name)) => store.get(name).cloned(),
            };
            let missing = match name {
                Some(_) => r#"{"status": "Failure", "reason": "NotFound", "code": 404}"#,
                None => "404 page not found",
            };
            std::future::ready(found.map(Json).ok_or((StatusCode::NOT_FOUND, missing)))
        };
        let router: Router = Router::new().fallback(serve);
        Client::new(router, "shop")
    }

    /// Applies the routes of a cluster whose Services are those of `before`. `Err`: the refusal in its status.
    async fn apply(
        client: &Client,
        before: &ChronikCluster,
        cluster: &ChronikCluster,
    ) -> Result<Outcome, String> {
        let (names, objects) = (Names::of(cluster, "cluster.local"), objects_of(cluster));
        let services =
            BTreeMap::from_iter(objects_of(before).services.into_iter().map(|one| (one.name_any(), one)));
        let tls_routes = gateway::fetch(client, cluster, &names, &services).await.unwrap();
        let facts = Facts { services, tls_routes, ..Facts::default() };
        let apply = Apply { client, cluster, names: &names, facts: &facts };
        let refusal = facts.tls_routes.refusal(cluster, &names);
        assert_eq!(apply.can_apply_tls_routes(&objects), refusal.is_none());
        if let Some((reason, why)) = refusal {
            return Err(format!("{reason}: {why}"));
        }
        let mut outcome = Outcome::default();
        assert!(apply.delete_stale_passthrough(&mut outcome, &objects).await);
        apply.apply_passthrough(&mut outcome, &objects).await;
        Ok(outcome)
    }

    #[tokio::test]
    async fn tls_routes_follow_brokers_and_listeners_in_the_version_that_is_served() {
        let (without, two, mut one) = (small(), behind_gateway(), behind_gateway());
        one.spec.pools[0].replicas = 1;
        let routes =
            |ends: &[&str]| Vec::from_iter(ends.iter().map(|end| format!("TLSRoute demo-outside-{end}")));
        let deleted = |ends: &[&str]| Outcome { deleted: routes(ends), ..Outcome::default() };
        for version in ["v1", "v1alpha2"] {
            let client = kubernetes(version);
            let created = Outcome { created: routes(&["bootstrap", "0", "1"]), ..Outcome::default() };
            assert_eq!(apply(&client, &without, &two).await, Ok(created));
            assert_eq!(apply(&client, &two, &two).await, Ok(Outcome::default()));
            assert_eq!(apply(&client, &two, &one).await, Ok(deleted(&["1"])));
            assert_eq!(apply(&client, &one, &without).await, Ok(deleted(&["0", "bootstrap"])));
        }
    }

    #[tokio::test]
    async fn a_missing_crd_is_named_and_does_not_block_the_removal_of_the_listener() {
        let client = kubernetes("v9");
        let why = apply(&client, &small(), &behind_gateway()).await.unwrap_err();
        assert!(why.starts_with("RoutesUnavailable") && why.contains("install the CRDs"), "{why}");
        assert_eq!(apply(&client, &behind_gateway(), &small()).await, Ok(Outcome::default()));
    }
}
