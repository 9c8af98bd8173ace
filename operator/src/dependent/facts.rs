//! What decisions need to know about an object's cluster and about other objects. No I/O here.

use std::collections::BTreeSet;

use kube::{Resource, ResourceExt};

use super::{Dependent, Reason, Verdict};
use crate::cluster::names;
use crate::crd::cluster::Role;
use crate::crd::{ChronikCluster, conditions};

/// The built-in WAL profiles.
pub const BUILT_IN_PROFILES: [&str; 4] = ["high", "low", "medium", "ultra"];

/// The ChronikCluster that the object refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterFacts {
    Missing,
    BeingDeleted,
    Found(ClusterView),
}

/// The properties of a cluster that matter for its topics and users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// `Err`: why the brokers cannot be queried yet.
    pub ready: Result<(), String>,
    /// Whether `spec.paused` is set, so that nothing may be changed.
    pub paused: bool,
    /// All WAL profiles, including the built-in ones.
    pub profiles: BTreeSet<String>,
    /// The racks of the brokers that hold partitions. `None` until all of them are registered.
    pub racks: Option<BTreeSet<String>>,
}

/// What is being deleted together with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParentDeletion {
    Namespace,
    /// The CustomResourceDefinition of its kind.
    Crd,
}

impl ClusterFacts {
    /// The cluster, if its brokers can be queried.
    pub fn ready(&self, name: &str) -> Result<&ClusterView, Verdict> {
        match self {
            ClusterFacts::Missing => {
                let why = format!("ChronikCluster {name} does not exist in this namespace");
                Err(Verdict::new(Reason::ClusterMissing, why))
            }
            ClusterFacts::BeingDeleted => {
                Err(Verdict::new(Reason::ClusterNotReady, format!("the cluster {name} is being deleted")))
            }
            ClusterFacts::Found(view) => match &view.ready {
                Err(why) => Err(Verdict::new(Reason::ClusterNotReady, why)),
                Ok(()) => Ok(view),
            },
        }
    }
}

impl ClusterView {
    pub fn of(cluster: &ChronikCluster) -> ClusterFacts {
        if cluster.meta().deletion_timestamp.is_some() {
            return ClusterFacts::BeingDeleted;
        }
        let built_in = BUILT_IN_PROFILES.into_iter().map(str::to_string);
        ClusterFacts::Found(ClusterView {
            ready: ready(cluster),
            paused: cluster.spec.paused,
            profiles: built_in.chain(cluster.spec.wal_profiles.keys().cloned()).collect(),
            racks: racks(cluster),
        })
    }
}

fn racks(cluster: &ChronikCluster) -> Option<BTreeSet<String>> {
    let known = &cluster.status.as_ref()?.brokers;
    let mut racks = BTreeSet::new();
    for (id, _) in names::brokers(cluster).into_iter().filter(|(_, pool)| pool.has_role(Role::Broker)) {
        let registered = known.iter().find(|broker| broker.id == id && broker.quorum.is_some())?;
        racks.extend(registered.rack.clone());
    }
    Some(racks)
}

/// The brokers are only queried if the cluster has its id and its status says that some of them work. Otherwise each topic of
/// a cluster that is down would run into a timeout.
fn ready(cluster: &ChronikCluster) -> Result<(), String> {
    let name = cluster.name_any();
    let Some(status) = &cluster.status else {
        return Err(format!("the cluster {name} has not been started yet"));
    };
    if status.cluster_id.is_none() {
        return Err(format!("the cluster {name} has no id yet"));
    }
    // One partition that lacks replicas makes the cluster unavailable. That must stop neither the other topics, nor the change
    // of `minInSyncReplicas` that ends it.
    let has_broker = status.brokers.iter().any(|broker| broker.phase == "Ready");
    if has_broker || ["Available", "Ready"].iter().any(|kind| conditions::is_true(&status.conditions, kind)) {
        return Ok(());
    }
    let ready = status.conditions.iter().find(|c| c.type_ == "Ready");
    Err(match ready {
        Some(c) if c.message.is_empty() => format!("the cluster {name} is not ready: {}", c.reason),
        Some(c) => format!("the cluster {name} is not ready: {}: {}", c.reason, c.message),
        None => format!("the cluster {name} is not ready"),
    })
}

pub fn has_finalizer<K: Dependent>(object: &K) -> bool {
    object.finalizers().iter().any(|f| f == K::FINALIZER)
}

pub fn is_being_deleted(object: &impl Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// Whether two objects declare the same topic or user.
pub fn declare_same<K: Dependent>(one: &K, other: &K) -> bool {
    one.namespace() == other.namespace()
        && one.cluster() == other.cluster()
        && one.managed_name() == other.managed_name()
}

/// The name of the object that manages the topic or user instead of this one. Of several objects for the same topic or user,
/// the oldest one manages it; if they were created in the same second, the first one by name. An object that is being
/// deleted still counts, because its deletion may delete what it manages.
pub fn conflicting_object<'a, K: Dependent>(
    object: &K,
    others: impl IntoIterator<Item = &'a K>,
) -> Option<String> {
    // An object without a creation time counts as the youngest.
    let order = |o: &K| {
        let created = o.meta().creation_timestamp.as_ref().map(|t| t.0);
        (created.is_none(), created, o.name_any())
    };
    let same = |other: &&K| other.name_any() != object.name_any() && declare_same(object, other);
    let first = others.into_iter().filter(same).map(order).min()?;
    (first < order(object)).then_some(first.2)
}
