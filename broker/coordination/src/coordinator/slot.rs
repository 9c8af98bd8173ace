//! One partition of a coordinator's internal topic, with its state machine.
//!
//! A *step* is one action of the machine, such as handling a request. It changes the machine at once, and yields records to
//! append, answers, and *effects*: actions outside of the machine. A *ticket* is the number by which an answer finds its
//! request.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_coordinators::coordinator::Subject;
use chronik_core::clock::Now;
use chronik_core::log::AppendError;
use chronik_core::simulated_bug;
use chronik_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use chronik_protocol::record_batch::{FirstSequence, Verified};
use chronik_storage::clock::steady_ms;
use chronik_storage::handle::PartitionHandle;
use chronik_storage::handle::led::LedPartition;
use chronik_storage::lock;
use chronik_storage::partition::waiting::Confirmation;
use chronik_storage::partition::{ReadError, Refused};
use kafka_protocol::error::ResponseError;
use tokio::sync::{mpsc, oneshot};

use super::load::LoadStats;
use super::uncommitted::Uncommitted;
use super::{Answered, Machine, Origin, Outcome, Parts, Record, Setup, Term, Transactional, load};

/// How long to wait before another attempt to load a partition.
const RETRY_LOAD_AFTER: Duration = Duration::from_secs(5);
/// How long to wait before a partition is loaded again after a failed write.
const RELOAD_AFTER: Duration = Duration::from_millis(100);
/// The maximum size of a record in a batch in addition to its key and value: lengths, timestamp, offset.
const RECORD_OVERHEAD: usize = 32;
/// The maximum size of a batch in addition to its records.
const BATCH_OVERHEAD: usize = 128;

/// A machine, and the requests that wait for its answers.
pub struct Slot<M: Machine> {
    pub id: TopicIdPartition,
    pub epoch: LeaderEpoch,
    log: Arc<dyn PartitionHandle>,
    parts: Parts<M>,
    state: Mutex<State<M>>,
    /// When the machine has something to do, by [`steady_ms`]; `i64::MAX` for never.
    next_tick_ms: AtomicI64,
}

enum State<M: Machine> {
    Loading(Loading<M>),
    Active(Box<Active<M>>),
    /// This broker no longer leads the partition, or is shutting down.
    Closed,
}

/// The state of a slot while its machine is being loaded.
struct Loading<M: Machine> {
    /// The waiting requests in order, each with its deadline. Some clients give up soon if they are refused.
    calls: VecDeque<(Instant, M::Call, AnswerSender<M::Answer>)>,
}

impl<M: Machine> Loading<M> {
    fn begin() -> State<M> {
        State::Loading(Loading { calls: VecDeque::new() })
    }
}

struct Active<M: Machine> {
    machine: M,
    /// The offset of the last metadata image that was passed to the machine.
    metadata_offset: Option<u64>,
    last_ticket: u64,
    waiting: Waiting<M::Answer>,
    release: mpsc::UnboundedSender<Release<M>>,
    uncommitted: Arc<Uncommitted>,
}

type AnswerSender<A> = oneshot::Sender<Answered<A>>;
/// The requests that wait, by ticket.
type Waiting<A> = HashMap<u64, AnswerSender<A>>;

/// The answers and effects of a step, which are released when its append and all earlier ones are committed.
struct Release<M: Machine> {
    committed: Option<Confirmation>,
    changed: Vec<Subject>,
    /// The deadline until which the step's requests wait for other replicas.
    until: Instant,
    answers: Vec<(AnswerSender<M::Answer>, M::Answer)>,
    effects: Vec<M::Effect>,
}

impl<M: Machine> Slot<M> {
    /// `None` if this broker does not serve the partition.
    pub fn new(led: &LedPartition<'_>, parts: Parts<M>) -> Option<Arc<Slot<M>>> {
        let id = led.id;
        let epoch = led.leader_epoch;
        let log = led.unfinished_log()?;
        let state = Mutex::new(Loading::begin());
        let next_tick_ms = AtomicI64::new(i64::MAX);
        Some(Arc::new(Slot { id, epoch, log, parts, state, next_tick_ms }))
    }

    fn state(&self) -> MutexGuard<'_, State<M>> {
        lock(&self.state)
    }

    fn term(&self) -> Term {
        Term { partition: self.id.partition, epoch: self.epoch }
    }

    fn is_closed(&self) -> bool {
        matches!(*self.state(), State::Closed)
    }

    /// Checks with the active controller that this broker still leads the partition.
    ///
    /// # Errors
    /// One that makes clients retry.
    pub async fn confirm_leadership(&self) -> Result<(), ResponseError> {
        let refresh = self.parts.setup.metadata.refresh();
        match tokio::time::timeout(self.parts.commit_limit, refresh).await {
            _ if self.is_closed() => Err(ResponseError::NotCoordinator),
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ResponseError::CoordinatorNotAvailable),
        }
    }

    /// Starts loading the partition.
    pub fn open(self: Arc<Self>) {
        tokio::spawn(self.load());
    }

    /// Loads the machine, and tries again until that succeeds or the slot is closed.
    async fn load(self: Arc<Self>) {
        loop {
            let loaded = match load::committed(&self.log, || !self.is_closed()).await {
                Ok(end) => {
                    // Acquired only now, since waiting for other replicas may take long. The semaphore is never closed.
                    let _permit = self.parts.loads.acquire().await;
                    if self.is_closed() {
                        return;
                    }
                    self.replay(end).await
                }
                Err(closed) => Err(closed),
            };

            match loaded {
                Ok((machine, stats)) => {
                    self.report_load(&stats);
                    return self.loaded(machine);
                }
                Err(_) if self.is_closed() => return,
                Err(why) => {
                    tracing::error!(
                        partition = self.id.partition,
                        "cannot load {}, retrying: {why}",
                        M::MANAGES
                    );
                    tokio::time::sleep(RETRY_LOAD_AFTER).await;
                }
            }
        }
    }

    /// Builds a machine from the records below `end`.
    async fn replay(&self, end: Offset) -> Result<(M, LoadStats), ReadError> {
        let setup = &self.parts.setup;

        // Another broker's clock may be wrong, so the times in its records are replaced.
        let terms = setup.logs.clock().terms(self.id);
        let now_ms = setup.logs.clock().now().clock_ms;
        let me = setup.broker_id;
        let times = move |epoch| {
            simulated_bug!(ForeignClockBelieved => return None);
            terms.replacement_ms(epoch, me, now_ms)
        };

        let restored_ends = setup.metadata.image().tier().restored_ends(self.id).to_vec();
        load::load(&self.log, self.empty(), &restored_ends, end, times).await
    }

    fn report_load(&self, stats: &LoadStats) {
        let metrics = &self.parts.setup.metrics;
        metrics.load.observe_since(stats.began);
        metrics.unreadable.inc_by(stats.unreadable);

        if stats.records > 0 {
            tracing::info!(
                partition = self.id.partition,
                records = stats.records,
                unreadable = stats.unreadable,
                "loaded {} in {} ms",
                M::MANAGES,
                stats.began.elapsed().as_millis()
            );
        }
    }

    /// An empty machine with the current settings of the coordinator and its topic.
    fn empty(&self) -> M {
        let image = self.parts.setup.metadata.image();
        let topic = image.topic_by_id(self.id.topic_id);
        let allowed = topic.and_then(|topic| usize::try_from(topic.config.max_message_bytes).ok());
        let batch_bytes_max = allowed.unwrap_or(usize::MAX).min(self.log.batch_bytes_max());
        let mut machine = M::new(&self.parts.setup.config, batch_bytes_max);
        // An empty machine has nothing to write.
        machine.metadata(self.parts.setup.logs.clock().now(), image);
        machine
    }

    fn loaded(self: &Arc<Self>, machine: M) {
        let mut state = self.state();
        // Otherwise, it was closed meanwhile.
        let State::Loading(loading) = std::mem::replace(&mut *state, State::Closed) else { return };
        let Loading { calls } = loading;

        let (release, released) = mpsc::unbounded_channel();
        let uncommitted = Arc::new(Uncommitted::default());
        tokio::spawn(release_in_order(self.term(), self.parts.setup.clone(), uncommitted.clone(), released));
        let active = Active {
            machine,
            metadata_offset: None,
            last_ticket: 0,
            waiting: HashMap::new(),
            release,
            uncommitted,
        };
        *state = State::Active(Box::new(active));

        self.pass_metadata(&mut state);
        self.act(&mut state, |active, now| active.machine.loaded(now));
        for (_, call, sender) in calls {
            self.enter(&mut state, call, sender);
        }
    }

    /// See [`super::Coordinator::call`].
    pub fn call(self: &Arc<Self>, call: M::Call) -> oneshot::Receiver<Answered<M::Answer>> {
        let (sender, receiver) = oneshot::channel();
        self.enter(&mut self.state(), call, sender);
        receiver
    }

    /// Passes a call to the machine, queues it while that is being loaded, or refuses it.
    fn enter(
        self: &Arc<Self>,
        state: &mut MutexGuard<'_, State<M>>,
        call: M::Call,
        sender: AnswerSender<M::Answer>,
    ) {
        // The handler may have seen a change of which this slot has not been told yet.
        self.pass_metadata(state);

        // Such a call does not wait for the records of earlier steps. During a load, it is refused instead of queued.
        let is_answered_at_once = M::is_answered_at_once(&call);
        let refusal = match &mut **state {
            State::Loading(loading) if !is_answered_at_once => {
                let until = Instant::now() + self.parts.commit_limit;
                loading.calls.push_back((until, call, sender));
                tokio::spawn(self.clone().refuse_timed_out(until));
                return;
            }
            State::Loading(_) => Some(ResponseError::CoordinatorLoadInProgress),
            State::Closed => Some(ResponseError::NotCoordinator),
            // Too few replicas are in sync to commit records. Not every call that writes is refused then: members would lose
            // their place in their group.
            State::Active(_) if M::needs_replicas(&call) && !self.can_commit() => {
                Some(ResponseError::CoordinatorNotAvailable)
            }
            State::Active(_) => {
                // The machine cannot undo a step, so the log is asked first whether it would accept a transaction's data.
                let refused = M::transactional(&call).and_then(|batch| self.check_own_append(&batch).err());
                refused.map(|why| error_of(&why))
            }
        };
        if let Some(error) = refusal {
            // Fails if the request was cancelled.
            let _ = sender.send(Err(error));
            return;
        }

        self.act(state, |active, now| {
            // Whether the call is a query about things that no uncommitted step has changed.
            let shows_only_committed =
                M::shown(&call).is_some_and(|shown| !active.uncommitted.has_any(&shown));
            let (mut outcome, ticket) = active.handle(now, call);

            // An answer waits until this step and all earlier ones are committed, unless it depends on none of them.
            let own = outcome.answers.iter().position(|(answered, _)| *answered == ticket);
            let mut needs_commit = !outcome.records.is_empty();
            simulated_bug!(EpochsBeforeDurable => needs_commit = false);
            let may_answer_now = (is_answered_at_once || shows_only_committed) && !needs_commit;
            match own.filter(|_| may_answer_now) {
                // Fails if the request was cancelled.
                Some(own) => _ = sender.send(Ok(outcome.answers.remove(own).1)),
                None => _ = active.waiting.insert(ticket, sender),
            }
            outcome
        });
    }

    /// At `until`, refuses the requests whose deadline has passed while the machine is still loading.
    async fn refuse_timed_out(self: Arc<Self>, until: Instant) {
        tokio::time::sleep_until(until.into()).await;
        let mut state = self.state();
        let State::Loading(loading) = &mut *state else { return };
        while let Some((.., sender)) = loading.calls.pop_front_if(|(last, ..)| *last <= until) {
            let _ = sender.send(Err(ResponseError::CoordinatorLoadInProgress));
        }
    }

    /// Whether enough replicas are in sync to commit records (`min.insync.replicas`).
    fn can_commit(&self) -> bool {
        let image = self.parts.setup.metadata.image();
        let topic = image.topic_by_id(self.id.topic_id);
        let partition = topic.and_then(|topic| Some((topic, topic.partition(self.id.partition)?)));
        partition.is_none_or(|(topic, partition)| partition.isr.len() >= topic.min_in_sync(partition))
    }

    /// Passes changed metadata to the machine. If it is still loading, this happens after that.
    pub fn metadata_changed(self: &Arc<Self>) {
        self.pass_metadata(&mut self.state());
    }

    /// Passes the newest metadata to the machine, which may be newer than the change that caused this call. Since the lock
    /// is held, the machine never gets an older image after a newer one.
    fn pass_metadata(self: &Arc<Self>, state: &mut MutexGuard<'_, State<M>>) {
        let image = self.parts.setup.metadata.image();
        let State::Active(active) = &mut **state else { return };
        if active.metadata_offset.replace(image.offset()) != Some(image.offset()) {
            self.act(state, |active, now| active.machine.metadata(now, image));
        }
    }

    /// Performs all actions that are due. Returns when to call this again.
    pub fn tick(self: &Arc<Self>) -> Option<i64> {
        let next =
            |slot: &Slot<M>| Some(slot.next_tick_ms.load(Ordering::SeqCst)).filter(|ms| *ms < i64::MAX);
        if next(self)? <= steady_ms() {
            self.act(&mut self.state(), |active, now| active.machine.tick(now));
        }
        next(self)
    }

    /// Performs a step of the machine, and writes its records. Does nothing if the machine is not loaded.
    fn act(
        self: &Arc<Self>,
        state: &mut MutexGuard<'_, State<M>>,
        change: impl FnOnce(&mut Active<M>, Now) -> Outcome<M>,
    ) {
        let State::Active(active) = &mut **state else { return };
        let outcome = change(active, self.parts.setup.logs.clock().now());

        match self.append(&outcome) {
            Ok(committed) => {
                self.release_when_committed(active, outcome, committed);
                self.tick_at(active.machine.next_tick_ms());
            }
            Err(why) => {
                let waiting = std::mem::take(&mut active.waiting);
                self.reload(state, waiting, &why);
            }
        }
    }

    /// Hands the answers and effects of a step to [`release_in_order`].
    fn release_when_committed(
        &self,
        active: &mut Active<M>,
        outcome: Outcome<M>,
        committed: Option<Confirmation>,
    ) {
        let Outcome { answers, effects, expired, changed, .. } = outcome;
        for expired in expired {
            tracing::info!(partition = self.id.partition, "{expired}");
        }

        let answers: Vec<_> = answers
            .into_iter()
            .filter_map(|(ticket, answer)| Some((active.waiting.remove(&ticket)?, answer)))
            .collect();
        if committed.is_some() || !answers.is_empty() || !effects.is_empty() {
            let until = Instant::now() + self.parts.commit_limit;
            active.uncommitted.add(&changed);
            // Cannot fail: the receiving task ends only after this sender is dropped.
            let _ = active.release.send(Release { committed, changed, until, answers, effects });
        }
    }

    /// Discards the machine after a failed append, and loads it again: its state is ahead of the log, and cannot be undone.
    fn reload(self: &Arc<Self>, state: &mut State<M>, waiting: Waiting<M::Answer>, why: &Refused) {
        tracing::error!(
            partition = self.id.partition,
            "loading {} again because a change could not be written: {why}",
            M::MANAGES
        );
        *state = Loading::begin();
        self.tick_at(None);
        refuse_all(waiting, error_of(why));

        let slot = self.clone();
        tokio::spawn(async move {
            // Loading may write, too, and fail for the same reason.
            tokio::time::sleep(RELOAD_AFTER).await;
            slot.load().await;
        });
    }

    fn tick_at(&self, at_ms: Option<i64>) {
        let at_ms = at_ms.unwrap_or(i64::MAX);
        self.next_tick_ms.store(at_ms, Ordering::SeqCst);
        self.parts.timer.schedule(at_ms);
    }

    /// Checks whether the log would accept this data now. Since the slot is locked and nobody else writes to the partition,
    /// the following append succeeds then.
    fn check_own_append(&self, transactional: &Transactional) -> Result<(), Refused> {
        let (batch, verified) = transactional.sample();
        self.log.check_own_append(&batch, verified)
    }

    /// The verification by the transaction coordinator that is needed before a producer's records are written, if any.
    pub fn verification(&self, id: ProducerId, epoch: ProducerEpoch) -> Option<Verified> {
        self.log.verification(id, epoch, FirstSequence::Any)
    }

    /// Appends the records of a step, as one batch if possible. The result is for the last batch, which is
    /// committed after all others.
    fn append(&self, outcome: &Outcome<M>) -> Result<Option<Confirmation>, Refused> {
        let now_ms = chronik_storage::clock::now_ms();
        let mut committed = None;
        for batch in batches(&outcome.records, outcome.origin, self.log.batch_bytes_max(), now_ms) {
            committed = Some(self.log.append_own(batch, now_ms)?);
        }
        if let Some(marker) = outcome.marker {
            committed = Some(self.log.append_own(marker.batch(now_ms).into(), now_ms)?);
        }
        Ok(committed)
    }

    /// Ends all waiting requests with an error, except those whose records are being written.
    pub fn close(&self) {
        let before = std::mem::replace(&mut *self.state(), State::Closed);
        self.next_tick_ms.store(i64::MAX, Ordering::SeqCst);
        match before {
            State::Active(active) => refuse_all(active.waiting, ResponseError::NotCoordinator),
            State::Loading(loading) => {
                for (.., sender) in loading.calls {
                    let _ = sender.send(Err(ResponseError::NotCoordinator));
                }
            }
            State::Closed => {}
        }
    }

    /// Calls `inspect` with the machine, if it is loaded.
    pub fn inspect<T>(&self, inspect: impl Fn(&M) -> T) -> Option<T> {
        match &*self.state() {
            State::Active(active) => Some(inspect(&active.machine)),
            State::Loading(_) | State::Closed => None,
        }
    }
}

impl<M: Machine> Active<M> {
    fn handle(&mut self, now: Now, call: M::Call) -> (Outcome<M>, u64) {
        self.last_ticket += 1;
        (self.machine.handle(now, self.last_ticket, call), self.last_ticket)
    }
}

fn refuse_all<A>(waiting: Waiting<A>, error: ResponseError) {
    for sender in waiting.into_values() {
        // Fails if the request was cancelled.
        let _ = sender.send(Err(error));
    }
}

impl<M: Machine> Release<M> {
    /// Waits until it is known whether the step's records are committed.
    async fn is_committed(&mut self) -> bool {
        simulated_bug!(AnswerBeforeDurable => return true);
        match &mut self.committed {
            Some(committed) => committed.await.is_ok(),
            None => true,
        }
    }

    fn waits_for_others(&self) -> bool {
        self.committed.as_ref().is_some_and(Confirmation::waits_for_others)
    }

    fn refuse(&mut self, error: ResponseError) {
        for (sender, _) in self.answers.drain(..) {
            // Fails if the request was cancelled.
            let _ = sender.send(Err(error));
        }
    }
}

/// Releases answers and effects in the order of steps, when their records are committed. Effects follow from what is in the
/// log, so they are carried out even if the slot was closed meanwhile, or the answer came too late. A step whose records were
/// not committed takes all later ones with it: they were decided on a state that the log does not have.
async fn release_in_order<M: Machine>(
    term: Term,
    setup: Arc<Setup<M>>,
    uncommitted: Arc<Uncommitted>,
    mut released: mpsc::UnboundedReceiver<Release<M>>,
) {
    // The steps that are not committed yet. The first `late` of them have timed out, and their requests were refused.
    let mut steps: VecDeque<Release<M>> = VecDeque::new();
    let mut late = 0;
    let mut are_all_committed = true;

    loop {
        let next_late = steps.get(late).map(|step| step.until);
        let Some(first) = steps.front_mut() else {
            match released.recv().await {
                Some(step) => steps.push_back(step),
                None => return,
            }
            continue;
        };

        // Only a wait for other replicas times out. The clients of such a step try again, while the step stays in the queue.
        let waits_for_others = first.waits_for_others();
        let too_long = tokio::time::sleep_until(next_late.unwrap_or_else(Instant::now).into());
        tokio::select! {
            biased;
            is_committed = first.is_committed() => {
                are_all_committed &= is_committed;
                late = late.saturating_sub(1);
                let Some(mut step) = steps.pop_front() else { continue };
                if !are_all_committed {
                    // If the log has failed, the broker is shutting down. The error is Kafka's for a storage error.
                    step.refuse(ResponseError::NotCoordinator);
                    continue;
                }

                uncommitted.remove(step.changed);
                for (sender, answer) in step.answers {
                    let _ = sender.send(Ok(answer));
                }
                for effect in step.effects {
                    (setup.effects)(term, effect);
                }
            }
            () = too_long, if waits_for_others && next_late.is_some() => {
                steps[late].refuse(ResponseError::CoordinatorNotAvailable);
                late += 1;
            }
            // Later steps have later deadlines, so another is needed only when all in the queue have timed out.
            Some(step) = released.recv(), if next_late.is_none() => steps.push_back(step),
        }
    }
}

/// Kafka's error for a change that could not be written (`CoordinatorOperationExceptionHelper`).
fn error_of(refused: &Refused) -> ResponseError {
    match refused {
        Refused::Deleted => ResponseError::CoordinatorNotAvailable,
        Refused::TooLarge => ResponseError::UnknownServerError,
        Refused::Log(AppendError::Producer(e)) => e.response_error(),
        Refused::Log(_) | Refused::Storage(_) => ResponseError::NotCoordinator,
    }
}

/// Packs records into as few batches of at most `bytes_max` as their order allows. A batch has at least one record.
fn batches(records: &[Record], origin: Origin, bytes_max: usize, now_ms: i64) -> Vec<Bytes> {
    let size = |r: &Record| r.key.len() + r.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD;
    let mut batches = Vec::new();
    let mut rest = records;
    while let Some(first) = rest.first() {
        let mut bytes = BATCH_OVERHEAD + size(first);
        let mut count = 1;
        for record in &rest[1..] {
            bytes += size(record);
            if bytes > bytes_max {
                break;
            }
            count += 1;
        }

        let (batch, after) = rest.split_at(count);
        rest = after;
        let builder = batch.iter().fold(origin.batch(), |builder, record| {
            builder.record(now_ms, Some(&record.key), record.value.as_deref())
        });
        batches.push(Bytes::from(builder.build()));
    }
    batches
}
