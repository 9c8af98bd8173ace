//! Triggers the reconciliation of clusters: on changes of the ChronikCluster, its pods, PersistentVolumeClaims and
//! other objects, and periodically.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use futures::StreamExt;
use futures::channel::mpsc::{self, UnboundedSender};
use futures::stream::select_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service};
use kube::runtime::controller::{self, Action, Config, Controller};
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::utils::Backoff;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use crate::context::{Context, scoped};
use crate::crd::ChronikCluster;
use crate::decode;

use super::interface::{ApiServer, Network};
use super::names::CLUSTER_LABEL;
use super::observed::search::Searches;
use super::phases::report::Requeue;
use super::probe::Probe;
use super::reconcile::{ReconcileError, Reconciler};

/// A reconciliation that takes longer is aborted and retried.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(60);
/// Changes within this time trigger one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

struct State {
    ctx: Arc<Context>,
    /// Number of consecutive failures, by cluster.
    failures: Mutex<BTreeMap<String, u32>>,
    /// The tasks that watch the brokers of settled clusters. They end when they are dropped.
    probes: Mutex<BTreeMap<String, JoinSet<()>>>,
    /// The searches for other nodes that are in progress, by cluster.
    searches: Mutex<BTreeMap<String, Searches>>,
    /// Where the probes report a change.
    changed: UnboundedSender<ObjectRef<ChronikCluster>>,
}

/// Reconciles `ChronikCluster` objects. Never returns, and may be dropped at any time.
pub async fn run(ctx: Arc<Context>) {
    let scopes: Vec<Option<&str>> = match ctx.options.namespaces.as_slice() {
        [] => vec![None],
        namespaces => namespaces.iter().map(|namespace| Some(namespace.as_str())).collect(),
    };
    let mut stores = Vec::new();
    let mut streams = Vec::new();
    for scope in scopes {
        let (changed, changes) = mpsc::unbounded();
        let state = State {
            ctx: ctx.clone(),
            failures: Mutex::default(),
            probes: Mutex::default(),
            searches: Mutex::default(),
            changed,
        };
        let controller = controller_of(&ctx, scope).reconcile_on(changes);
        stores.push(controller.store());
        streams.push(controller.run(reconcile_object, on_error, Arc::new(state)).boxed());
    }
    let mut results = select_all(streams);
    while let Some(result) = results.next().await {
        match result {
            // Without a watch nothing is reconciled, so this is more important than the other errors.
            Err(e @ controller::Error::QueueError(_)) => tracing::warn!("cannot watch ChronikClusters: {e}"),
            Err(e) => tracing::debug!("{e}"),
            Ok(_) => {}
        }
        ctx.metrics.clusters(stores.iter().flat_map(Store::state));
    }
}

/// The delay before a failed watch is restarted, in seconds. All watches of a controller share it, so it has to stay
/// short.
struct WatchBackoff(u64);

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        self.0 = (self.0 * 2).clamp(1, 8);
        Some(Duration::from_secs(self.0))
    }
}

impl Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0 = 0;
    }
}

fn controller_of(ctx: &Arc<Context>, namespace: Option<&str>) -> Controller<ChronikCluster> {
    let client = &ctx.client;
    let (store, writer) = reflector::store();
    let clusters = decode::watch_own(ctx, namespace, store.clone()).reflect(writer).applied_objects();

    let labelled = watcher::Config::default().labels(CLUSTER_LABEL);
    Controller::for_stream(clusters, store)
        .with_config(Config::default().debounce(DEBOUNCE))
        .trigger_backoff(WatchBackoff(0))
        .watches(scoped::<StatefulSet>(client, namespace), labelled.clone(), of_cluster)
        .watches(scoped::<Pod>(client, namespace), labelled.clone(), of_cluster)
        .watches(scoped::<PersistentVolumeClaim>(client, namespace), labelled.clone(), of_cluster)
        .watches(scoped::<Service>(client, namespace), labelled.clone(), of_cluster)
        .watches(scoped::<ConfigMap>(client, namespace), labelled, of_cluster)
}

/// The cluster that an object's label refers to.
fn of_cluster<K: Resource + Clone + Debug + DeserializeOwned>(
    object: K,
) -> Option<ObjectRef<ChronikCluster>> {
    let name = object.labels().get(CLUSTER_LABEL)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}

async fn reconcile_object(cluster: Arc<ChronikCluster>, state: Arc<State>) -> Result<Action, ReconcileError> {
    let namespace = cluster.namespace().unwrap_or_default();
    let name = cluster.name_any();
    let began = Instant::now();
    lock(&state.probes).remove(&key(&cluster));

    let mut searches = lock(&state.searches).remove(&key(&cluster)).unwrap_or_default();
    let ctx = &*state.ctx;
    let reconciler = Reconciler {
        kubernetes: &ApiServer { ctx, namespace: &namespace },
        brokers: &Network { metrics: ctx.metrics.clone() },
        options: &ctx.options,
        metrics: &ctx.metrics,
    };
    let reconciled = reconciler.reconcile(&name, &mut searches);
    let outcome = tokio::time::timeout(RECONCILE_TIMEOUT, reconciled).await;
    if !searches.is_empty() && !matches!(outcome, Ok(Ok(Requeue::Never))) {
        lock(&state.searches).insert(key(&cluster), searches);
    }

    let outcome = outcome.unwrap_or(Err(ReconcileError::Timeout(RECONCILE_TIMEOUT)));
    let result = match &outcome {
        Ok(Requeue::After(_)) => "waiting",
        Ok(Requeue::Resync(_) | Requeue::Never) => "ok",
        Err(_) => "error",
    };
    state.ctx.metrics.reconciled("cluster", result, began.elapsed());

    let requeue = outcome?;
    lock(&state.failures).remove(&key(&cluster));
    Ok(match requeue {
        Requeue::After(time) => Action::requeue(time),
        Requeue::Resync(probe) => {
            start_probe(&state, &cluster, probe);
            Action::requeue(state.ctx.options.resync)
        }
        Requeue::Never => Action::await_change(),
    })
}

/// Watches the brokers of a settled cluster until its next resync, and triggers a reconciliation if they change.
fn start_probe(state: &State, cluster: &ChronikCluster, probe: Probe) {
    let changed = state.changed.clone();
    let object = ObjectRef::from_obj(cluster);
    let resync = state.ctx.options.resync;
    let network = Network { metrics: state.ctx.metrics.clone() };
    let mut task = JoinSet::new();
    task.spawn(async move {
        // A cluster that is deleted is not reconciled again.
        if tokio::time::timeout(resync, probe.until_change(&network)).await.is_ok() {
            let _ = changed.unbounded_send(object);
        }
    });

    // Probes that have ended are forgotten here, also those of deleted clusters.
    lock(&state.probes).retain(|_, task| task.try_join_next().is_none());
    lock(&state.probes).insert(key(cluster), task);
}

fn key(cluster: &ChronikCluster) -> String {
    format!("{}/{}", cluster.namespace().unwrap_or_default(), cluster.name_any())
}

fn on_error(cluster: Arc<ChronikCluster>, error: &ReconcileError, state: Arc<State>) -> Action {
    let key = key(&cluster);
    tracing::warn!(cluster = key, "cannot reconcile a ChronikCluster: {error}");
    let mut failures = lock(&state.failures);
    let count = failures.entry(key).or_insert(0);
    *count = count.saturating_add(1);
    Action::requeue(backoff(*count))
}

/// 1, 2, 4 ... seconds.
fn backoff(failures: u32) -> Duration {
    let doubled = 1u64.checked_shl(failures.saturating_sub(1).min(30)).unwrap_or(u64::MAX);
    Duration::from_secs(doubled).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_a_limit() {
        let seconds: Vec<u64> = [1, 2, 3, 6, 7, 100].map(|n| backoff(n).as_secs()).to_vec();
        assert_eq!(seconds, [1, 2, 4, 32, 60, 60]);
    }
}
