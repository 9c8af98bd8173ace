//! Broker sessions: which brokers are alive, healthy and reachable. The active controller knows it by their heartbeats, which are
//! not in the log, and derives changes of the metadata: fencing and unfencing, leaders, and the next steps of reassignments,
//! drains and decommissions.
//!
//! A broker that was silent for the session timeout is fenced, or sooner if nothing listens on its port any more, or its
//! next process asks to register. Brokers that fail together leave the ISRs together, so that all stay eligible. A new
//! controller has heard nobody yet, and begins with a full session for every broker that is not fenced. Apart from the sessions,
//! the result of [`Sessions::next`] depends only on the image, so that a new controller finishes the work of the last one.
//!
//! A broker that is alive but cannot do its work ([`Fitness`]) is drained where fit brokers can take over. A controller that the
//! other voters cannot reach ([`Reach`]) fences no broker that answers it. A leader that too few of its followers reach
//! is replaced; every broker finds that out with `probes`, and reports it in its heartbeats.

pub(crate) mod backoff;
pub(crate) mod fitness;
pub(crate) mod probes;
pub(crate) mod reach;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, TopicIdPartition};
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::image::{NO_LEADER, PartitionImage};
use chronik_logic_data::metadata::{BrokerRegistration, Changes, MetadataImage, MetadataRecord, TopicImage};
use chronik_logic_data::simulated_bug;
use fitness::{DiskDelay, Fitness};
use reach::{Reach, VoterSets};
use serde::{Deserialize, Serialize};

use super::ControllerError;
use super::brokers::{Registration, check_epoch, fence_broker, unfence_broker};
use super::maintenance::without_drained;
use super::replicas::{
    ENTRY_PARTITIONS_MAX, Located, NewEpoch, all_partitions, first_eligible, is_active, is_in_service,
    partition_changes, some_partitions, with_isr, with_leader,
};
use crate::partitions::isr::refuse_proposals_of;
use crate::partitions::leader_racks::{preferred, reordered};
use crate::partitions::unclean::elect_where_enabled;
use crate::topics::growth::grow;
use crate::topics::reassignments::completed;

/// How often a broker sends its heartbeat.
pub const HEARTBEAT_MS: u64 = 500;

/// A broker whose last heartbeat is older than this is silent: the controller tries to connect to its port.
const OVERDUE_MS: i64 = 600;

/// A silent broker is fenced once its port has refused all connections for this long.
const REFUSED_MS: i64 = 400;

/// How often preferred leaders that are in sync again get their partitions back.
const BALANCE_MS: i64 = 10_000;

/// How often moves that lack space or reports are planned again, while the metadata stays the same.
const STUCK_MOVES_MS: i64 = 3_000;

/// Keeps a planner that has found no move from running again, until the metadata changes or [`STUCK_MOVES_MS`] have passed.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanningPause {
    /// `None` until the first pause.
    metadata_offset: Option<u64>,
    until_ms: i64,
}

impl PlanningPause {
    /// Notes that no move could begin on this image.
    pub fn begin(&mut self, image: &MetadataImage, now_ms: i64) {
        self.metadata_offset = Some(image.offset());
        self.until_ms = now_ms.saturating_add(STUCK_MOVES_MS);
    }

    /// Whether planning is due again.
    pub fn is_over(&self, image: &MetadataImage, now_ms: i64) -> bool {
        self.metadata_offset != Some(image.offset()) || now_ms >= self.until_ms
    }
}

/// Whether a broker is serving or stopping, as its heartbeats report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Serving,
    /// Its disk is full. Its leaderships should be transferred where that is possible.
    Full,
    /// It stops once its leaderships are transferred, where that is possible.
    Stopping,
    /// It serves nobody any more.
    Stopped,
}

/// The state that a broker reports to the active controller every [`HEARTBEAT_MS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The offset up to which the broker has applied the metadata.
    pub metadata_offset: u64,
    pub phase: Phase,
    /// The newest feature level that it supports.
    pub feature_level: u16,
    #[serde(default)]
    pub disk: DiskDelay,
    /// The brokers that it cannot reach ([`Probes`](super::Probes)).
    #[serde(default)]
    pub unreachable: BTreeSet<BrokerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatAnswer {
    pub fenced: bool,
    /// For [`Phase::Stopping`]: the broker leads only partitions that no other broker could lead.
    pub may_stop: bool,
    /// The broker lacks changes of the metadata, and is not getting them. It must not tell clients who leads.
    #[serde(default)]
    pub is_outdated: bool,
    /// For a broker whose disk is stalled: its partitions and the quorum can do without it.
    #[serde(default)]
    pub is_replaceable: bool,
}

/// The sessions of all brokers, for one term of the active controller. All times are those of one monotonic clock.
#[derive(Clone, Debug)]
pub struct Sessions {
    timeout_ms: i64,
    brokers: BTreeMap<BrokerId, Session>,
    /// The partitions for which a change may be due.
    unsettled: Unsettled,
    /// The offset of the last change that `unsettled` takes into account.
    seen: u64,
    /// Settled partitions that are not led by their first replica.
    moved: BTreeSet<TopicIdPartition>,
    balance_at_ms: i64,
    growth_pause: PlanningPause,
    began_ms: i64,
    reach: Reach,
    /// The brokers that can take over the work of others.
    fit: BTreeSet<BrokerId>,
}

#[derive(Clone, Debug)]
enum Unsettled {
    AllPartitions,
    Partitions(BTreeSet<TopicIdPartition>),
}

#[derive(Clone, Debug)]
struct Session {
    epoch: BrokerEpoch,
    heard_ms: i64,
    /// The first and the last time that its port has refused a connection, if it has taken none since.
    refused_ms: Option<(i64, i64)>,
    /// `None` until the first heartbeat.
    last: Option<Heartbeat>,
    /// The broker is not serving, and its leaderships were transferred where possible.
    has_handed_over: bool,
    /// Its process has ended, and the next one waits to register.
    has_restarted: bool,
    fitness: Fitness,
    /// It has not answered the last ping since its last heartbeat.
    has_missed_ping: bool,
}

impl Session {
    fn new(epoch: BrokerEpoch, fitness: Fitness, now_ms: i64) -> Session {
        Session {
            epoch,
            fitness,
            has_missed_ping: false,
            heard_ms: now_ms,
            refused_ms: None,
            last: None,
            has_handed_over: false,
            has_restarted: false,
        }
    }

    fn is_silent(&self, now_ms: i64) -> bool {
        let is_overdue = now_ms.saturating_sub(self.heard_ms) >= OVERDUE_MS;
        self.phase() != Phase::Stopped && (self.last.is_none() || is_overdue)
    }

    fn phase(&self) -> Phase {
        self.last.as_ref().map_or(Phase::Serving, |heartbeat| heartbeat.phase)
    }

    fn is_stopping(&self) -> bool {
        matches!(self.phase(), Phase::Stopping | Phase::Stopped)
    }
}

impl Sessions {
    /// The sessions of a new controller.
    pub fn new(timeout_ms: i64, now_ms: i64) -> Sessions {
        Sessions {
            timeout_ms,
            brokers: BTreeMap::new(),
            unsettled: Unsettled::AllPartitions,
            seen: 0,
            moved: BTreeSet::new(),
            balance_at_ms: now_ms.saturating_add(BALANCE_MS),
            growth_pause: PlanningPause::default(),
            began_ms: now_ms,
            reach: Reach::default(),
            fit: BTreeSet::new(),
        }
    }

    /// Renews a broker's session.
    ///
    /// # Errors
    /// If the broker is not registered with this epoch.
    pub fn heartbeat(
        &mut self,
        image: &MetadataImage,
        heartbeat: Heartbeat,
        now_ms: i64,
    ) -> Result<HeartbeatAnswer, ControllerError> {
        let Heartbeat { broker_id: id, broker_epoch: epoch, phase, .. } = heartbeat;
        check_epoch(image, id, epoch)?;

        // A new phase or a change of who reaches whom may call for other leaders anywhere.
        let before = self.brokers.get(&id).filter(|session| session.epoch == epoch);
        let phase_changed = before.map_or(Phase::Serving, Session::phase) != phase;
        let has_handed_over = !phase_changed && before.is_some_and(|session| session.has_handed_over);
        let last = before.and_then(|session| session.last.as_ref());
        let reachability_changed =
            last.map_or(!heartbeat.unreachable.is_empty(), |last| last.unreachable != heartbeat.unreachable);
        if phase_changed || reachability_changed {
            self.unsettled = Unsettled::AllPartitions;
        }

        // A new session continues with the impairment that an earlier controller has recorded.
        let recorded = || Fitness::new(image.broker(id).and_then(|broker| broker.impairment));
        let mut fitness = before.map_or_else(recorded, |session| session.fitness);
        fitness.observe(&heartbeat, image.offset(), self.timeout_ms, now_ms);
        let is_replaceable = heartbeat.disk.is_stalled() && self.can_do_without(image, id);

        let session =
            Session { last: Some(heartbeat), has_handed_over, ..Session::new(epoch, fitness, now_ms) };
        self.brokers.insert(id, session);
        let fenced = image.broker(id).is_none_or(|broker| broker.fenced);
        Ok(HeartbeatAnswer {
            fenced,
            may_stop: has_handed_over,
            is_outdated: fitness.is_outdated,
            is_replaceable,
        })
    }

    /// Updates which `voters` reach this controller. `reached_ms` returns when the last request of a broker arrived.
    pub fn reached(&mut self, voters: VoterSets, reached_ms: impl Fn(BrokerId) -> Option<i64>, now_ms: i64) {
        let age_ms = |id| now_ms.saturating_sub(reached_ms(id).unwrap_or(i64::MIN).max(self.began_ms));
        self.reach.update(voters, |id| age_ms(id) < self.timeout_ms / 2, now_ms);
    }

    /// Whether no majority of the voters reaches this controller. The caller should then ping the brokers, and report
    /// to [`Sessions::pinged`].
    pub fn is_cut_off(&self) -> bool {
        self.reach.is_cut_off()
    }

    /// Records whether a broker has answered a ping. While this controller is cut off, an answer counts as a heartbeat.
    pub fn pinged(&mut self, id: BrokerId, answers: bool, now_ms: i64) {
        self.reach.pinged(id, answers);
        if let Some(session) = self.brokers.get_mut(&id).filter(|_| self.reach.is_cut_off()) {
            session.has_missed_ping = !answers;
            if answers {
                session.heard_ms = now_ms;
            }
        }
    }

    /// Whether this controller should let the other voters elect another.
    pub fn should_resign(&self, now_ms: i64) -> bool {
        self.reach.should_resign(now_ms)
    }

    /// Whether the quorum has no majority without this broker.
    fn quorum_needs(&self, image: &MetadataImage, id: BrokerId) -> bool {
        !self.reach.is_majority(|voter| voter != id && is_active(image, voter))
    }

    /// Whether this controller, which is broker `id` and is stopping, has no successor, and a running broker has not applied
    /// `image` yet. That broker would not learn that this one has left the ISRs, and would wait for it.
    pub fn is_still_needed(&self, image: &MetadataImage, id: BrokerId, now_ms: i64) -> bool {
        let is_behind = |session: &Session| {
            let has_applied =
                session.last.as_ref().is_some_and(|last| last.metadata_offset >= image.offset());
            !has_applied && !session.is_stopping() && !session.is_silent(now_ms)
        };
        self.quorum_needs(image, id) && self.brokers.values().any(is_behind)
    }

    /// The newest feature level that the current process of a broker supports, if it runs.
    pub fn feature_level(&self, image: &MetadataImage, id: BrokerId) -> Option<u16> {
        let session = self.brokers.get(&id).filter(|_| self.may_lead(image, id))?;
        let last = session.last.as_ref().filter(|last| check_epoch(image, id, last.broker_epoch).is_ok())?;
        Some(last.feature_level)
    }

    /// The brokers whose heartbeats are missing. The caller should connect to their ports, and report to
    /// [`Sessions::connect_attempted`].
    pub fn silent(&mut self, image: &MetadataImage, now_ms: i64) -> Vec<BrokerId> {
        self.follow(image, now_ms);
        self.brokers.iter().filter(|(_, session)| session.is_silent(now_ms)).map(|(id, _)| *id).collect()
    }

    /// A broker that has started again wants to register, and would leave its partitions to the others that are in sync.
    /// Returns another broker that must first be heard or fenced. After a power failure, it could be the only one that does
    /// not come back, or come back with a damaged log.
    pub fn in_doubt(
        &mut self,
        image: &MetadataImage,
        request: &Registration,
        now_ms: i64,
    ) -> Option<BrokerId> {
        self.follow(image, now_ms);
        let id = request.broker_id;
        let before = image.broker(id).filter(|broker| broker.incarnation != request.incarnation)?;
        if let Some(session) = self.brokers.get_mut(&id) {
            session.has_restarted = true;
        }

        // A broker that is fenced already has left its ISRs. It only must not cause the election of a process that has ended.
        let is_in_doubt = |session: &Session| {
            let is_unknown = !before.fenced && session.is_silent(now_ms);
            simulated_bug!(RestartedBrokersLeaveAlone => return is_unknown && !session.has_restarted);
            is_unknown || session.has_restarted
        };
        self.unfenced(image).find(|(other, session)| *other != id && is_in_doubt(session)).map(|(id, _)| id)
    }

    fn unfenced(&self, image: &MetadataImage) -> impl Iterator<Item = (BrokerId, &Session)> {
        let sessions = self.brokers.iter().map(|(id, session)| (*id, session));
        sessions.filter(|(id, _)| image.broker(*id).is_some_and(|broker| !broker.fenced))
    }

    /// Records whether the port of a silent broker has refused a connection. Any other failure says nothing about the
    /// broker: only this controller may be unable to reach it.
    pub fn connect_attempted(&mut self, id: BrokerId, is_refused: bool, now_ms: i64) {
        if let Some(session) = self.brokers.get_mut(&id) {
            let first_ms = session.refused_ms.map_or(now_ms, |(first_ms, _)| first_ms);
            session.refused_ms = is_refused.then_some((first_ms, now_ms));
        }
    }

    /// Notes a change of the metadata, so that [`Sessions::next`] checks only the partitions concerned. After a change
    /// that it was not told of, it checks all.
    pub fn changed(&mut self, image: &MetadataImage, changes: &Changes) {
        self.seen = image.offset();
        for id in changes.topics_deleted.iter().flat_map(|topic| partitions_of(topic)) {
            self.moved.remove(&id);
        }
        if !changes.brokers_changed.is_empty() || changes.feature_level_changed {
            self.unsettled = Unsettled::AllPartitions;
        }
        if let Unsettled::Partitions(ids) = &mut self.unsettled {
            ids.extend(changes.partitions_changed.iter().chain(&changes.partitions_created));
            // With another `min.insync.replicas`, a drain or a reassignment may continue.
            ids.extend(
                changes
                    .topics_created
                    .iter()
                    .chain(&changes.topic_configs_changed)
                    .flat_map(|topic| partitions_of(topic)),
            );
        }
    }

    /// The next change that is due; empty if there is none. To be called again after each change of the metadata, after each
    /// heartbeat, and as often as those come.
    ///
    /// # Errors
    /// If a partition has no epochs left.
    pub fn next(
        &mut self,
        image: &MetadataImage,
        now_ms: i64,
    ) -> Result<Vec<MetadataRecord>, ControllerError> {
        if image.offset() < self.seen {
            // The image is outdated: a newer one has been seen.
            return Ok(Vec::new());
        }
        if image.offset() > self.seen {
            // It is not known what has changed since `seen`, so a change may be due for any partition.
            self.unsettled = Unsettled::AllPartitions;
            self.seen = image.offset();
        }
        self.follow(image, now_ms);
        self.review(image, now_ms);

        // Each step counts on the earlier ones being done, so only the first one with work has its turn. Brokers come first.
        if let Some(records) = self.fence_or_unfence(image, now_ms)? {
            return Ok(records);
        }
        let impairments = self.impairments(image);
        if !impairments.is_empty() {
            return Ok(impairments);
        }

        // Then partitions. The steps include all clean elections, so an unclean one follows only where none is possible.
        let steps = self.advance(image)?;
        if !steps.is_empty() {
            return Ok(steps);
        }
        let unclean_elections =
            elect_where_enabled(image, self.unsettled(image), |id| self.may_lead(image, id))?;
        if !unclean_elections.is_empty() {
            return Ok(unclean_elections);
        }

        // Topics with too few replicas get more. After a search that finds nothing to do, the next one waits for a pause.
        if self.growth_pause.is_over(image, now_ms) {
            let growth = grow(image)?;
            if !growth.is_empty() {
                return Ok(growth);
            }
            self.growth_pause.begin(image, now_ms);
        }

        // Nothing else is due, so leadership may go back to the preferred leaders.
        self.settle(image);
        self.elect_preferred(image, now_ms)
    }

    /// The records for the first broker that is to be fenced or unfenced; `None` if there is no such broker.
    fn fence_or_unfence(
        &self,
        image: &MetadataImage,
        now_ms: i64,
    ) -> Result<Option<Vec<MetadataRecord>>, ControllerError> {
        let is_gone = |(_, session): &(&BrokerId, &Session)| self.is_over(session, now_ms);
        let gone: Vec<BrokerId> = self.brokers.iter().filter(is_gone).map(|(id, _)| *id).collect();

        // A fencing in several entries that has begun is finished in any case.
        let may_begin = self.are_all_failures_noticed(image, now_ms);
        let is_due = |broker: &&Arc<BrokerRegistration>| {
            !broker.fenced && (broker.leaving || (may_begin && gone.contains(&broker.broker_id)))
        };
        if let Some(broker) = image.brokers().values().find(is_due) {
            let id = broker.broker_id;
            let (mut records, _completion) = fence_broker(image, id, broker.broker_epoch, &gone)?;
            // Leaders wait for the replicas that they have proposed, and soon no controller may be left to answer them.
            if !broker.leaving && self.quorum_needs(image, id) {
                records.splice(..0, refuse_proposals_of(image, id));
            }
            return Ok(Some(records));
        }

        for broker in image.brokers().values().filter(|broker| broker.fenced) {
            let id = broker.broker_id;
            let Some(session) = self.brokers.get(&id) else { continue };
            if !gone.contains(&id) && !session.fitness.is_unable() && has_caught_up(image, broker, session) {
                let (records, ()) = unfence_broker(image, id, broker.broker_epoch)?;
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    /// Brokers that fail together are noticed one after the other. If they were fenced one by one, only the last could lead
    /// again. So none is fenced until all are noticed.
    fn are_all_failures_noticed(&self, image: &MetadataImage, now_ms: i64) -> bool {
        // After a power failure, each broker is silent until it has recovered its logs, and then asks to register.
        let may_be_power_failure = self.unfenced(image).all(|(_, session)| session.last.is_none())
            || self.unfenced(image).any(|(_, session)| session.has_restarted);

        let may_have_failed = |session: &Session| {
            let is_soon_over = self.is_over(session, now_ms.saturating_add(HEARTBEAT_MS as i64));
            is_soon_over
                || session.refused_ms.is_some()
                || (may_be_power_failure && session.is_silent(now_ms))
        };
        self.unfenced(image).all(|(_, session)| self.is_over(session, now_ms) || !may_have_failed(session))
    }

    /// Every [`BALANCE_MS`], gives partitions back to their preferred leaders.
    fn elect_preferred(
        &mut self,
        image: &MetadataImage,
        now_ms: i64,
    ) -> Result<Vec<MetadataRecord>, ControllerError> {
        if now_ms < self.balance_at_ms || !settings::AUTO_LEADER_REBALANCE_ENABLE.get(image) {
            return Ok(Vec::new());
        }

        let moved = some_partitions(image, &self.moved);
        let records = partition_changes(moved, ENTRY_PARTITIONS_MAX, |(topic, _, p)| {
            let should_lead = |id: &BrokerId| {
                p.isr.contains(id)
                    && self.should_lead(image, *id)
                    && !self.is_unreachable(image, topic, p, *id)
            };
            let leader = preferred(image, topic, p).iter().copied().find(should_lead)?;
            Some((PartitionImage { leader, ..p.clone() }, NewEpoch::IfNeeded))
        })?;

        // A round may take several entries of the log, so the pause begins only when nothing is left.
        if records.is_empty() {
            self.balance_at_ms = now_ms.saturating_add(BALANCE_MS);
        }
        Ok(records)
    }

    /// Determines again which brokers are fit, and which are drained because they are not.
    fn review(&mut self, image: &MetadataImage, now_ms: i64) {
        let is_fit = |(id, session): &(&BrokerId, &Session)| {
            let is_heard =
                session.last.is_some() && now_ms.saturating_sub(session.heard_ms) < self.timeout_ms / 2;
            is_heard && self.may_lead(image, **id) && session.fitness.is_fit(now_ms)
        };
        let fit: BTreeSet<BrokerId> = self.brokers.iter().filter(is_fit).map(|(id, _)| *id).collect();
        for session in self.brokers.values_mut() {
            let was_drained = session.fitness.is_drained();
            session.fitness.review(!fit.is_empty(), now_ms);
            if was_drained != session.fitness.is_drained() || (was_drained && fit != self.fit) {
                self.unsettled = Unsettled::AllPartitions;
            }
        }
        self.fit = fit;
    }

    /// The records that tell all brokers which ones are impaired.
    fn impairments(&self, image: &MetadataImage) -> Vec<MetadataRecord> {
        let record = |(id, session): (&BrokerId, &Session)| {
            let impairment = session.fitness.held;
            let record =
                MetadataRecord::Impairment { broker_id: *id, broker_epoch: session.epoch, impairment };
            (image.broker(*id)?.impairment != impairment).then_some(record)
        };
        self.brokers.iter().filter_map(record).collect()
    }

    fn has_enough_fit(&self, topic: &TopicImage, p: &PartitionImage) -> bool {
        p.replicas.iter().filter(|id| self.fit.contains(id)).count() >= topic.min_in_sync(p)
    }

    /// Whether fit brokers lead all partitions of broker `id`, and are enough for them and for the quorum.
    fn can_do_without(&self, image: &MetadataImage, id: BrokerId) -> bool {
        let mut its = all_partitions(image).filter(|(_, _, p)| p.replicas.contains(&id));
        !self.fit.contains(&id)
            && self.reach.is_majority(|voter| self.fit.contains(&voter))
            && its.all(|(topic, _, p)| self.fit.contains(&p.leader) && self.has_enough_fit(topic, p))
    }

    /// Replaces a leader that cannot do its work, if the partition can reach `min.insync.replicas` without it. It may have
    /// removed its followers from the ISR by then. They are still eligible, since it has committed nothing without them.
    fn relieve(&self, topic: &TopicImage, p: &PartitionImage) -> Option<PartitionImage> {
        replace_leader(topic, p, |id| self.fit.contains(&id)).filter(|_| self.has_enough_fit(topic, p))
    }

    fn reaches(&self, from: BrokerId, to: BrokerId) -> bool {
        let last = self.brokers.get(&from).and_then(|session| session.last.as_ref());
        last.is_none_or(|heartbeat| !heartbeat.unreachable.contains(&to))
    }

    /// Whether enough running replicas reach `leader` for `min.insync.replicas`.
    fn can_be_followed(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        p: &PartitionImage,
        leader: BrokerId,
    ) -> bool {
        let following = p.replicas.iter().filter(|id| is_active(image, **id) && self.reaches(**id, leader));
        following.count() >= topic.min_in_sync(p)
    }

    /// Whether this replica could commit nothing as the leader, and others say that they cannot reach it.
    fn is_unreachable(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        p: &PartitionImage,
        leader: BrokerId,
    ) -> bool {
        p.replicas.iter().any(|id| !self.reaches(*id, leader))
            && !self.can_be_followed(image, topic, p, leader)
    }

    /// Replaces a leader that too few followers reach, if another one can be followed.
    fn reconnect(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        p: &PartitionImage,
    ) -> Option<PartitionImage> {
        let is_better = |id| self.should_lead(image, id) && self.can_be_followed(image, topic, p, id);
        self.is_unreachable(image, topic, p, p.leader).then(|| replace_leader(topic, p, is_better))?
    }

    /// The next step for each partition that has one.
    fn advance(&self, image: &MetadataImage) -> Result<Vec<MetadataRecord>, ControllerError> {
        let serves = |id: BrokerId| self.should_lead(image, id);
        let step = |(topic, number, p): (&TopicImage, i32, &PartitionImage)| {
            // A replica that is about to stop cannot take the place of one that is removed.
            let is_steady = || p.target().iter().all(|id| !p.isr.contains(id) || self.may_lead(image, *id));
            let fitness = self.brokers.get(&p.leader).map(|session| session.fitness);
            let is_unable = fitness.is_some_and(|fitness| fitness.is_drained() && fitness.is_unable());

            // One step at a time, the most urgent first: a working leader, a reassignment, a drain, the leader racks.
            let next = if is_unable { self.relieve(topic, p) } else { self.elect(image, p) };
            let next = next.or_else(|| self.reconnect(image, topic, p));
            let next = next.or_else(|| completed(topic, p, serves).filter(|_| is_steady()));
            let next = next.or_else(|| without_drained(image, topic, p, serves));
            Some((next.or_else(|| reordered(image, topic, number, p))?, NewEpoch::IfNeeded))
        };
        partition_changes(self.unsettled(image), ENTRY_PARTITIONS_MAX, step)
    }

    fn unsettled<'a>(&'a self, image: &'a MetadataImage) -> Box<dyn Iterator<Item = Located<'a>> + 'a> {
        match &self.unsettled {
            Unsettled::AllPartitions => Box::new(all_partitions(image)),
            Unsettled::Partitions(ids) => Box::new(some_partitions(image, ids)),
        }
    }

    /// Elects a leader if there is none, or if another replica is a better one.
    fn elect(&self, image: &MetadataImage, p: &PartitionImage) -> Option<PartitionImage> {
        match p.leader {
            NO_LEADER => {
                let next = with_leader(p.clone(), |id| self.should_lead(image, id));
                Some(with_leader(next, |id| self.may_lead(image, id)))
            }
            leader if is_active(image, leader) && !self.should_lead(image, leader) => {
                Some(PartitionImage { leader: self.successor(image, p)?, ..p.clone() })
            }
            _ => None,
        }
    }

    /// Notes that no change is due any more, and which partitions are to go back to their preferred leaders later.
    fn settle(&mut self, image: &MetadataImage) {
        let is_moved = |p: &PartitionImage| p.replicas.first() != Some(&p.leader);
        match std::mem::replace(&mut self.unsettled, Unsettled::Partitions(BTreeSet::new())) {
            Unsettled::AllPartitions => {
                let moved = all_partitions(image).filter(|(_, _, p)| is_moved(p));
                self.moved = moved.map(|(topic, n, _)| partition_id(topic, n)).collect();
            }
            Unsettled::Partitions(ids) => {
                for (topic, number, p) in some_partitions(image, &ids) {
                    if is_moved(p) {
                        self.moved.insert(partition_id(topic, number));
                    } else {
                        self.moved.remove(&partition_id(topic, number));
                    }
                }
            }
        }

        for session in self.brokers.values_mut().filter(|session| session.phase() != Phase::Serving) {
            session.has_handed_over = true;
        }
    }

    fn is_over(&self, session: &Session, now_ms: i64) -> bool {
        let since = |ms: i64| now_ms.saturating_sub(ms);
        let is_excused = self.reach.is_cut_off() && !session.has_missed_ping;
        let mut has_restarted = session.has_restarted;
        simulated_bug!(RestartedBrokersLeaveAlone => has_restarted = false);
        has_restarted
            || session.phase() == Phase::Stopped
            || (since(session.heard_ms) >= self.timeout_ms && !is_excused)
            || session.refused_ms.is_some_and(|(first_ms, last_ms)| last_ms - first_ms >= REFUSED_MS)
    }

    /// Begins a full session for each new incarnation of a broker, and forgets sessions that have ended.
    fn follow(&mut self, image: &MetadataImage, now_ms: i64) {
        let mut sessions = std::mem::take(&mut self.brokers);
        sessions.retain(|id, session| {
            let known = image.broker(*id).filter(|broker| broker.broker_epoch == session.epoch);
            known.is_some_and(|broker| !broker.fenced || !self.is_over(session, now_ms))
        });
        for broker in image.brokers().values().filter(|broker| !broker.fenced) {
            let session = || Session::new(broker.broker_epoch, Fitness::new(broker.impairment), now_ms);
            sessions.entry(broker.broker_id).or_insert_with(session);
        }
        self.brokers = sessions;
    }

    fn may_lead(&self, image: &MetadataImage, id: BrokerId) -> bool {
        let is_leaving = |session: &Session| session.is_stopping() || session.has_restarted;
        is_active(image, id) && !self.brokers.get(&id).is_some_and(is_leaving)
    }

    fn should_lead(&self, image: &MetadataImage, id: BrokerId) -> bool {
        is_in_service(image, id)
            && self.may_lead(image, id)
            && self
                .brokers
                .get(&id)
                .is_none_or(|session| session.phase() == Phase::Serving && !session.fitness.is_drained())
    }

    /// Who leads a partition when its leader has gone; nobody if no other replica is in sync.
    fn successor(&self, image: &MetadataImage, p: &PartitionImage) -> Option<BrokerId> {
        let in_sync = PartitionImage { elr: Vec::new(), ..p.clone() };
        let next = with_leader(in_sync, |id| id != p.leader && self.should_lead(image, id)).leader;
        (next != NO_LEADER).then_some(next)
    }
}

/// The partition with the first suitable replica as its leader: one that is in sync, or else an eligible one. The old leader
/// leaves the ISR if enough remain: it is unlikely to follow, and `acks=all` would wait for it for `replica.lag.time.max.ms`.
fn replace_leader(
    topic: &TopicImage,
    p: &PartitionImage,
    is_suitable: impl Fn(BrokerId) -> bool,
) -> Option<PartitionImage> {
    let first = |among: &[BrokerId]| first_eligible(p, among, &is_suitable);
    match first(&p.isr) {
        Some(leader) => {
            let others: Vec<BrokerId> = p.isr.iter().copied().filter(|id| *id != p.leader).collect();
            let next =
                if others.len() >= topic.min_in_sync(p) { with_isr(topic, p, others) } else { p.clone() };
            Some(PartitionImage { leader, ..next })
        }
        None => {
            let has_records = |id: &BrokerId| p.has_flushed_all_acknowledged(*id) && is_suitable(*id);
            let leader = first(&p.elr).or_else(|| p.elr.iter().copied().find(has_records))?;
            let mut next = PartitionImage { leader, ..with_isr(topic, p, vec![leader]) };
            if !p.is_eligible(leader) {
                // The new leader has crashed and could not catch up since. The old leader cannot take part in a comparison
                // either, so all others keep what the new leader may lack. The end of its log is not known here.
                next.crashes.note_uncompared(p.replicas.iter().copied(), 0);
            }
            Some(next)
        }
    }
}

fn partition_id(topic: &TopicImage, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: topic.id, partition }
}

fn partitions_of(topic: &TopicImage) -> impl Iterator<Item = TopicIdPartition> + '_ {
    (0..).zip(&topic.partitions).map(|(number, _)| partition_id(topic, number))
}

/// Whether a broker knows at least its own registration, and with it everything before.
fn has_caught_up(image: &MetadataImage, broker: &BrokerRegistration, session: &Session) -> bool {
    let registered_at = u64::try_from(broker.broker_epoch.0).unwrap_or(0).min(image.offset());
    let last = session.last.as_ref().filter(|_| !session.is_stopping());
    last.is_some_and(|last| last.metadata_offset >= registered_at)
}

#[cfg(test)]
mod tests;
