//! Reconciles `ChronikLink` objects: gives the brokers access to the source, and then changes the link through their admin API.
//!
//! A link copies topics from another cluster, its source. A promotion ends the copying, for a migration or a failover.
//! `object` is the ChronikLink in Kubernetes, and `link` is the state that the brokers report.

mod access;
mod decide;
mod source;
mod status;
#[cfg(test)]
mod tests;

use chronik_logic_data::link::status::LinkStatus;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::events::EventType;

use self::access::Access;
use self::decide::{Change, Removal};
use crate::broker::admin::{AdminError, Links};
use crate::cluster::running_brokers;
use crate::crd::{ChronikCluster, ChronikLink};
use crate::dependent::{
    self, ClusterFacts, ClusterView, Dependent, Reason, ReconcileError, Verdict, has_finalizer,
    is_being_deleted,
};
use crate::metrics::Metrics;

type Scope = dependent::Scope<ChronikLink>;

/// Why a reconciliation has ended early.
enum Failure {
    Reported(Verdict),
    Retried(ReconcileError),
}

impl From<Verdict> for Failure {
    fn from(verdict: Verdict) -> Failure {
        Failure::Reported(verdict)
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Failure {
        Failure::Retried(error.into())
    }
}

impl From<ReconcileError> for Failure {
    fn from(error: ReconcileError) -> Failure {
        Failure::Retried(error)
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Failure {
        Failure::Reported(match error {
            AdminError::Refused { status, text, .. } if status.is_client_error() => {
                Verdict::new(Reason::Refused, text)
            }
            other => Verdict::new(Reason::BrokerUnreachable, other.to_string()),
        })
    }
}

impl Dependent for ChronikLink {
    const NOUN: &'static str = "link";
    const FINALIZER: &'static str = "chronik.io/link";

    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn managed_name(&self) -> String {
        self.name_any()
    }

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn count(metrics: &Metrics, ready: i64, not_ready: i64) {
        metrics.links(ready, not_ready);
    }

    async fn reconcile(mut self, scope: &Scope) -> Result<Option<Verdict>, ReconcileError> {
        let mut link = None;
        let result = if is_being_deleted(&self) {
            remove(scope, &mut self).await.map(|()| None)
        } else {
            sync(scope, &mut self, &mut link).await.map(Some)
        };
        let verdict = match result {
            Ok(None) => return Ok(None),
            Ok(Some(verdict)) | Err(Failure::Reported(verdict)) => verdict,
            Err(Failure::Retried(error)) => return Err(error),
        };
        let status = status::status(&self, link.as_ref(), &verdict, &Time(Timestamp::now()));
        if self.status.as_ref() != Some(&status) {
            scope.patch_status(&self, &status).await?;
        }
        Ok(Some(verdict))
    }
}

/// A broker that responds, and what it says about the link.
struct Contact {
    links: Links,
    link: Option<LinkStatus>,
    /// The pods of all running brokers.
    pods: Vec<Pod>,
}

/// Returns the cluster if it may be changed.
fn usable<'a>(
    object: &ChronikLink,
    cluster: Option<&'a ChronikCluster>,
) -> Result<&'a ChronikCluster, Verdict> {
    let name = object.cluster();
    let is_paused = cluster.map_or(ClusterFacts::Missing, ClusterView::of).ready(name)?.paused;
    cluster
        .filter(|_| !is_paused)
        .ok_or_else(|| Verdict::new(Reason::ClusterPaused, format!("the cluster {name} is paused")))
}

async fn contact(scope: &Scope, cluster: &ChronikCluster, name: &str) -> Result<Contact, Failure> {
    let (pods, admins): (Vec<_>, Vec<_>) = running_brokers(&scope.ctx, cluster).await?.into_iter().unzip();
    let mut failure = Verdict::new(Reason::BrokerUnreachable, "no broker is running").into();
    for links in admins.into_iter().map(Links::new).take(3) {
        match links.find(name).await {
            Ok(link) => return Ok(Contact { links, link, pods }),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Creates or changes the link at the brokers, so that it matches the spec, and returns what the conditions should say.
/// Leaves the latest state in `link` for the status, also after a failure.
async fn sync(
    scope: &Scope,
    object: &mut ChronikLink,
    link: &mut Option<LinkStatus>,
) -> Result<Verdict, Failure> {
    let cluster = scope.cluster(object).await?;
    let cluster = usable(object, cluster.as_ref())?;
    let name = object.name_any();
    let Contact { links, link: found, pods } = contact(scope, cluster, &name).await?;
    *link = found;
    if !has_finalizer(object) {
        scope.add_finalizer(object).await?;
    }

    // A forced promotion or a pause comes first, because a failover must not depend on the source or its Secret.
    if let Some(Change { verb, selection }) = link.as_ref().and_then(|link| decide::stop(&object.spec, link))
    {
        *link = Some(links.change(&name, verb, &selection).await?);
    }
    // A promoted link no longer reads from its source, so nothing is left to set up.
    if let Some(link) = link.as_ref().filter(|link| decide::is_promoted(link)) {
        return Ok(status::verdict(link));
    }

    // A link that does not exist yet is not created with a forced promotion: its empty topics would look complete.
    decide::check_creation(&object.spec, link.as_ref())?;

    // Before the link is defined, the brokers get access to the source: a NetworkPolicy and a file with client
    // properties, as far as the source needs them.
    let access = Access::new(&scope.ctx, cluster, object);
    let source = source::resolve(&scope.ctx.client, object, cluster).await?;
    let properties_path = access.grant(&source, &pods).await?;
    let wanted = decide::definition(&object.spec, source.address.clone(), properties_path);
    let link = match link {
        Some(link) if link.spec == wanted => link,
        _ => match links.put(&name, &wanted).await {
            Ok(defined) => link.insert(defined),
            // The kubelet has not put that file into the broker's pod yet. It is prompted to, and a later reconciliation
            // tries again.
            Err(AdminError::Refused { text, .. }) if access.is_file_missing(&text) => {
                return Ok(access.trigger_reload(&pods).await?);
            }
            Err(error) => return Err(error.into()),
        },
    };

    // With the definition in place, the link or its topics are paused, resumed or promoted as the spec says. None of
    // this happens if `spec.promotion.topics` names a topic that the link is known to lack.
    decide::check_promotion(&object.spec, link)?;
    for Change { verb, selection } in decide::changes(object, link) {
        *link = links.change(&name, verb, &selection).await?;
    }
    Ok(status::verdict(link))
}

async fn remove(scope: &Scope, object: &mut ChronikLink) -> Result<(), Failure> {
    if !has_finalizer(object) {
        return Ok(());
    }
    let cluster = scope.cluster(object).await?.filter(|cluster| !is_being_deleted(cluster));
    // Deleting a namespace or the CRD does not mean to delete records, and must not wait for brokers.
    if let Some(cluster) = &cluster
        && scope.parent_deletion(object).await.is_none()
    {
        match remove_from_brokers(scope, object, cluster).await {
            Err(Failure::Reported(cause)) => {
                let warning = decide::give_up_removal(object, cause, Timestamp::now())?;
                scope.record_event(object, EventType::Warning, "LinkKept", &warning).await;
            }
            other => other?,
        }
        Access::new(&scope.ctx, cluster, object).revoke().await?;
    }
    Ok(scope.remove_finalizer(object).await?)
}

async fn remove_from_brokers(
    scope: &Scope,
    object: &ChronikLink,
    cluster: &ChronikCluster,
) -> Result<(), Failure> {
    let cluster = usable(object, Some(cluster))?;
    let name = object.name_any();
    let Contact { links, link, .. } = contact(scope, cluster, &name).await?;
    match link.map(|link| decide::removal(&object.spec, &link)) {
        Some(Removal::Delete { with_topics }) => links.delete(&name, with_topics).await?,
        Some(Removal::Pause) => drop(links.change(&name, "pause", &Default::default()).await?),
        None => {}
    }
    Ok(())
}
