//! The state on which the phases of a reconciliation decide.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::{Error, ResourceExt};

use super::desired::address::host_port;
use super::desired::floor;
use super::interface::{Endpoint, Kubernetes, Servers};
use super::names::{self, Names};
use super::observed::facts::{Facts, PodFacts};
use super::observed::members::{self, Members};
use super::observed::next_pod::NextPod;
use super::observed::peer_tls::uses_operator_listener;
use super::observed::search::Searches;
use super::observed::{fetch, inventory, spread};
use super::write::Write;
use crate::broker::kafka::OPERATOR_PORT;
use crate::context::Options;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{ListenerType, Pool};

/// A cluster, as one reconciliation has found it. Phases only read it. Between them, `reconcile` adds the results of writes
/// and queries.
pub struct Snapshot {
    /// When the reconciliation began to read.
    pub now: Timestamp,
    pub options: Options,
    /// With the number of brokers that run now: see [`members`].
    pub cluster: ChronikCluster,
    pub names: Names,
    pub members: Members,
    pub facts: Facts,
}

impl Snapshot {
    /// Reads all that Kubernetes knows about a cluster. The brokers are not asked yet.
    pub async fn read(
        kubernetes: &impl Kubernetes,
        options: &Options,
        mut cluster: ChronikCluster,
        searches: &mut Searches,
    ) -> Result<Snapshot, Error> {
        let now = kubernetes.now();
        let names = Names::of(&cluster, &options.cluster_domain);
        cluster.spec.paused |= cluster.annotations().contains_key(names::RECOVERING);

        let mut facts = fetch::objects(kubernetes, &cluster, &names).await?;
        let members = members::resolve(&mut cluster, &names, &facts);
        inventory::read(kubernetes, &mut facts).await?;
        spread::read_empty_domains(kubernetes, &cluster, &names, &mut facts).await?;
        searches.advance(kubernetes, &cluster, &names, &members, &mut facts).await?;
        Ok(Snapshot { now, options: options.clone(), cluster, names, members, facts })
    }

    /// Adds the annotations that these writes have given to claims.
    pub fn include(&mut self, performed: &[Write]) {
        for write in performed {
            let Write::Annotate(target, annotations) = write else { continue };
            let claim = self.facts.claims.get_mut(&target.name);
            let Some(claim) = claim.filter(|_| target.is::<PersistentVolumeClaim>()) else { continue };
            for (name, value) in annotations {
                match value {
                    Some(value) => claim.annotations_mut().insert(name.clone(), value.clone()),
                    None => claim.annotations_mut().remove(name),
                };
            }
        }
    }

    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster.status.as_ref()?.cluster_id.as_deref()
    }

    /// The image of the brokers.
    pub fn image(&self) -> String {
        self.kept_image().unwrap_or_else(|| self.wanted_image().to_string())
    }

    /// The image that the brokers keep until the cluster has reached the floor of feature levels.
    pub fn kept_image(&self) -> Option<String> {
        floor::kept_image(&self.cluster, &self.names, &self.facts, self.wanted_image())
    }

    fn wanted_image(&self) -> &str {
        self.cluster.spec.image.as_ref().unwrap_or(&self.options.broker_image)
    }

    /// Whether the cluster is an owner of this object.
    pub fn owns(&self, object: &impl ResourceExt) -> bool {
        object.owner_references().iter().any(|owner| Some(&owner.uid) == self.cluster.metadata.uid.as_ref())
    }

    pub fn has_ready_broker(&self) -> bool {
        self.facts.pods.values().any(|pod| PodFacts::of(pod).ready)
    }

    pub fn next_pod<'a>(&'a self, pool: &'a Pool, broker: i32) -> NextPod<'a> {
        NextPod { cluster: &self.cluster, names: &self.names, facts: &self.facts, pool, broker }
    }

    /// The admin API of the broker with the newest metadata.
    pub fn endpoint(&self) -> Option<Endpoint> {
        let (id, _) = self.facts.newest_view()?;
        let pod = self.facts.pods.get(&self.names.pod(&names::brokers(&self.cluster).get(&id)?.name, id))?;
        self.facts.endpoint(pod)
    }

    /// The ready brokers, on the operator's or the first internal listener. Brokers that have not just responded are left
    /// out: connecting to them would only take time.
    pub fn servers(&self) -> Option<Servers> {
        let Snapshot { cluster, names, facts, .. } = self;
        let tls = if uses_operator_listener(cluster, facts) { Some(facts.tls.clone()?) } else { None };
        let listener = cluster.spec.listeners.iter().find(|l| l.kind == ListenerType::Internal)?;

        let brokers = names::brokers(cluster).into_iter().filter(|(id, _)| facts.responds(*id));
        let pods = brokers.filter_map(|(id, pool)| facts.pods.get(&names.pod(&pool.name, id)));
        let addresses = pods.filter_map(|pod| {
            let found = Some(PodFacts::of(pod)).filter(|found| found.ready)?;
            // A pod that waits for its restart may still have another port.
            let own = found.listeners.iter().find(|(name, _)| *name == listener.name);
            let port = match tls {
                Some(_) => found.peer_tls.is_on().then_some(OPERATOR_PORT)?,
                None => own.map_or(listener.port, |(_, port)| *port),
            };
            Some(host_port(pod.status.as_ref()?.pod_ip.as_ref()?, port))
        });

        let addresses = addresses.collect::<Vec<_>>().join(",");
        let cluster_id = self.cluster_id().map(str::to_string);
        (!addresses.is_empty()).then_some(Servers { addresses, cluster_id, tls })
    }
}
