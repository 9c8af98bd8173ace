//! Applies and deletes the Ingresses, OpenShift Routes and TLSRoutes of listeners.

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;
use kube::core::TypeMeta;
use serde_json::json;

use crate::cluster::build::{Objects, Route};
use crate::cluster::gateway::{self, TlsRoutes};
use crate::cluster::interface::Target;
use crate::cluster::names::EXPOSED_BY;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;

/// Whether the wanted TLSRoutes can be created. If not, the listeners must stay as they are; the status says why.
pub fn can_apply(snapshot: &Snapshot, objects: &Objects) -> bool {
    objects.tls_routes.is_empty() || matches!(snapshot.facts.tls_routes, TlsRoutes::Found { .. })
}

/// Applies the wanted objects.
pub fn routes(snapshot: &Snapshot, objects: &Objects) -> Vec<Write> {
    let mut writes: Vec<Write> = objects.ingresses.iter().map(Write::apply).collect();
    writes.extend(objects.routes.iter().map(Write::apply));
    if let TlsRoutes::Found { resource, .. } = &snapshot.facts.tls_routes {
        let types = TypeMeta { api_version: resource.api_version.clone(), kind: resource.kind.clone() };
        for mut route in objects.tls_routes.iter().cloned() {
            route.types = Some(types.clone());
            let target = Target { resource: resource.clone(), name: route.name_any(), uid: None };
            writes.push(Write::Apply(target, json!(route)));
        }
    }

    // These objects are found for deletion by an annotation of their Service, which a kept Service does not get.
    writes.retain(|write| write.target().is_some_and(|target| !objects.kept_services.contains(&target.name)));
    writes
}

/// Deletes the objects that are no longer wanted. They are found by their Services.
pub fn deletions(snapshot: &Snapshot, objects: &Objects) -> Vec<Write> {
    let services = snapshot.facts.services.iter().filter(|(name, _)| !objects.kept_services.contains(name));
    let deletions =
        services.filter_map(|(name, service)| match service.annotations().get(EXPOSED_BY)?.as_str() {
            "Ingress" if lacks(&objects.ingresses, name) => {
                Some(Write::DeleteIfOwned(Target::named::<Ingress>(name)))
            }
            "Route" if lacks(&objects.routes, name) => {
                Some(Write::DeleteIfOwned(Target::named::<Route>(name)))
            }
            gateway::KIND if lacks(&objects.tls_routes, name) => delete_tls_route(snapshot, name),
            _ => None,
        });
    deletions.collect()
}

fn lacks(wanted: &[impl ResourceExt], name: &str) -> bool {
    wanted.iter().all(|one| one.name_any() != name)
}

fn delete_tls_route(snapshot: &Snapshot, name: &str) -> Option<Write> {
    let TlsRoutes::Found { resource, by_name } = &snapshot.facts.tls_routes else { return None };
    let route = by_name.get(name).filter(|route| snapshot.owns(*route))?;
    Some(Write::Delete(Target { resource: resource.clone(), name: name.to_string(), uid: route.uid() }))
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
    use crate::cluster::build::tests::{behind_gateway, objects_of, options, small};
    use crate::cluster::execute::{Applied, Executor};
    use crate::cluster::interface::{ApiServer, Network};
    use crate::cluster::names::Names;
    use crate::cluster::observed::facts::Facts;
    use crate::context::Context;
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
    ) -> Result<Applied, String> {
        let (names, objects) = (Names::of(cluster, "cluster.local"), objects_of(cluster));
        let services =
            BTreeMap::from_iter(objects_of(before).services.into_iter().map(|one| (one.name_any(), one)));
        let ctx = Context::new(client.clone(), options(), Arc::default());
        let (kubernetes, brokers) =
            (ApiServer { ctx: &ctx, namespace: "shop" }, Network { metrics: Arc::default() });
        let tls_routes = gateway::fetch(&kubernetes, cluster, &names, &services).await.unwrap();
        let refusal = tls_routes.refusal(cluster, &names);
        let snapshot = Snapshot::of(cluster.clone(), Facts { services, tls_routes, ..Facts::default() });
        assert_eq!(can_apply(&snapshot, &objects), refusal.is_none());
        if let Some((reason, why)) = refusal {
            return Err(format!("{reason}: {why}"));
        }
        let (executor, mut applied) = (Executor::new(&kubernetes, &brokers, cluster), Applied::default());
        executor.each(&deletions(&snapshot, &objects), &mut applied).await;
        executor.each(&routes(&snapshot, &objects), &mut applied).await;
        Ok(applied)
    }

    #[tokio::test]
    async fn tls_routes_follow_brokers_and_listeners_in_the_version_that_is_served() {
        let (without, two, mut one) = (small(), behind_gateway(), behind_gateway());
        one.spec.pools[0].replicas = 1;
        let routes =
            |ends: &[&str]| Vec::from_iter(ends.iter().map(|end| format!("TLSRoute demo-outside-{end}")));
        let deleted = |ends: &[&str]| Applied { deleted: routes(ends), ..Applied::default() };
        for version in ["v1", "v1alpha2"] {
            let client = kubernetes(version);
            let created = Applied { created: routes(&["bootstrap", "0", "1"]), ..Applied::default() };
            assert_eq!(apply(&client, &without, &two).await, Ok(created));
            assert_eq!(apply(&client, &two, &two).await, Ok(Applied::default()));
            assert_eq!(apply(&client, &two, &one).await, Ok(deleted(&["1"])));
            assert_eq!(apply(&client, &one, &without).await, Ok(deleted(&["0", "bootstrap"])));
        }
    }

    #[tokio::test]
    async fn a_missing_crd_is_named_and_does_not_block_the_removal_of_the_listener() {
        let client = kubernetes("v9");
        let why = apply(&client, &small(), &behind_gateway()).await.unwrap_err();
        assert!(why.starts_with("RoutesUnavailable") && why.contains("install the CRDs"), "{why}");
        assert_eq!(apply(&client, &behind_gateway(), &small()).await, Ok(Applied::default()));
    }
}
