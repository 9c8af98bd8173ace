//! What `ChronikTopic`, `ChronikUser` and `ChronikLink` share: each declares something in a cluster, and is reconciled
//! through its brokers.

mod controller;
mod facts;
mod scope;
mod triggers;
mod verdict;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::core::NamespaceResourceScope;
use kube::{CustomResourceExt, Resource};
use thiserror::Error;

pub use self::controller::run;
pub use self::facts::{
    BUILT_IN_PROFILES, ClusterFacts, ClusterView, ParentDeletion, conflicting_object, has_finalizer,
    is_being_deleted,
};
pub use self::scope::Scope;
pub use self::verdict::{Reason, Verdict, plural};
use crate::decode::Kind;
use crate::metrics::Metrics;

/// Each new value of this annotation asks for new credentials. The Secret records the last value that was handled.
pub const RENEW: &str = "chronik.io/renew";

/// A kind of object that depends on a ChronikCluster.
pub trait Dependent:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + CustomResourceExt + Kind + Debug
{
    /// What the object declares, such as `topic`, for logs and metrics.
    const NOUN: &'static str;
    const FINALIZER: &'static str;
    /// Whether the object has a Secret of the same name, which is made from the Secrets of its cluster.
    const HAS_SECRET: bool = false;

    /// The name of the object's ChronikCluster.
    fn cluster(&self) -> &str;

    /// The name of the topic, user or link, as the brokers know it.
    fn managed_name(&self) -> String;

    fn conditions(&self) -> &[Condition];

    /// Sets the metric with the number of objects.
    fn count(metrics: &Metrics, ready: i64, not_ready: i64);

    /// Sets the metrics that name single objects.
    fn name_failures(_metrics: &Metrics, _all: &[Arc<Self>]) {}

    /// One reconciliation, including the status. `None`: the object can be deleted now.
    fn reconcile(
        self,
        scope: &Scope<Self>,
    ) -> impl Future<Output = Result<Option<Verdict>, ReconcileError>> + Send;

    /// The reason of the condition Ready.
    fn ready_reason(&self) -> Option<&str> {
        Some(&self.conditions().iter().find(|c| c.type_ == "Ready")?.reason)
    }
}

/// Why an object could not be reconciled.
#[derive(Debug, Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Kube(#[from] kube::Error),
    #[error("reconciling took longer than {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("{name} may declare the same, but cannot be read: {why}")]
    UnreadableRival { name: String, why: String },
}
