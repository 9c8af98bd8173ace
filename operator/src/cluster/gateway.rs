//! The TLSRoutes of Gateway API: the version in which Kubernetes serves them, and whether their Gateways have accepted them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use kube::api::{ApiResource, DynamicObject};
use kube::core::GroupVersionKind;
use kube::{Error, ResourceExt};
use serde_json::Value;

use super::interface::Kubernetes;
use super::names::{self, EXPOSED_BY, Names};
use super::observed::fetch;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType, ParentRef};

pub const KIND: &str = "TLSRoute";
/// Gateway API serves `v1` since 1.5. Before, its experimental channel served `v1alpha2`, with the same fields.
const VERSIONS: [&str; 2] = ["v1", "v1alpha2"];

/// The TLSRoutes of a cluster, as one reconciliation has found them.
#[derive(Clone, Debug, Default)]
pub enum TlsRoutes {
    /// The cluster neither needs any nor has any left.
    #[default]
    NotNeeded,
    /// Why the operator cannot use this kind.
    Unavailable(String),
    Found {
        resource: ApiResource,
        by_name: BTreeMap<String, DynamicObject>,
    },
}

/// Reads the TLSRoutes, if the spec or one of the cluster's Services refers to any.
pub async fn fetch(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    names: &Names,
    services: &BTreeMap<String, Service>,
) -> Result<TlsRoutes, Error> {
    if listeners(cluster).next().is_none() && !services.values().any(has_route) {
        return Ok(TlsRoutes::NotNeeded);
    }

    let mine = fetch::of_cluster(names);
    for version in VERSIONS {
        let kind = GroupVersionKind::gvk("gateway.networking.k8s.io", version, KIND);
        let resource = ApiResource::from_gvk_with_plural(&kind, "tlsroutes");
        let listed = kubernetes.list_dynamic(&resource, &mine).await;
        match listed {
            Ok(found) => return Ok(TlsRoutes::Found { resource, by_name: fetch::by_name(found) }),
            // For a group that it does not serve, the API server answers in plain text, without a reason.
            Err(Error::Api(status)) if status.code == 404 => (),
            Err(Error::Api(status)) if status.is_forbidden() => {
                let why = format!("the operator lacks a permission: {}", status.message);
                return Ok(TlsRoutes::Unavailable(why));
            }
            Err(e) => return Err(e),
        }
    }

    let why = "Kubernetes does not know the kind TLSRoute: install the CRDs of Gateway API 1.5 or newer";
    Ok(TlsRoutes::Unavailable(why.to_string()))
}

impl TlsRoutes {
    /// The reason and the message, if the routes will not work until a user does something.
    pub fn refusal(&self, cluster: &ChronikCluster, names: &Names) -> Option<(&'static str, String)> {
        if let TlsRoutes::Unavailable(why) = self {
            let listener = &listeners(cluster).next()?.name;
            let why = format!("the spec is not applied, because listener {listener} needs TLSRoutes; {why}");
            return Some(("RoutesUnavailable", why));
        }
        attachments(cluster, names).into_iter().find_map(|(route, parent)| {
            let answer = self.answer(&route, parent).filter(|answer| answer["status"] == "False")?;
            let [reason, message] =
                ["reason", "message"].map(|field| answer[field].as_str().unwrap_or_default());
            let why = format!("{} has rejected TLSRoute {route}: {reason}: {message}", label(parent, names));
            Some(("RouteRejected", crate::context::truncate(why, 800)))
        })
    }

    /// Which Gateway has not accepted a route yet. One that does not exist never answers.
    pub fn pending(&self, cluster: &ChronikCluster, names: &Names) -> Option<String> {
        let (route, parent) = attachments(cluster, names).into_iter().find(|(route, parent)| {
            self.answer(route, parent).is_none_or(|answer| answer["status"] != "True")
        })?;
        Some(format!(
            "{} has not accepted TLSRoute {route} yet: check that it exists, and that its controller supports TLSRoutes",
            label(parent, names)
        ))
    }

    /// The condition Accepted that a parent has given the current generation of a route.
    fn answer(&self, route: &str, parent: &ParentRef) -> Option<&Value> {
        let TlsRoutes::Found { by_name, .. } = self else { return None };
        let route = by_name.get(route)?;
        let own = route.metadata.namespace.as_deref();
        let entries = route.data["status"]["parents"].as_array()?.iter().filter(|entry| {
            let of = &entry["parentRef"];
            of["name"] == parent.name
                && of["namespace"].as_str().or(own) == parent.namespace.as_deref().or(own)
                && of["sectionName"].as_str() == parent.section_name.as_deref()
        });
        entries.filter_map(|entry| entry["conditions"].as_array()).flatten().find(|condition| {
            let seen = condition["observedGeneration"].as_i64();
            condition["type"] == "Accepted" && (seen.is_none() || seen >= route.metadata.generation)
        })
    }
}

fn has_route(service: &Service) -> bool {
    service.annotations().get(EXPOSED_BY).is_some_and(|kind| kind == KIND)
}

fn listeners(cluster: &ChronikCluster) -> impl Iterator<Item = &Listener> {
    cluster.spec.listeners.iter().filter(|listener| listener.kind == ListenerType::Tlsroute)
}

/// The name of each route that the spec asks for, with each of its parents.
fn attachments<'a>(cluster: &'a ChronikCluster, names: &Names) -> Vec<(String, &'a ParentRef)> {
    let mut all = Vec::new();
    for listener in listeners(cluster) {
        let brokers = names::brokers(cluster).into_keys().map(|id| names.listener_broker(&listener.name, id));
        for route in std::iter::once(names.listener_bootstrap(&listener.name)).chain(brokers) {
            all.extend(listener.parent_refs.iter().map(|parent| (route.clone(), parent)));
        }
    }
    all
}

fn label(parent: &ParentRef, names: &Names) -> String {
    let namespace = parent.namespace.as_deref().unwrap_or(&names.namespace);
    format!("{} {namespace}/{}", parent.kind.as_deref().unwrap_or("Gateway"), parent.name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::{behind_gateway, objects_of};

    /// The refusal, and whether a route is pending, if the routes are in their second generation and have this answer.
    fn judged(parent: &Value, accepted: &str, generation: i64) -> (Option<(&'static str, String)>, bool) {
        let cluster = behind_gateway();
        let conditions = json!([
            {"type": "ResolvedRefs", "status": "True"},
            {"type": "Accepted", "status": accepted, "reason": "Why", "message": "text", "observedGeneration": generation},
        ]);
        let answered = |mut route: DynamicObject| {
            route.metadata.generation = Some(2);
            route.data["status"] = json!({"parents": [{"parentRef": parent, "conditions": conditions}]});
            (route.name_any(), route)
        };
        let routes = TlsRoutes::Found {
            resource: ApiResource::erase::<Service>(&()),
            by_name: objects_of(&cluster).tls_routes.into_iter().map(answered).collect(),
        };
        let names = Names::of(&cluster, "cluster.local");
        (routes.refusal(&cluster, &names), routes.pending(&cluster, &names).is_some())
    }

    #[test]
    fn only_the_current_answer_of_the_named_gateway_counts() {
        let named = json!({"kind": "Gateway", "name": "public", "namespace": "edge", "sectionName": "kafka"});
        assert_eq!(judged(&named, "True", 2), (None, false));
        let why = "Gateway edge/public has rejected TLSRoute demo-outside-bootstrap: Why: text";
        assert_eq!(judged(&named, "False", 2).0, Some(("RouteRejected", why.to_string())));
        for (accepted, generation) in [("Unknown", 2), ("True", 1), ("False", 1)] {
            assert_eq!(judged(&named, accepted, generation), (None, true));
        }
        let namesake = json!({"name": "public", "sectionName": "kafka"});
        assert_eq!(judged(&namesake, "True", 2), (None, true));
    }
}
