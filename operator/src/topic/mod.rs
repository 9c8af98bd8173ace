//! Reconciles `ChronikTopic` objects: fetch, decide, act, status.
//!
//! [`fetch`] reads the object, its cluster and the Kafka topic; [`decide`](decide::decide) determines the actions,
//! without I/O; [`act`] carries them out and reports them by Events; [`status`] computes the status. After the actions
//! the topic is read again, so that the status shows its actual state.

mod act;
mod decide;
mod facts;
mod fetch;
mod replicas;
mod status;
mod triggers;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::events::EventType;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{self, applier};
use kube::{Api, Resource, ResourceExt};
use thiserror::Error;
use tokio::sync::Semaphore;
use tracing::{debug, warn};

use self::act::{Outcome, Work, carry_out, update_status};
use self::decide::{Reason, Verdict, decide};
use crate::context::Context;
use crate::crd::{ChronikTopic, conditions};

/// Number of topics of one cluster that are reconciled concurrently. This limits the load on its brokers.
const PER_CLUSTER: usize = 4;
/// Number of topics of all clusters that are reconciled concurrently.
const CONCURRENCY: u16 = 64;
/// A reconciliation that takes longer is aborted and retried.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of decisions in one reconciliation. Usually there are two: one with actions, and one without.
const ROUNDS: usize = 4;

/// Delay before a retry if the problem may go away by itself at any time.
const SHORT_DELAY: Duration = Duration::from_secs(5);
/// Delay before a retry if a user probably has to do something first.
const LONG_DELAY: Duration = Duration::from_secs(15);

/// Why a topic could not be reconciled.
#[derive(Debug, Error)]
pub enum TopicError {
    #[error(transparent)]
    Kube(#[from] kube::Error),
    #[error("reconciling took longer than {} s", .0.as_secs())]
    Timeout(Duration),
}

/// The state for reconciling the topics of one namespace, or of all.
struct Scope {
    ctx: Arc<Context>,
    store: Store<ChronikTopic>,
    clusters: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl Scope {
    fn api(&self, object: &ChronikTopic) -> Api<ChronikTopic> {
        Api::namespaced(self.ctx.client.clone(), &object.namespace().unwrap_or_default())
    }

    /// The permits of a topic's cluster, so that an unresponsive cluster only delays its own topics.
    fn permits(&self, topic: &ChronikTopic) -> Arc<Semaphore> {
        let cluster = &topic.spec.cluster_ref.name;
        let key = format!("{}/{cluster}", topic.namespace().unwrap_or_default());
        let mut clusters = self.clusters.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove semaphores that are not in use. They are created again when needed.
        clusters.retain(|_, permits| Arc::strong_count(permits) > 1);
        clusters.entry(key).or_insert_with(|| Arc::new(Semaphore::new(PER_CLUSTER))).clone()
    }

    async fn record_event(&self, object: &ChronikTopic, kind: EventType, reason: &'static str, note: &str) {
        self.ctx.event(&object.object_ref(&()), kind, reason, note).await;
    }
}

/// Reconciles `ChronikTopic` objects. Never returns, and may be dropped at any time.
pub async fn run(ctx: Arc<Context>) {
    let mut stores = Vec::new();
    let mut tasks = Vec::new();
    let namespaces = ctx.options.namespaces.iter().cloned().map(Some).collect::<Vec<_>>();
    for namespace in if namespaces.is_empty() { vec![None] } else { namespaces } {
        let (store, writer) = reflector::store();
        stores.push(store.clone());
        let queue = match &namespace {
            Some(name) => triggers::queue(
                Api::namespaced(ctx.client.clone(), name),
                Api::namespaced(ctx.client.clone(), name),
                writer,
                &store,
            )
            .left_stream(),
            None => {
                triggers::queue(Api::all(ctx.client.clone()), Api::all(ctx.client.clone()), writer, &store)
                    .right_stream()
            }
        };
        let scope = Scope { ctx: ctx.clone(), store: store.clone(), clusters: Mutex::default() };
        let config = runtime::Config::default().concurrency(CONCURRENCY);
        let work = |topic, scope| Box::pin(reconcile(topic, scope));
        let results =
            applier(work, |_, _, _| Requeue::requeue(SHORT_DELAY), Arc::new(scope), store, queue, config);
        // Failures have already been logged. What remains are objects that were deleted before they were reconciled.
        tasks.push(results.for_each(|result| async move {
            if let Err(error) = result {
                debug!(%error, "a topic was not reconciled");
            }
        }));
    }
    tokio::join!(join_all(tasks), update_gauge(&ctx, &stores));
}

/// Updates the metric with the number of ready and other topics.
async fn update_gauge(ctx: &Context, stores: &[Store<ChronikTopic>]) {
    let mut ticks = tokio::time::interval(SHORT_DELAY);
    loop {
        ticks.tick().await;
        let topics: Vec<Arc<ChronikTopic>> = stores.iter().flat_map(Store::state).collect();
        let is_ready = |topic: &&Arc<ChronikTopic>| {
            topic.status.as_ref().is_some_and(|status| conditions::is_true(&status.conditions, "Ready"))
        };
        let ready = topics.iter().filter(is_ready).count();
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        ctx.metrics.topics(number(ready), number(topics.len() - ready));
    }
}

async fn reconcile(topic: Arc<ChronikTopic>, scope: Arc<Scope>) -> Result<Requeue, TopicError> {
    let Ok(_permit) = scope.permits(&topic).acquire_owned().await else {
        return Ok(Requeue::requeue(SHORT_DELAY));
    };
    let started = Instant::now();
    let result = tokio::time::timeout(RECONCILE_TIMEOUT, reconcile_topic(&scope, &topic)).await;
    let result = result.unwrap_or(Err(TopicError::Timeout(RECONCILE_TIMEOUT)));
    let label = match &result {
        Ok(verdict) if verdict.as_ref().is_none_or(Verdict::is_ready) => "ok",
        Ok(_) => "waiting",
        Err(_) => "error",
    };
    scope.ctx.metrics.reconciled("topic", label, started.elapsed());
    match result {
        Ok(Some(verdict)) => Ok(Requeue::requeue(requeue_delay(verdict.reason, scope.ctx.options.resync))),
        Ok(None) => Ok(Requeue::await_change()),
        Err(error) => {
            let (namespace, name) = (topic.namespace().unwrap_or_default(), topic.name_any());
            warn!(namespace, name, %error, "cannot reconcile a topic");
            Err(error)
        }
    }
}

/// One reconciliation. `None`: the object was deleted, or can be deleted now.
async fn reconcile_topic(scope: &Scope, cached: &ChronikTopic) -> Result<Option<Verdict>, TopicError> {
    let Some(object) = fetch::object(scope, cached).await? else { return Ok(None) };
    let before = status::ready_reason(object.status.as_ref()).map(str::to_string);
    let observation = fetch::observe(scope, &object).await?;
    let mut work = Work::new(object, observation);

    let mut decision = decide(&work.object, &work.observation.facts);
    let mut drift =
        decision.observed.as_mut().map(|observed| std::mem::take(&mut observed.drift)).unwrap_or_default();
    let mut failed = None;
    for _ in 0..ROUNDS {
        if decision.actions.is_empty() || failed.is_some() {
            break;
        }
        match carry_out(scope, &mut work, &decision).await? {
            Outcome::Released => return Ok(None),
            Outcome::Done => {}
            Outcome::Failed(verdict) => failed = Some(verdict),
        }
        if failed.as_ref().is_none_or(|verdict| !verdict.reason.is_unobserved()) {
            work.observation.refresh(&work.object).await;
            decision = decide(&work.object, &work.observation.facts);
        } else {
            decision.observed = None;
        }
    }
    if facts::is_being_deleted(&work.object) && !facts::has_finalizer(&work.object) {
        return Ok(None);
    }

    // Report the drift that was found at first, even if it has been corrected since.
    if let Some(observed) = &mut decision.observed {
        std::mem::swap(&mut observed.drift, &mut drift);
    } else if !drift.is_empty() {
        work.object.status.get_or_insert_default().drift = drift;
    }
    let verdict = failed.unwrap_or(decision.verdict);
    update_status(scope, &mut work, &verdict, decision.observed.as_ref()).await?;
    report_ready(scope, &work.object, before.as_deref(), &verdict).await;
    Ok(Some(verdict))
}

/// Reports by an Event that the condition Ready has another reason than before.
async fn report_ready(scope: &Scope, object: &ChronikTopic, before: Option<&str>, verdict: &Verdict) {
    if before == Some(verdict.reason.name()) {
        return;
    }
    let is_normal = matches!(verdict.reason, Reason::Synced | Reason::Reassigning);
    let kind = if is_normal { EventType::Normal } else { EventType::Warning };
    scope.record_event(object, kind, verdict.reason.name(), &verdict.message).await;
}

/// The delay until the next reconciliation, if the object and its cluster do not change before.
fn requeue_delay(reason: Reason, resync: Duration) -> Duration {
    match reason {
        Reason::BrokerUnreachable
        | Reason::Creating
        | Reason::Applying
        | Reason::Reassigning
        | Reason::TooFewBrokers
        | Reason::TooFewInSync => SHORT_DELAY.min(resync),
        Reason::Refused | Reason::Conflict | Reason::FeatureLevelTooLow => LONG_DELAY.min(resync),
        _ => resync,
    }
}

fn plural(count: i32, what: &str) -> String {
    match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    }
}
