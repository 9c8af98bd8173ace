//! Builds the Kubernetes objects of a cluster from its spec, roughly one file per kind. `old_listeners` then adjusts them for
//! brokers that have not restarted yet. Pure functions.

mod access;
mod config_map;
mod disruption;
mod network;
pub(crate) mod old_listeners;
mod passthrough;
mod pod;
mod scheduling;
mod services;
mod sidecars;
mod stateful_set;

#[cfg(test)]
pub mod tests;

pub use access::token_secret;
pub use disruption::{Evictions, build as disruption_budget};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use kube::api::DynamicObject;
pub use passthrough::Route;
pub use pod::default_resources;

use super::desired::settings::config_hash;
use super::names::Names;
use super::observed::peer_tls::PeerTls;
use crate::context::Options;
use crate::crd::ChronikCluster;

/// Everything that the objects depend on.
pub struct Input<'a> {
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub cluster_id: &'a str,
    /// The image of the brokers.
    pub image: &'a str,
    /// The pools whose next pods get no `minDomains` from the operator, since one of them could not return to its volume.
    pub pools_held_by_racks: Vec<String>,
    /// Whether the brokers listen on IPv6 as well as IPv4.
    pub listens_on_ipv6: bool,
    pub peer_tls: PeerTls,
    pub options: &'a Options,
}

/// The objects of one cluster, except the Secret with the admin token, which is created once, and the disruption budget, which
/// depends on the state of the brokers.
#[derive(Clone, Debug)]
pub struct Objects {
    pub service_account: ServiceAccount,
    pub config_map: ConfigMap,
    /// The content of `broker.yaml`, and its hash.
    pub config: String,
    pub config_hash: String,
    pub services: Vec<Service>,
    /// Existing Services that are neither changed nor deleted yet.
    pub kept_services: Vec<String>,
    pub ingresses: Vec<Ingress>,
    pub routes: Vec<Route>,
    /// Without `apiVersion` and `kind`, since the version depends on the installed CRD.
    pub tls_routes: Vec<DynamicObject>,
    pub network_policy: Option<NetworkPolicy>,
    /// One for each pool, in the order of `spec.pools`.
    pub stateful_sets: Vec<StatefulSet>,
}

pub fn objects(input: &Input<'_>) -> Result<Objects, serde_yaml::Error> {
    let config = config_map::text(input)?;
    let config_hash = config_hash(&config);
    let pools = input.cluster.spec.pools.iter();
    Ok(Objects {
        service_account: access::service_account(input),
        config_map: config_map::build(input, &config),
        services: services::build(input),
        kept_services: Vec::new(),
        ingresses: passthrough::ingresses(input),
        routes: passthrough::routes(input),
        tls_routes: passthrough::tls_routes(input),
        network_policy: network::build(input),
        stateful_sets: pools.map(|pool| stateful_set::build(input, pool, &config_hash)).collect(),
        config,
        config_hash,
    })
}
