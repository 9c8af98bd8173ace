//! Writes the markers that commit or abort a transaction into each of its partitions, whichever broker leads them, and
//! retries as long as necessary. Then notifies the coordinator.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use chronik_base_protocol::ids::LeaderEpoch;
use chronik_base_threads::lock;
use chronik_cluster_peer::message::transactions::{TransactionAnswer, TransactionRequest};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_coordinators::txn::{Call, Markers};
use chronik_logic_data::log::EndMarker;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Coordinator;
use super::batches::Batches;
use super::end_marker::{Appended, MarkerLog};
use super::remote::error_of;
use crate::coordinator::Term;

/// How long to wait before another attempt to write a marker. Doubled after each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The first attempt whose failure is logged. Later ones are logged ever more rarely.
const LOGGED_ATTEMPT: u32 = 8;

pub struct Writer {
    metadata: Arc<MetadataStore>,
    log: Arc<MarkerLog>,
    others: Arc<Batches>,
    written: Counter,
    /// The current task for each transactional id. A coordinator that was loaded again also requests its markers again. The
    /// earlier task must not write its markers any more then, since the producer may already have a new transaction with the
    /// same epoch.
    current: Mutex<CurrentTasks>,
}

#[derive(Default)]
struct CurrentTasks {
    last: u64,
    by_id: HashMap<StrBytes, u64>,
}

/// A decided transaction, and the task that ends it.
struct Decision {
    coordinator: Weak<Coordinator>,
    term: Term,
    markers: Markers,
    task: u64,
}

/// A marker that was given to the leader of its partition.
struct Attempt {
    leader_epoch: LeaderEpoch,
    appended: Appended,
}

/// How the attempts to write one marker have ended.
#[derive(PartialEq, Eq)]
enum Written {
    /// It is committed, or not needed any more.
    Done,
    /// Another task or broker has taken over.
    Superseded,
}

impl Decision {
    /// Whether the transaction is not complete yet, and this broker is still its coordinator, without interruption.
    fn is_pending(&self) -> bool {
        let Markers { transactional_id: id, producer, .. } = &self.markers;
        let coordinator = self.coordinator.upgrade();
        let decided =
            coordinator.and_then(|c| c.inspect_in(self.term, |shard| shard.has_decided(id, *producer)));
        decided == Some(true)
    }
}

impl Writer {
    pub fn new(
        metadata: Arc<MetadataStore>,
        log: Arc<MarkerLog>,
        others: Arc<Batches>,
        written: Counter,
    ) -> Writer {
        Writer { metadata, log, others, written, current: Mutex::default() }
    }

    fn current(&self) -> MutexGuard<'_, CurrentTasks> {
        lock(&self.current)
    }

    /// Writes the markers for the decisions of the coordinator, which arrive together with the term in which they were made.
    /// Ends with the coordinator.
    pub async fn run(
        self: Arc<Self>,
        coordinator: Weak<Coordinator>,
        mut decisions: mpsc::UnboundedReceiver<(Term, Markers)>,
    ) {
        while let Some((term, markers)) = decisions.recv().await {
            let mut decision = Decision { coordinator: coordinator.clone(), term, markers, task: 0 };
            // Whoever leads now has loaded the decision, and requests the markers, too. It may even have done so before.
            if !decision.is_pending() {
                continue;
            }
            decision.task = self.begin(&decision.markers.transactional_id);
            // An earlier task may have completed the transaction before this one began. From now on, no other can.
            if !decision.is_pending() {
                self.cancel(&decision);
                continue;
            }
            tokio::spawn(self.clone().end(decision));
        }
    }

    /// Starts a new task for a transactional id, which supersedes any earlier one. Returns its number.
    fn begin(&self, id: &StrBytes) -> u64 {
        let mut current = self.current();
        current.last += 1;
        let task = current.last;
        current.by_id.insert(id.clone(), task);
        task
    }

    fn cancel(&self, Decision { markers, task, .. }: &Decision) {
        let mut current = self.current();
        if current.by_id.get(&markers.transactional_id) == Some(task) {
            current.by_id.remove(&markers.transactional_id);
        }
    }

    /// Writes all markers of a transaction, and notifies the coordinator.
    async fn end(self: Arc<Self>, decision: Decision) {
        let decision = Arc::new(decision);
        let mut writing = JoinSet::new();
        let Decision { coordinator, term, markers, task } = &*decision;
        for (topic, index) in markers.partitions.clone() {
            // All markers are appended before the first wait, so that they share a flush.
            let first = self.attempt(&decision, &topic, index);
            writing.spawn(self.clone().write(decision.clone(), topic, index, first));
        }

        let id = &markers.transactional_id;
        simulated_bug!(CompleteBeforeMarkers => writing.detach_all());
        while let Some(written) = writing.join_next().await {
            if !matches!(written, Ok(Written::Done)) {
                return self.cancel(&decision);
            }
        }

        let Some(coordinator) = coordinator.upgrade() else { return };
        let call = Call::MarkersWritten { transactional_id: id.clone(), producer: markers.producer };
        // The lock is held during the call, so that no other task begins between the check and the completion.
        let completed = {
            let mut current = self.current();
            if current.by_id.get(id) != Some(task) {
                return;
            }
            current.by_id.remove(id);
            coordinator.call_in(*term, call)
        };
        // If this fails, the coordinator is being loaded and will request these markers again.
        let _ = completed.await;
    }

    /// Retries until the marker is committed in one partition, across changes of its leader. `first` is the attempt that
    /// the caller has already made; `None` means, as from [`Writer::attempt`], that another task or broker has taken over.
    async fn write(
        self: Arc<Self>,
        decision: Arc<Decision>,
        topic: TopicName,
        index: i32,
        first: Option<Attempt>,
    ) -> Written {
        let id = decision.markers.transactional_id.as_str();
        let mut attempt = first;
        let mut pause = FIRST_PAUSE;

        for attempts in 1_u32.. {
            let Some(appended) = attempt else { return Written::Superseded };
            match self.committed(&topic, index, appended).await {
                Ok(()) => {
                    self.written.inc();
                    break;
                }
                // A newer epoch of the producer or the coordinator has already ended the transaction.
                Err(
                    e @ (ResponseError::InvalidProducerEpoch | ResponseError::TransactionCoordinatorFenced),
                ) => {
                    tracing::warn!(transactional_id = id, "a transaction marker was rejected: {e}");
                    break;
                }
                Err(why) if attempts >= LOGGED_ATTEMPT && attempts.is_power_of_two() => {
                    tracing::warn!(
                        transactional_id = id,
                        "cannot write a transaction marker to {}-{index}, retrying: {why}",
                        topic.as_str()
                    );
                }
                Err(_) => {}
            }

            simulated_bug!(MarkerGivenUp => break);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            attempt = self.attempt(&decision, &topic, index);
        }
        Written::Done
    }

    /// Waits for the marker, but no longer than the partition has this leader. A leader that is cut off cannot answer, and may
    /// not know that there is another one.
    async fn committed(
        &self,
        topic: &str,
        index: i32,
        Attempt { leader_epoch, mut appended }: Attempt,
    ) -> Result<(), ResponseError> {
        loop {
            if let Ok(result) = timeout(LONGEST_PAUSE, &mut appended).await {
                return result;
            }
            let image = self.metadata.image();
            let led = image.topic(topic).and_then(|topic| topic.partition(index));
            if led.is_none_or(|led| led.leader_epoch != leader_epoch) {
                return Err(ResponseError::NotLeaderOrFollower);
            }
        }
    }

    /// Has the marker appended by the current leader of the partition. `None` if another task or broker has taken over.
    fn attempt(&self, decision: &Decision, topic: &TopicName, index: i32) -> Option<Attempt> {
        let Decision { markers, task, .. } = decision;
        if !decision.is_pending() {
            return None;
        }
        let image = self.metadata.image();

        // Held until the marker is appended, so that no other task can begin before.
        let current = self.current();
        if current.by_id.get(&markers.transactional_id) != Some(task) {
            return None;
        }
        Some(self.append_at_leader(&image, decision, topic, index))
    }

    /// Hands the marker to the partition's leader according to `image`, which is this broker or another, without waiting.
    /// The attempt's `appended` resolves with the outcome, and succeeds at once if the partition needs no marker.
    fn append_at_leader(
        &self,
        image: &MetadataImage,
        decision: &Decision,
        topic: &TopicName,
        index: i32,
    ) -> Attempt {
        let Decision { term, markers, .. } = decision;
        // Whether each transaction of this producer has its own epoch, by which a late marker can be recognized.
        let has_own_epoch = markers.has_own_epoch;
        let marker = EndMarker {
            producer_id: markers.producer.id,
            producer_epoch: markers.producer.epoch,
            coordinator_epoch: term.epoch.0,
            commit: markers.commit,
        };

        let led = image
            .topic(topic)
            .filter(|topic| topic.active_link().is_none())
            .and_then(|topic| topic.partition(index));
        let leader_epoch = led.map(|led| led.leader_epoch).unwrap_or_default();

        let appended: Appended = match led.map(|led| led.leader) {
            // The partition was deleted, or a link copies its topic from a source cluster. In such a copy, a marker would
            // take an offset that belongs to a record of the source.
            None => Box::pin(std::future::ready(Ok(()))),
            Some(NO_LEADER) => Box::pin(std::future::ready(Err(ResponseError::LeaderNotAvailable))),
            Some(leader) if leader == self.log.broker_id => {
                self.log.append(image, (topic, index), marker, has_own_epoch)
            }
            Some(leader) => {
                let topic = topic.to_string();
                let request =
                    TransactionRequest::End { marker, has_own_epoch, topic, partition: index, leader_epoch };
                let answered = self.others.ask(leader, request.by_id(image));
                Box::pin(async move {
                    match answered.await {
                        Ok(TransactionAnswer::End(written)) => written.map_err(error_of),
                        Ok(TransactionAnswer::Include(_)) => Err(ResponseError::UnknownServerError),
                        Err(_) => Err(ResponseError::NetworkException),
                    }
                })
            }
        };
        Attempt { leader_epoch, appended }
    }
}
