//! One partition of a coordinator's internal topic, with its state machine.
//!
//! A *step* is one action of the machine, such as handling a request. It changes the machine at once, and yields records to
//! append, answers, and *effects*: actions outside of the machine. A *ticket* is the number by which an answer finds its
//! request.
//!
//! A step that [may be slow](Machine::is_slow) takes the machine to another thread, and later steps wait in a queue. So the
//! threads that serve connections neither run it nor wait for the slot's lock.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_logging::LineLimit;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use chronik_base_protocol::record_batch::{FirstSequence, Verified};
use chronik_base_threads::lock;
use chronik_logic_coordinators::coordinator::Limits;
use chronik_logic_data::clock::Now;
use chronik_logic_data::log::AppendError;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::simulated_bug;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::handle::led::LedPartition;
use chronik_store_disk::partition::waiting::Confirmation;
use chronik_store_disk::partition::{ReadError, Refused};
use kafka_protocol::error::ResponseError;
use tokio::sync::{mpsc, oneshot};

use super::load::LoadStats;
use super::machine::{AnswerSender, Work};
use super::memory::Charge;
use super::release::{Release, release_in_order};
use super::uncommitted::Uncommitted;
use super::{Answered, Machine, Origin, Outcome, Parts, Record, Term, Transactional, load};

/// How long to wait before another attempt to load a partition.
const RETRY_LOAD_AFTER: Duration = Duration::from_secs(5);
const FENCE_CHECKED_EVERY: Duration = Duration::from_millis(100);
/// How long to wait before a partition is loaded again after a failed write.
const RELOAD_AFTER: Duration = Duration::from_millis(100);
/// The maximum size of a record in a batch in addition to its key and value: lengths, timestamp, offset.
const RECORD_OVERHEAD: usize = 32;
/// The maximum size of a batch in addition to its records.
const BATCH_OVERHEAD: usize = 128;

static REFUSALS: LineLimit = LineLimit::new();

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
    /// Another thread has the machine. This work waits for it.
    Busy(VecDeque<Work<M>>),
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
    batch_bytes_max: usize,
    memory: Charge,
    last_ticket: u64,
    waiting: Waiting<M::Answer>,
    release: mpsc::UnboundedSender<Release<M>>,
    uncommitted: Arc<Uncommitted>,
}

/// The requests that wait, by ticket.
type Waiting<A> = HashMap<u64, AnswerSender<A>>;

/// The result of a step, with its records as batches.
struct Performed<M: Machine> {
    outcome: Outcome<M>,
    batches: Vec<Bytes>,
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

    /// Checks that this broker still leads the partition: with the active controller, or else with the followers.
    ///
    /// # Errors
    /// One that makes clients retry.
    pub async fn confirm_leadership(&self) -> Result<(), ResponseError> {
        let is_confirmed = self.parts.leader_check.confirm_epoch(self.id, self.epoch).await;
        if self.is_closed() {
            Err(ResponseError::NotCoordinator)
        } else if is_confirmed {
            Ok(())
        } else {
            Err(ResponseError::CoordinatorNotAvailable)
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
                    self.wait_to_retry().await;
                }
            }
        }
    }

    /// A fenced log is often rebuilt within moments, and can be loaded then.
    async fn wait_to_retry(&self) {
        let deadline = tokio::time::Instant::now() + RETRY_LOAD_AFTER;
        if !self.log.is_fenced() {
            return tokio::time::sleep_until(deadline).await;
        }
        while self.log.is_fenced() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(FENCE_CHECKED_EVERY).await;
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

    /// An empty machine with the current metadata.
    fn empty(&self) -> M {
        let mut machine = M::new(&self.parts.setup.config);
        // An empty machine has nothing to write.
        machine.metadata(self.now(), self.parts.setup.metadata.image());
        machine
    }

    fn now(&self) -> Now {
        self.parts.setup.logs.clock().now()
    }

    fn batch_bytes_max(&self, image: &MetadataImage) -> usize {
        let topic = image.topic_by_id(self.id.topic_id);
        let allowed = topic.and_then(|topic| usize::try_from(topic.config.max_message_bytes).ok());
        allowed.unwrap_or(usize::MAX).min(self.log.batch_bytes_max())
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
            batch_bytes_max: 0,
            memory: self.parts.memory.charge(),
            last_ticket: 0,
            waiting: HashMap::new(),
            release,
            uncommitted,
        };
        *state = State::Active(Box::new(active));

        let calls = calls.into_iter().map(|(_, call, sender)| Work::Call(call, sender));
        self.enter_all(&mut state, std::iter::once(Work::Loaded).chain(calls).collect());
    }

    /// See [`super::Coordinator::call`].
    pub fn call(self: &Arc<Self>, call: M::Call) -> oneshot::Receiver<Answered<M::Answer>> {
        let (sender, receiver) = oneshot::channel();
        self.enter(&mut self.state(), Work::Call(call, sender));
        receiver
    }

    fn enter_all(self: &Arc<Self>, state: &mut State<M>, mut works: VecDeque<Work<M>>) {
        while let Some(work) = works.pop_front() {
            self.enter(state, work);
            if let State::Busy(queued) = state {
                // If new metadata has made the machine busy, that work is in the queue.
                if let Some(first) = queued.pop_front() {
                    works.push_front(first);
                }
                *queued = works;
                return;
            }
        }
    }

    /// Passes work to the machine, queues it while that is busy or being loaded, or refuses it.
    fn enter(self: &Arc<Self>, state: &mut State<M>, work: Work<M>) {
        // The handler may have seen a change of which this slot has not been told yet.
        self.pass_metadata(state);

        match (&mut *state, work) {
            (State::Busy(queued), work) => queued.push_back(work),
            (State::Loading(loading), Work::Call(call, sender)) if !M::is_answered_at_once(&call) => {
                let until = Instant::now() + self.parts.commit_limit;
                loading.calls.push_back((until, call, sender));
                tokio::spawn(self.clone().refuse_timed_out(until));
            }
            (State::Loading(_), work) => work.refuse(ResponseError::CoordinatorLoadInProgress),
            (State::Closed, work) => work.refuse(ResponseError::NotCoordinator),
            (State::Active(_), work) => match self.check_writable(&work) {
                Ok(()) => self.run(state, work),
                Err(error) => work.refuse(error),
            },
        }
    }

    /// Refuses a call whose records the log would not take, since the machine cannot undo a step.
    fn check_writable(&self, work: &Work<M>) -> Result<(), ResponseError> {
        let Work::Call(call, _) = work else { return Ok(()) };
        // Not every call that writes is refused while too few replicas are in sync: members would lose their place in their group.
        if M::needs_replicas(call) && !self.can_commit() {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        M::transactional(call)
            .map_or(Ok(()), |batch| self.check_own_append(&batch))
            .map_err(|why| error_of(&why))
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
    fn pass_metadata(self: &Arc<Self>, state: &mut State<M>) {
        let image = self.parts.setup.metadata.image();
        let State::Active(active) = state else { return };
        if active.metadata_offset.replace(image.offset()) != Some(image.offset()) {
            active.batch_bytes_max = self.batch_bytes_max(&image);
            self.run(state, Work::Metadata(image));
        }
    }

    /// Performs all actions that are due. Returns when to call this again.
    pub fn tick(self: &Arc<Self>) -> Option<i64> {
        let next = || Some(self.next_tick_ms.load(Ordering::SeqCst)).filter(|ms| *ms < i64::MAX);
        if next()? <= steady_ms() {
            self.enter(&mut self.state(), Work::Tick);
        }
        next()
    }

    /// Performs a step of an active machine, here or on another thread, and writes its records.
    fn run(self: &Arc<Self>, state: &mut State<M>, work: Work<M>) {
        let State::Active(active) = state else { return };
        if !active.machine.is_slow(&work) {
            let performed = self.perform(active, work);
            return self.finish(state, performed);
        }

        let State::Active(mut active) = std::mem::replace(state, State::Busy(VecDeque::new())) else {
            return;
        };
        self.next_tick_ms.store(i64::MAX, Ordering::SeqCst);
        let slot = self.clone();
        tokio::spawn(async move {
            // The semaphore is never closed.
            let permit = slot.parts.slow_steps.clone().acquire_owned().await;
            tokio::task::spawn_blocking(move || {
                let performed = slot.perform(&mut active, work);
                slot.resume(active, performed);
                drop(permit);
            });
        });
    }

    fn perform(&self, active: &mut Active<M>, work: Work<M>) -> Performed<M> {
        let has_room = self.parts.memory.has_room();
        active.machine.set_limits(Limits { batch_bytes_max: active.batch_bytes_max, has_room });

        let now = self.now();
        let outcome = match work {
            Work::Call(call, sender) => active.handle(now, call, sender),
            Work::Metadata(image) => active.machine.metadata(now, image),
            Work::Loaded => active.machine.loaded(now),
            Work::Tick => active.machine.tick(now),
            Work::Inspect(inspect) => {
                inspect(&active.machine);
                Outcome::default()
            }
        };
        active.memory.set(active.machine.memory_bytes());

        let now_ms = chronik_base_clock::now_ms();
        let mut batches = batches(&outcome.records, outcome.origin, self.log.batch_bytes_max(), now_ms);
        batches.extend(outcome.marker.map(|marker| Bytes::from(marker.batch(now_ms))));
        Performed { outcome, batches }
    }

    /// Takes the machine back after a slow step, and continues with the work that has waited.
    fn resume(self: &Arc<Self>, active: Box<Active<M>>, performed: Performed<M>) {
        let mut state = self.state();
        // Otherwise, it was closed meanwhile, and must not write any more.
        let State::Busy(mut queued) = std::mem::replace(&mut *state, State::Closed) else {
            return refuse_all(active.waiting, ResponseError::NotCoordinator);
        };

        // The timer cannot reach a machine that is always busy. It comes last, since heartbeats may be waiting.
        let is_due = active.machine.next_tick_ms().is_some_and(|at_ms| at_ms <= steady_ms());
        if is_due && !queued.iter().any(|work| matches!(work, Work::Tick)) {
            queued.push_back(Work::Tick);
        }

        *state = State::Active(active);
        self.finish(&mut state, performed);
        self.enter_all(&mut state, queued);
        self.pass_metadata(&mut state);
    }

    /// Appends the batches of a step. The last one is committed after all others.
    fn finish(self: &Arc<Self>, state: &mut State<M>, Performed { outcome, batches }: Performed<M>) {
        let State::Active(active) = state else { return };
        let now_ms = chronik_base_clock::now_ms();
        match batches.into_iter().try_fold(None, |_, batch| self.log.append_own(batch, now_ms).map(Some)) {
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
        let Outcome { answers, effects, expired, refusals, changed, .. } = outcome;
        for expired in expired {
            tracing::info!(partition = self.id.partition, "{expired}");
        }
        for line in refusals.into_iter().filter_map(|line| REFUSALS.admit(|| line)) {
            tracing::warn!("{line}");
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

    /// Checks whether the log would accept this data now. Since no other step comes in between, and nobody else writes to the partition,
    /// the following append succeeds then.
    fn check_own_append(&self, transactional: &Transactional) -> Result<(), Refused> {
        let (batch, verified) = transactional.sample();
        self.log.check_own_append(&batch, verified)
    }

    /// The verification by the transaction coordinator that is needed before a producer's records are written, if any.
    pub fn verification(&self, id: ProducerId, epoch: ProducerEpoch) -> Option<Verified> {
        self.log.verification(id, epoch, FirstSequence::Any)
    }

    /// Ends all waiting requests with an error, except those whose records are being written.
    pub fn close(&self) {
        let before = std::mem::replace(&mut *self.state(), State::Closed);
        self.next_tick_ms.store(i64::MAX, Ordering::SeqCst);
        match before {
            State::Active(active) => refuse_all(active.waiting, ResponseError::NotCoordinator),
            State::Busy(queued) => {
                for work in queued {
                    work.refuse(ResponseError::NotCoordinator);
                }
            }
            State::Loading(loading) => {
                for (.., sender) in loading.calls {
                    let _ = sender.send(Err(ResponseError::NotCoordinator));
                }
            }
            State::Closed => {}
        }
    }

    /// Calls `inspect` with the machine, as a step. The receiver fails unless the machine is loaded.
    pub fn inspect<T: Send + 'static>(
        self: &Arc<Self>,
        inspect: impl FnOnce(&M) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        // Sending fails if the caller was cancelled.
        self.enter(&mut self.state(), Work::Inspect(Box::new(|machine| _ = sender.send(inspect(machine)))));
        receiver
    }

    /// See [`super::Coordinator::inspect_in`].
    pub fn inspect_now<T>(&self, inspect: impl Fn(&M) -> T) -> Option<T> {
        match &*self.state() {
            State::Active(active) => Some(inspect(&active.machine)),
            State::Busy(_) => unreachable!("the machine of {} has slow steps", M::MANAGES),
            State::Loading(_) | State::Closed => None,
        }
    }
}

impl<M: Machine> Active<M> {
    fn handle(&mut self, now: Now, call: M::Call, sender: AnswerSender<M::Answer>) -> Outcome<M> {
        // Whether the call is a query about things that no uncommitted step has changed.
        let shows_only_committed = M::shown(&call).is_some_and(|shown| !self.uncommitted.has_any(&shown));
        let is_answered_at_once = M::is_answered_at_once(&call);
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let mut outcome = self.machine.handle(now, ticket, call);

        // An answer waits until this step and all earlier ones are committed, unless it depends on none of them.
        let own = outcome.answers.iter().position(|(answered, _)| *answered == ticket);
        let mut needs_commit = !outcome.records.is_empty();
        simulated_bug!(EpochsBeforeDurable => needs_commit = false);
        let may_answer_now = (is_answered_at_once || shows_only_committed) && !needs_commit;
        match own.filter(|_| may_answer_now) {
            // Fails if the request was cancelled.
            Some(own) => _ = sender.send(Ok(outcome.answers.remove(own).1)),
            None => _ = self.waiting.insert(ticket, sender),
        }
        outcome
    }
}

fn refuse_all<A>(waiting: Waiting<A>, error: ResponseError) {
    for sender in waiting.into_values() {
        // Fails if the request was cancelled.
        let _ = sender.send(Err(error));
    }
}

/// Kafka's error for a change that could not be written (`CoordinatorOperationExceptionHelper`).
fn error_of(refused: &Refused) -> ResponseError {
    match refused {
        Refused::Deleted => ResponseError::CoordinatorNotAvailable,
        Refused::TooLarge => ResponseError::UnknownServerError,
        Refused::Log(AppendError::Producer(e)) => e.response_error(),
        Refused::Log(_) | Refused::Producers(_) | Refused::Storage(_) => ResponseError::NotCoordinator,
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
