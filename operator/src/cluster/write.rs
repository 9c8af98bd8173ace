//! Everything that a reconciliation can change, as data. The phases return lists of writes, and `execute` performs them.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::runtime::events::EventType;
use serde_json::{Value, json};

use super::interface::{Change, Endpoint, Object, Servers, Target};
use crate::broker::admin::{LeaseHolder, Maintenance};
use crate::crd::ChronikClusterStatus;

/// One change of Kubernetes or of the brokers.
pub enum Write {
    /// Applies this manifest with server-side apply, unless the object already is as wanted or belongs to somebody else.
    Apply(Target, Value),
    Create(Target, Value),
    /// Fails if the object has changed since it was read.
    Replace(Target, Value),
    /// A merge patch. It has no effect if the object is gone, or if the patch has an outdated `resourceVersion`.
    Merge(Target, Value),
    /// Sets annotations, and removes those without a value.
    Annotate(Target, BTreeMap<String, Option<String>>),
    GrowClaim(Target, Quantity),
    /// Deletes an object, and whatever it owns. This is refused for a claim.
    Delete(Target),
    /// Deletes the object with this name, if there is one and the cluster owns it.
    DeleteIfOwned(Target),
    /// Deletes a StatefulSet without its pods.
    DeleteKeepingPods(Target),
    /// The only write that destroys records.
    DeleteClaim(Target, ClaimDeletion),

    /// A JSON patch of the ChronikCluster.
    PatchCluster(Value),
    /// Sets these fields of the status, and removes those that are null. With a `resourceVersion`, this fails if the
    /// ChronikCluster has changed.
    MergeStatus {
        fields: Value,
        resource_version: Option<String>,
    },
    /// Sets the whole status.
    Status(Box<ChronikClusterStatus>),
    /// An Event of the ChronikCluster.
    Event {
        kind: EventType,
        reason: String,
        note: String,
    },

    /// Takes or renews the disruption lease.
    AcquireLease(Endpoint, LeaseHolder),
    ReleaseLease(Endpoint, u64),
    /// Begins a drain or decommission, or cancels it.
    Maintain {
        at: Endpoint,
        broker: i32,
        what: Maintenance,
        begin: bool,
        lease: u64,
    },
    Change(Servers, Change),
}

/// Why a PersistentVolumeClaim is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimDeletion {
    /// Its broker has handed over its replicas, and has left the cluster.
    BrokerLeft,
    /// Its disk is lost, and the broker gets a new one.
    DiskLost,
    /// It belongs to no broker of the cluster, and none has ever run on it.
    Surplus,
    /// It waits for a volume that it cannot get or must not get. It is kept if it has changed since this `resourceVersion`,
    /// because it may have a volume now.
    Unbound(Option<String>),
}

impl ClaimDeletion {
    pub fn describe(&self) -> &'static str {
        match self {
            ClaimDeletion::BrokerLeft => "whose broker has left",
            ClaimDeletion::DiskLost => "whose disk is lost",
            ClaimDeletion::Surplus => "which no broker has used",
            ClaimDeletion::Unbound(_) => "which waited for a volume of another size, or on a lost node",
        }
    }
}

impl Write {
    pub fn apply<K: Object>(object: &K) -> Write {
        Write::Apply(Target::of(object), json!(object))
    }

    /// Sets or removes one annotation.
    pub fn annotate(target: Target, name: &str, value: Option<&str>) -> Write {
        Write::Annotate(target, [(name.to_string(), value.map(str::to_string))].into())
    }

    pub fn set_annotations(
        target: Target,
        all: impl IntoIterator<Item = (impl Into<String>, String)>,
    ) -> Write {
        Write::Annotate(target, all.into_iter().map(|(name, value)| (name.into(), Some(value))).collect())
    }

    pub fn event(reason: &str, note: impl Into<String>) -> Write {
        Write::Event { kind: EventType::Normal, reason: reason.to_string(), note: note.into() }
    }

    pub fn warning(reason: &str, note: impl Into<String>) -> Write {
        Write::Event { kind: EventType::Warning, reason: reason.to_string(), note: note.into() }
    }

    /// The object that is written. `None` for the ChronikCluster's own writes, and for those to the brokers.
    pub fn target(&self) -> Option<&Target> {
        match self {
            Write::Apply(target, _)
            | Write::Create(target, _)
            | Write::Replace(target, _)
            | Write::Merge(target, _)
            | Write::Annotate(target, _)
            | Write::GrowClaim(target, _)
            | Write::Delete(target)
            | Write::DeleteIfOwned(target)
            | Write::DeleteKeepingPods(target)
            | Write::DeleteClaim(target, _) => Some(target),
            _ => None,
        }
    }

    /// How Events and the status name what is written.
    pub fn label(&self) -> String {
        let object = self.target().map(|of| format!("{} {}", of.resource.kind, of.name)).unwrap_or_default();
        match self {
            Write::GrowClaim(_, size) => format!("{object} to {}", size.0),
            Write::DeleteKeepingPods(_) => format!("{object}, keeping its pods and volumes"),
            Write::DeleteClaim(_, why) => format!("{object}, {}", why.describe()),
            _ => object,
        }
    }
}
