//! Heartbeats of brokers, and the active controller's reactions to them.
//!
//! Every broker sends heartbeats to the active controller. The controller tracks which brokers are alive ([`Sessions`]), probes
//! the silent ones, and writes the consequences to the metadata: fencing, unfencing and new leaders.

mod evacuation;
mod lease;
mod level;
mod probes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_base_threads::BoxFuture;
use chronik_base_threads::lock;
use chronik_cluster_peer::{Part, PeerRequest, PeerResponse, Peers, Service, ServiceError};
use chronik_logic_controller::{
    ControllerError, DiskDelay, HEARTBEAT_MS, Heartbeat, HeartbeatAnswer, Phase, Registration, Sessions,
};
use chronik_logic_data::metadata::{Impairment, MetadataImage, MetadataRecord};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::MetadataStore;

#[derive(Debug, thiserror::Error)]
enum HeartbeatError {
    #[error("there is no active controller")]
    NoController,
    #[error(transparent)]
    Refused(#[from] ControllerError),
    #[error(transparent)]
    Peer(#[from] chronik_cluster_peer::PeerError),
    #[error("unexpected response: {0:?}")]
    UnexpectedResponse(Box<PeerResponse>),
}

const HEARTBEAT: Duration = Duration::from_millis(HEARTBEAT_MS);
/// With a shorter session, one late heartbeat would fence a broker.
const SESSION_MIN_MS: i64 = 1_000;
/// How long a heartbeat may be under way. The next one may reach another controller.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// How often it is checked whether heartbeats are missing.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// How long a stopping broker waits until it is fenced, and then as the last controller until the others know that.
const LEAVE_LIMIT: Duration = Duration::from_secs(1);

/// The sessions of the brokers, during one term as the active controller.
struct Term {
    /// The Raft term.
    number: u64,
    used_ms: i64,
    sessions: Sessions,
}

/// One broker's part in the heartbeats of its cluster.
pub struct Controller {
    broker_id: BrokerId,
    metadata: Arc<MetadataStore>,
    session_timeout_ms: i64,
    sessions: Mutex<Option<Term>>,
    /// Wakes the task that writes broker changes.
    due: Arc<Notify>,
    /// The epoch and the phase that this broker's heartbeats report; `None` until it has registered.
    state: watch::Sender<Option<(BrokerEpoch, Phase)>>,
    /// The last answer of the active controller.
    answer: watch::Sender<Option<HeartbeatAnswer>>,
    /// Whether this broker's disk has no space for records of producers.
    is_full: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    disk: watch::Sender<DiskDelay>,
    unreachable: watch::Sender<BTreeSet<BrokerId>>,
}

impl Service for Controller {
    fn serve(
        self: Arc<Self>,
        _: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        Box::pin(async move {
            match request {
                PeerRequest::Heartbeat(heartbeat) => Ok(PeerResponse::Heartbeat(self.heartbeat(heartbeat))),
                _ => Err(ServiceError::Misrouted),
            }
        })
    }
}

impl Controller {
    /// Begins to do the controller's duties whenever this broker is the active one.
    pub fn start(
        broker_id: BrokerId,
        metadata: Arc<MetadataStore>,
        session_timeout_ms: i64,
    ) -> Arc<Controller> {
        let controller = Arc::new(Controller {
            broker_id,
            metadata: metadata.clone(),
            session_timeout_ms: session_timeout_ms.max(SESSION_MIN_MS),
            sessions: Mutex::default(),
            due: Arc::default(),
            state: watch::Sender::new(None),
            answer: watch::Sender::new(None),
            is_full: OnceLock::new(),
            disk: watch::Sender::default(),
            unreachable: watch::Sender::default(),
        });
        metadata.control().spawn(lease::expire(Arc::downgrade(&metadata)));
        metadata.control().spawn(level::raise_when_due(Arc::downgrade(&controller)));

        // A broker without a peer listener is alone, and needs no heartbeats.
        let Some(peers) = metadata.peers().cloned() else { return controller };
        peers.services().register(Part::Controller, &controller);
        controller.follow_metadata();

        let weak = Arc::downgrade(&controller);
        let control = metadata.control();
        control.spawn(send_heartbeats(weak.clone(), peers.clone()));
        control.spawn(probes::probe(weak.clone(), peers.clone()));
        control.spawn(probe_silent_brokers(weak.clone(), peers));
        control.spawn(write_broker_changes(weak));
        control.spawn(evacuation::run(Arc::downgrade(&metadata)));
        controller
    }

    /// Lets registrations wait for what the sessions know, and tells the sessions of each change of the metadata.
    fn follow_metadata(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.metadata.delay_registrations(Box::new(move |request| weak.upgrade()?.in_doubt(request)));

        let weak = Arc::downgrade(self);
        self.metadata.subscribe(Box::new(move |image, changes| {
            if let Some(controller) = weak.upgrade() {
                if let Some(term) = &mut *controller.sessions() {
                    term.sessions.changed(image, changes);
                }
                controller.due.notify_one();
            }
        }));
    }

    /// Begins to send heartbeats. To be called when this broker has registered with this epoch.
    pub fn registered(&self, epoch: BrokerEpoch) {
        self.state.send_replace(Some((epoch, Phase::Serving)));
    }

    /// Reports in heartbeats when `is_full` holds, so that leadership is transferred to other brokers while the disk is full.
    pub fn watch_space(&self, is_full: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.is_full.set(Box::new(is_full));
    }

    /// Sets what the next heartbeats say of this broker's disk.
    pub fn report_disk(&self, disk: DiskDelay) {
        self.disk.send_replace(disk);
    }

    /// See [`HeartbeatAnswer::is_outdated`].
    pub fn is_outdated(&self) -> bool {
        self.answer.borrow().is_some_and(|answer| answer.is_outdated)
    }

    /// Why this broker cannot replicate, by its own observation. Its metadata may be too old to show that.
    pub fn own_impairment(&self) -> Option<Impairment> {
        let is_stalled = self.disk.borrow().is_stalled();
        is_stalled.then_some(Impairment::Stalled).or(self.is_outdated().then_some(Impairment::Outdated))
    }

    /// See [`HeartbeatAnswer::is_replaceable`].
    pub fn is_replaceable(&self) -> bool {
        self.answer.borrow().is_some_and(|answer| answer.is_replaceable)
    }

    /// Waits until this broker is not fenced.
    pub async fn unfenced(&self) {
        let is_fenced = |image: &MetadataImage| image.broker(self.broker_id).is_none_or(|b| b.fenced);
        while is_fenced(&self.metadata.image()) {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Transfers the leadership of this broker's partitions, and waits at most `limit` for that. If no partition has another
    /// in-sync replica, it does not wait: the whole cluster may be stopping.
    pub async fn hand_over(&self, limit: Duration) {
        let image = self.metadata.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        let can_move = partitions.any(|p| p.leader == self.broker_id && p.isr.len() > 1);
        if !self.enter(Phase::Stopping) || !can_move {
            return;
        }

        let mut answers = self.answer.subscribe();
        let handed_over = answers.wait_for(|answer| answer.is_some_and(|answer| answer.may_stop));
        if timeout(limit, handed_over).await.is_err() {
            tracing::warn!(
                "the transfer of leadership has timed out: stopping although this broker still leads \
                 partitions that other brokers could lead"
            );
        }
    }

    /// Tells the active controller that this broker serves nobody any more, so that nobody waits for its session to end.
    pub async fn leave(&self) {
        if self.enter(Phase::Stopped) {
            let mut answers = self.answer.subscribe();
            let fenced = answers.wait_for(|answer| answer.is_some_and(|answer| answer.fenced));
            // Without an answer, the session ends by itself.
            let _ = timeout(LEAVE_LIMIT, fenced).await;
            let _ = timeout(LEAVE_LIMIT, self.no_longer_needed()).await;
        }
    }

    /// Waits until the other brokers have the present metadata, if only this one can give it to them.
    async fn no_longer_needed(&self) {
        let image = self.metadata.image();
        let is_needed =
            |sessions: &mut Sessions| sessions.is_still_needed(&image, self.broker_id, steady_ms());
        while self.with_sessions(is_needed) == Some(true) {
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Changes what the next heartbeat says, and sends it at once. Returns whether there are others to tell.
    fn enter(&self, next: Phase) -> bool {
        self.state.send_modify(|state| {
            if let Some((_, phase)) = state {
                *phase = next;
            }
        });
        self.metadata.peers().is_some() && self.has_others()
    }

    fn has_others(&self) -> bool {
        self.metadata.image().brokers().len() > 1
    }

    fn sessions(&self) -> MutexGuard<'_, Option<Term>> {
        lock(&self.sessions)
    }

    /// Calls `act` with the sessions of the term in which this broker is the active controller. `None` if it is not.
    fn with_sessions<T>(&self, act: impl FnOnce(&mut Sessions) -> T) -> Option<T> {
        let leading = self.metadata.leading_term();
        let now_ms = steady_ms();
        let voters = self.metadata.voter_sets();
        let reached_ms =
            |id| if id == self.broker_id { Some(now_ms) } else { self.metadata.peers()?.reached_ms(id) };

        // The sessions begin again in each term, and after a pause of this process: then the other brokers only seem to
        // have been silent.
        let mut term = self.sessions();
        let unpaused = term.as_ref().filter(|term| now_ms - term.used_ms < self.session_timeout_ms / 2);
        if unpaused.map(|term| term.number) != leading {
            *term = leading.map(|number| Term {
                number,
                used_ms: now_ms,
                sessions: Sessions::new(self.session_timeout_ms, now_ms),
            });
        }

        let term = term.as_mut()?;
        term.used_ms = now_ms;
        term.sessions.reached(voters, reached_ms, now_ms);
        Some(act(&mut term.sessions))
    }

    /// Handles the heartbeat of a broker.
    ///
    /// # Errors
    /// NOT_CONTROLLER, or the reason why the broker has no session.
    pub fn heartbeat(&self, heartbeat: Heartbeat) -> Result<HeartbeatAnswer, ControllerError> {
        let phase = heartbeat.phase;
        let image = self.metadata.image();
        let taken = self.with_sessions(|sessions| sessions.heartbeat(&image, heartbeat, steady_ms()));
        let answer = taken.unwrap_or_else(|| {
            let why = "This broker is not the active controller";
            Err(ControllerError::new(ResponseError::NotController, why))
        })?;
        if answer.fenced || phase != Phase::Serving {
            self.due.notify_one();
        }
        Ok(answer)
    }

    /// A broker that must be heard or fenced before this one may register: see [`Sessions::in_doubt`].
    pub fn in_doubt(&self, request: &Registration) -> Option<BrokerId> {
        let image = self.metadata.image();
        let other = self.with_sessions(|sessions| sessions.in_doubt(&image, request, steady_ms())).flatten();
        other.inspect(|_| self.due.notify_one())
    }

    /// As [`Sessions::feature_level`], on the active controller.
    pub fn feature_level(&self, image: &MetadataImage, id: BrokerId) -> Option<u16> {
        self.with_sessions(|sessions| sessions.feature_level(image, id)).flatten()
    }

    /// Checks whether brokers whose heartbeats are missing still run. After the death of a process, its port refuses
    /// connections at once.
    async fn probe_silent_brokers(&self, peers: &Arc<Peers>) {
        if !self.has_others() {
            // A single broker sends no heartbeats, so it would seem silent.
            return;
        }
        let image = self.metadata.image();
        let silent = self.with_sessions(|sessions| sessions.silent(&image, steady_ms())).unwrap_or_default();

        let mut looking = JoinSet::new();
        for id in silent.into_iter().filter(|id| *id != self.broker_id) {
            let peers = peers.clone();
            looking.spawn(async move { (id, peers.refuses_connections(id).await) });
        }
        while let Some(Ok((id, is_refused))) = looking.join_next().await {
            self.with_sessions(|sessions| sessions.connect_attempted(id, is_refused, steady_ms()));
            if is_refused {
                self.due.notify_one();
            }
        }
    }

    /// If the other voters cannot reach this controller, asks which brokers it can reach itself, and resigns if they can elect
    /// another.
    async fn resign_if_cut_off(&self, peers: &Arc<Peers>) {
        if self.with_sessions(|sessions| sessions.is_cut_off()) != Some(true) {
            return;
        }

        let mut pings = JoinSet::new();
        for id in self.metadata.image().brokers().keys().copied().filter(|id| *id != self.broker_id) {
            let peers = peers.clone();
            pings.spawn(
                async move { (id, peers.call_within(ANSWER_LIMIT, id, PeerRequest::Ping).await.is_ok()) },
            );
        }
        while let Some(Ok((id, answers))) = pings.join_next().await {
            self.with_sessions(|sessions| sessions.pinged(id, answers, steady_ms()));
        }

        if self.with_sessions(|sessions| sessions.should_resign(steady_ms())) == Some(true)
            && self.metadata.resign()
        {
            tracing::warn!(
                "resigning as the active controller: the other voters are running, but cannot reach this broker at {}",
                peers.me().address
            );
        }
    }

    async fn send_heartbeat(
        &self,
        peers: &Arc<Peers>,
        (broker_epoch, phase): (BrokerEpoch, Phase),
    ) -> Result<HeartbeatAnswer, HeartbeatError> {
        let metadata_offset = self.metadata.applied_offset();
        let mut is_full = phase == Phase::Serving && self.is_full.get().is_some_and(|is_full| is_full());
        simulated_bug!(FullDiskIgnored => is_full = false);
        let phase = if is_full { Phase::Full } else { phase };
        let heartbeat = Heartbeat {
            broker_id: self.broker_id,
            broker_epoch,
            metadata_offset,
            phase,
            feature_level: self.metadata.image().local().newest_level(),
            disk: *self.disk.borrow(),
            unreachable: self.unreachable.borrow().clone(),
        };

        let controller = self.metadata.leader().ok_or(HeartbeatError::NoController)?;
        if controller == self.broker_id {
            return Ok(self.heartbeat(heartbeat)?);
        }
        match peers.call_within(ANSWER_LIMIT, controller, PeerRequest::Heartbeat(heartbeat)).await? {
            PeerResponse::Heartbeat(answer) => Ok(answer?),
            other => Err(HeartbeatError::UnexpectedResponse(Box::new(other))),
        }
    }

    /// Writes all changes that are due, if this broker is the active controller.
    async fn write_broker_changes(&self) -> Result<(), ControllerError> {
        let due = |image: &MetadataImage| -> Result<Vec<MetadataRecord>, ControllerError> {
            let next = self.with_sessions(|sessions| sessions.next(image, steady_ms()));
            next.unwrap_or_else(|| Ok(Vec::new()))
        };
        while self.has_others() && !due(&self.metadata.image_with_usage())?.is_empty() {
            // The records are the outcome as well, so that they can be logged once they are written.
            let decide = |image: &MetadataImage| due(image).map(|records| (records.clone(), records));
            for record in self.metadata.change(decide).await? {
                log_broker_change(record);
            }
        }
        Ok(())
    }
}

fn log_broker_change(record: MetadataRecord) {
    match record {
        MetadataRecord::FenceBroker { broker_id, .. } => {
            tracing::warn!("broker {broker_id} is fenced: it has stopped, or sends no heartbeats");
        }
        MetadataRecord::UnfenceBroker { broker_id, .. } => {
            tracing::info!("broker {broker_id} is ready to serve");
        }
        MetadataRecord::Impairment { broker_id, impairment: Some(impairment), .. } => {
            tracing::warn!("broker {broker_id} is impaired: {}", impairment.name());
        }
        MetadataRecord::Impairment { broker_id, impairment: None, .. } => {
            tracing::info!("broker {broker_id} is no longer impaired");
        }
        _ => {}
    }
}

/// Sends this broker's heartbeats to the active controller, and publishes each answer in [`Controller::answer`], or `None`
/// after a failure. Runs until `controller`, which is this broker's own part in the heartbeats, is dropped.
async fn send_heartbeats(controller: Weak<Controller>, peers: Arc<Peers>) {
    let Some(mut states) = controller.upgrade().map(|controller| controller.state.subscribe()) else {
        return;
    };
    let mut ticks = interval(HEARTBEAT);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_error = None;
    loop {
        // A new phase is reported at once.
        tokio::select! {
            _ = ticks.tick() => {}
            changed = states.changed() => if changed.is_err() { return },
        }
        let registration = *states.borrow_and_update();
        let Some(controller) = controller.upgrade() else { return };

        if let Some(active) = controller.metadata.leader()
            && registration.is_none()
        {
            // This broker cannot send heartbeats until it has recovered its logs and registered. It pings instead, so that
            // the active controller does not take its silence for a broken network.
            let peers = peers.clone();
            tokio::spawn(async move { peers.call_within(HEARTBEAT, active, PeerRequest::Ping).await });
        }

        // The only broker of a cluster sends no heartbeats.
        let Some(state) = registration.filter(|_| controller.has_others()) else { continue };
        match controller.send_heartbeat(&peers, state).await.map_err(|e| e.to_string()) {
            Ok(answer) => {
                last_error = None;
                controller.answer.send_replace(Some(answer));
            }
            Err(why) => {
                if last_error.as_ref() != Some(&why) {
                    // Lost connections are logged by `Peers`.
                    tracing::debug!("no heartbeat has reached the active controller: {why}");
                }
                last_error = Some(why);
                controller.answer.send_replace(None);
            }
        }
    }
}

/// Runs until the controller is dropped.
async fn probe_silent_brokers(controller: Weak<Controller>, peers: Arc<Peers>) {
    while let Some(controller) = controller.upgrade() {
        tokio::join!(controller.probe_silent_brokers(&peers), controller.resign_if_cut_off(&peers));
        drop(controller);
        sleep(SILENCE_CHECK_INTERVAL).await;
    }
}

/// Runs until the controller is dropped. Becoming the active controller does not change the metadata, so this also
/// checks once in each heartbeat interval.
async fn write_broker_changes(controller: Weak<Controller>) {
    loop {
        let due = {
            let Some(controller) = controller.upgrade() else { return };
            match controller.write_broker_changes().await {
                Ok(()) => {}
                Err(e) if e.code == ResponseError::NotController => {}
                Err(e) => tracing::warn!(
                    "the active controller cannot write broker fencing and leader changes to the metadata log: {e}"
                ),
            }
            controller.due.clone()
        };
        // An error means that the time is up.
        let _ = timeout(HEARTBEAT, due.notified()).await;
    }
}
