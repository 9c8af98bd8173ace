//! Runs the reconciliations of one kind of object.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use futures::StreamExt;
use futures::future::join_all;
use kube::api::ListParams;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::events::EventType;
use kube::runtime::reflector::Store;
use kube::runtime::reflector::store::Writer;
use kube::runtime::{self, applier};
use kube::{Api, ResourceExt};
use tokio::sync::Semaphore;
use tracing::{debug, warn};

use super::{Dependent, Reason, ReconcileError, Scope, Verdict, triggers};
use crate::context::{Context, scoped};
use crate::crd::conditions;

/// Number of objects of one cluster that are reconciled concurrently. This limits the load on its brokers.
const PER_CLUSTER: usize = 4;
/// Number of objects of all clusters that are reconciled concurrently.
const CONCURRENCY: u16 = 64;
/// A reconciliation that takes longer is aborted and retried.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay before a retry if the problem may go away by itself at any time.
const SHORT_DELAY: Duration = Duration::from_secs(5);
/// Delay before a retry if a user probably has to do something first.
const LONG_DELAY: Duration = Duration::from_secs(15);

/// Reconciles the objects of a kind. Never returns, and may be dropped at any time.
pub async fn run<K: Dependent>(ctx: Arc<Context>) {
    let mut stores = Vec::new();
    let mut tasks = Vec::new();
    let namespaces = ctx.options.namespaces.iter().cloned().map(Some).collect::<Vec<_>>();
    for namespace in if namespaces.is_empty() { vec![None] } else { namespaces } {
        let writer = Writer::<K>::default();
        stores.push(writer.as_reader());
        tasks.push(run_in(ctx.clone(), namespace, writer));
    }
    tokio::join!(join_all(tasks), update_gauge(&ctx, &stores));
}

async fn run_in<K: Dependent>(ctx: Arc<Context>, namespace: Option<String>, writer: Writer<K>) {
    wait_until_served::<K>(scoped(&ctx.client, namespace.as_deref())).await;
    let store = writer.as_reader();
    let queue = triggers::queue(&ctx, namespace.as_deref(), writer);
    let scope = Arc::new(Scope { ctx, store: store.clone() });
    let config = runtime::Config::default().concurrency(CONCURRENCY);
    let permits = Permits::default();
    let work = move |object: Arc<K>, scope| Box::pin(reconcile(permits.of(&*object), object, scope));
    let results = applier(work, |_, _, _| Requeue::requeue(SHORT_DELAY), scope, store, queue, config);
    // Failures have already been logged. What remains are objects that were deleted before they were reconciled.
    let log = |result| async move {
        if let Err(error) = result {
            debug!(%error, "a {} was not reconciled", K::NOUN);
        }
    };
    results.for_each(log).await;
}

/// An installation with its own CRDs or RBAC rules may lack a newer kind. A watch would fill the log with that.
async fn wait_until_served<K: Dependent>(api: Api<K>) {
    let mut is_logged = false;
    while let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await {
        if !std::mem::replace(&mut is_logged, true) {
            warn!(
                %error,
                "{}s are not managed until the CRD {} is installed and the operator may list them",
                K::NOUN,
                K::crd_name()
            );
        }
        tokio::time::sleep(SHORT_DELAY).await;
    }
}

/// Permits by cluster, so that an unresponsive cluster only delays its own objects.
#[derive(Default)]
struct Permits(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl Permits {
    fn of(&self, object: &impl Dependent) -> Arc<Semaphore> {
        let key = format!("{}/{}", object.namespace().unwrap_or_default(), object.cluster());
        let mut clusters = lock(&self.0);
        // Remove semaphores that are not in use. They are created again when needed.
        clusters.retain(|_, permits| Arc::strong_count(permits) > 1);
        clusters.entry(key).or_insert_with(|| Arc::new(Semaphore::new(PER_CLUSTER))).clone()
    }
}

/// Updates the metrics that tell which objects are ready.
async fn update_gauge<K: Dependent>(ctx: &Context, stores: &[Store<K>]) {
    let mut ticks = tokio::time::interval(SHORT_DELAY);
    loop {
        ticks.tick().await;
        let all: Vec<Arc<K>> = stores.iter().flat_map(Store::state).collect();
        let ready = all.iter().filter(|object| conditions::is_true(object.conditions(), "Ready")).count();
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        K::count(&ctx.metrics, number(ready), number(all.len() - ready));
        K::name_failures(&ctx.metrics, &all);
    }
}

async fn reconcile<K: Dependent>(
    permits: Arc<Semaphore>,
    object: Arc<K>,
    scope: Arc<Scope<K>>,
) -> Result<Requeue, ReconcileError> {
    let Ok(_permit) = permits.acquire_owned().await else {
        return Ok(Requeue::requeue(SHORT_DELAY));
    };

    let started = Instant::now();
    let result = tokio::time::timeout(RECONCILE_TIMEOUT, reconcile_current(&scope, &*object)).await;
    let result = result.unwrap_or(Err(ReconcileError::Timeout(RECONCILE_TIMEOUT)));
    let label = match &result {
        Ok(verdict) if verdict.as_ref().is_none_or(Verdict::is_ready) => "ok",
        Ok(_) => "waiting",
        Err(_) => "error",
    };
    scope.ctx.metrics.reconciled(K::NOUN, label, started.elapsed());

    match result {
        Ok(Some(verdict)) => Ok(Requeue::requeue(requeue_delay(verdict.reason, scope.ctx.options.resync))),
        Ok(None) => Ok(Requeue::await_change()),
        Err(error) => {
            let namespace = object.namespace().unwrap_or_default();
            let name = object.name_any();
            warn!(namespace, name, %error, "cannot reconcile a {}", K::NOUN);
            Err(error)
        }
    }
}

/// Reconciles the object as it is now, and reports by an Event if the condition Ready has another reason than before.
async fn reconcile_current<K: Dependent>(
    scope: &Scope<K>,
    cached: &K,
) -> Result<Option<Verdict>, ReconcileError> {
    let Some(object) = scope.current(cached).await? else { return Ok(None) };
    let before = object.ready_reason().map(str::to_string);
    let Some(verdict) = object.reconcile(scope).await? else { return Ok(None) };
    if before.as_deref() != Some(verdict.reason.name()) {
        let is_normal = (verdict.is_ready() && verdict.reason != Reason::UnknownLeaderRack)
            || matches!(verdict.reason, Reason::Reassigning | Reason::Promoting | Reason::Applying);
        let kind = if is_normal { EventType::Normal } else { EventType::Warning };
        scope.record_event(cached, kind, verdict.reason.name(), &verdict.message).await;
    }
    Ok(Some(verdict))
}

/// The delay until the next reconciliation, if the object and its cluster do not change before.
fn requeue_delay(reason: Reason, resync: Duration) -> Duration {
    match reason {
        Reason::BrokerUnreachable
        | Reason::Creating
        | Reason::Applying
        | Reason::Reassigning
        | Reason::TooFewBrokers
        | Reason::TooFewInSync
        | Reason::Promoting
        | Reason::SecretMissing => SHORT_DELAY.min(resync),
        Reason::Refused | Reason::Conflict => LONG_DELAY.min(resync),
        // The status has the lag.
        Reason::Mirroring | Reason::LinkFailing | Reason::SourceMissing => LONG_DELAY.min(resync),
        _ => resync,
    }
}
