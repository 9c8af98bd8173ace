//! The active controller: core's decisions, in the order of steps of `broker/server/src/quorum/store.rs` and `broker/server/src/controller`.
//! They are made one at a time, each on metadata that has everything before it. Between a decision and its entry in the log,
//! another controller may be elected, and one that was deposed goes on until it hears of that.

use std::collections::{BTreeMap, VecDeque};

use chronik_core::controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Heartbeat, LeaseTimer, MaintenanceRequest, Reassign,
    Sessions, VoterChange, choose_voters, decide, reassign,
};
use chronik_core::ids::TopicId;
use chronik_core::metadata::{Applied, Changes, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use super::network::Message;
use super::quorum::{Author, Entry};
use super::{Cluster, Event, number};
use crate::invariants::Violation;
use crate::stats::Fault;

/// `broker.session.timeout.ms`, in the time of the records.
const SESSION_MS: i64 = 6000;
/// How long a controller goes on without a majority.
const LEASE_US: u64 = 2400;
const ANNOUNCE_US: u64 = 800;

#[derive(Clone, Copy)]
pub enum Asker {
    Broker {
        from: usize,
        attempt: u64,
    },
    Administrator,
    /// An operator, for the operation with this number.
    Operation(u64),
}

pub enum Request {
    Broker(BrokerRequest),
    Reassign(Reassign),
    ChangeVoter(VoterChange),
}

pub struct Asked {
    pub asker: Asker,
    pub request: Request,
}

/// A decision whose records are not committed yet.
struct Decision {
    number: u64,
    records: Vec<MetadataRecord>,
    answer: Option<(Asked, BrokerAnswer)>,
    /// Its offset, once it is in the log.
    offset: Option<u64>,
}

/// What a broker has while it is the active controller, or believes so.
pub struct Office {
    term: u64,
    sessions: Sessions,
    lease: LeaseTimer,
    /// When each member of the quorum was last fit to vote.
    pub fit_us: BTreeMap<u64, u64>,
    /// Everything that was committed before this term is applied.
    pub is_ready: bool,
    waiting: VecDeque<Asked>,
    decision: Option<Decision>,
    decisions: u64,
    /// When it last had a majority.
    seen_us: u64,
}

impl Office {
    pub fn term(&self) -> u64 {
        self.term
    }

    /// This broker has applied an entry of the metadata log.
    pub fn changed(&mut self, image: &MetadataImage, changes: &Changes) {
        self.sessions.changed(image, changes);
    }
}

fn not_controller() -> ControllerError {
    ControllerError::new(ResponseError::NotController, "This broker is not the active controller")
}

impl Cluster {
    /// The voters look whether there is a controller.
    pub fn watch_controller(&mut self) -> Result<(), Violation> {
        let delay_us = self.rng.between(1000, 1600);
        self.after(delay_us, Event::Elect);
        let last = self.quorum.leader;
        let is_needed = last.is_none_or(|last| !self.reaches_majority(last));
        let is_due = is_needed || self.has_faults() && self.rng.percent(5);
        let mut able: Vec<usize> =
            (0..self.nodes.len()).filter(|n| is_due && self.can_be_elected(*n)).collect();
        // The worst choice that the votes allow.
        let least = able.iter().map(|n| self.nodes[*n].stored.end).min();
        able.retain(|n| Some(self.nodes[*n].stored.end) == least);
        let Some(elected) = self.rng.pick(&able).copied() else { return Ok(()) };
        self.check_elected(elected)?;
        if last.is_some() {
            self.stats.fault(Fault::ControllerDeposed);
        }
        self.quorum.elect(elected, &mut self.rng, &mut self.stats);
        let (term, now_us) = (self.quorum.term, self.now_us);
        self.nodes[elected].env.note("controller", &[elected as u64, term]);
        // A decision that is not in the log yet gets there in the new term. Nobody knows what became of one that was.
        let before = self.nodes[elected].office.take();
        let (waiting, decision, decisions) = match before {
            Some(Office { waiting, decision, decisions, .. }) => (waiting, decision, decisions),
            None => Default::default(),
        };
        let decision = decision.filter(|decision| decision.offset.is_none());
        let sessions = Sessions::new(SESSION_MS, now_us as i64);
        let office = Office {
            term,
            sessions,
            lease: LeaseTimer::default(),
            fit_us: BTreeMap::new(),
            is_ready: false,
            waiting,
            decision,
            decisions,
            seen_us: now_us,
        };
        self.nodes[elected].office = Some(office);
        self.nodes[elected].controller = Some((term, elected));
        self.announce();
        Ok(())
    }

    /// The leader of the quorum says that it is alive, and what is committed.
    fn announce(&mut self) {
        let Some(leader) = self.quorum.leader else { return };
        if self.reaches_majority(leader)
            && let Some(office) = &mut self.nodes[leader].office
        {
            office.seen_us = self.now_us;
        }
        let (term, offset) = (self.quorum.term, self.quorum.offset());
        let purged = self.nodes[leader].stored.purged;
        for other in (0..self.nodes.len()).filter(|other| *other != leader) {
            self.send(leader, other, Message::Committed { term, purged, offset });
        }
    }

    pub fn announce_again(&mut self) -> Result<(), Violation> {
        self.announce();
        self.after(ANNOUNCE_US, Event::Announce);
        self.adjust_voters();
        (0..self.nodes.len()).for_each(|broker| self.look_for_silent(broker));
        (0..self.nodes.len()).try_for_each(|broker| self.do_duties(broker))
    }

    /// After the death of a process, its port refuses connections.
    fn look_for_silent(&mut self, at: usize) {
        let (image, now_ms) = (self.quorum.image(self.nodes[at].offset).clone(), self.now_us as i64);
        let refuses: Vec<bool> =
            (0..self.nodes.len()).map(|n| !self.nodes[n].is_up && self.links.connect(at, n)).collect();
        if let Some(office) = &mut self.nodes[at].office {
            for id in office.sessions.silent(&image, now_ms) {
                office.sessions.asked(id, refuses[number(id)], now_ms);
            }
        }
    }

    /// Whether a broker is the active controller as far as it knows.
    fn leads(&self, broker: usize) -> bool {
        let office = self.nodes[broker].office.as_ref();
        office.is_some_and(|office| self.now_us <= office.seen_us + LEASE_US)
    }

    pub fn asked(&mut self, at: usize, asked: Asked) -> Result<(), Violation> {
        if !self.leads(at) {
            self.answer(at, asked.asker, Err(not_controller()));
            return Ok(());
        }
        if let Some(office) = &mut self.nodes[at].office {
            office.waiting.push_back(asked);
        }
        self.do_duties(at)
    }

    fn answer(&mut self, at: usize, to: Asker, answer: Result<BrokerAnswer, ControllerError>) {
        let offset = self.nodes[at].offset;
        match to {
            Asker::Broker { from, attempt } => {
                self.send(at, from, Message::Decided { attempt, answer, offset })
            }
            Asker::Operation(number) if !self.is_lost() => self.operation_answered(number, answer),
            _ => {}
        }
    }

    pub fn heartbeat(&mut self, at: usize, from: usize, heartbeat: Heartbeat) -> Result<(), Violation> {
        if !self.leads(at) {
            return Ok(());
        }
        let image = self.quorum.image(self.nodes[at].offset).clone();
        let Some(office) = &mut self.nodes[at].office else { return Ok(()) };
        if let Ok(answer) = office.sessions.heartbeat(&image, heartbeat, self.now_us as i64) {
            self.send(at, from, Message::HeartbeatAnswer(answer));
        }
        self.do_duties(at)
    }

    /// Decides what is due, unless a decision is still being written.
    fn do_duties(&mut self, at: usize) -> Result<(), Violation> {
        let bugs = self.settings.bugs;
        while self.leads(at) {
            let image = self.quorum.image(self.nodes[at].offset).clone();
            let is_confirmed = self.quorum.leader == Some(at) && self.reaches_majority(at);
            let Some(office) = &mut self.nodes[at].office else { return Ok(()) };
            if office.decision.is_some() {
                return Ok(());
            }
            let (mut records, answer) = if !office.is_ready && !bugs.decided_on_old_metadata {
                (Vec::new(), None)
            } else if let Some(asked) = office.waiting.pop_front() {
                let must_wait = match &asked.request {
                    Request::Broker(BrokerRequest::CatchUp) => !is_confirmed,
                    Request::Broker(BrokerRequest::Register(new)) => {
                        office.sessions.in_doubt(&image, new.broker_id, self.now_us as i64).is_some()
                    }
                    _ => false,
                };
                let decided = match must_wait {
                    true => Err(not_controller()),
                    false => self.decide(at, &image, &asked.request),
                };
                match decided {
                    Ok((records, answer)) if !records.is_empty() => (records, Some((asked, answer))),
                    other => {
                        self.answer(at, asked.asker, other.map(|(_, answer)| answer));
                        continue;
                    }
                }
            } else if let Some(expired) = office.lease.expire(&image, self.now_us as i64) {
                (vec![expired], None)
            } else {
                let due = office.sessions.next(&image, self.now_us as i64);
                let due = due.map_err(|e| Violation::new("the_controller_can_decide", e.to_string()))?;
                if due.is_empty() {
                    return Ok(());
                }
                (due, None)
            };
            let Some(office) = &mut self.nodes[at].office else { return Ok(()) };
            if !records.is_empty() {
                records.insert(0, MetadataRecord::DecidedIn { term: office.term });
            }
            office.decisions += 1;
            let number = office.decisions;
            office.decision = Some(Decision { number, records, answer, offset: None });
            let delay_us =
                if self.rng.percent(10) { self.rng.between(500, 8000) } else { self.rng.between(0, 100) };
            let incarnation = self.nodes[at].incarnation;
            self.after(delay_us, Event::Write { at, incarnation, number });
            return Ok(());
        }
        if let Some(office) = &mut self.nodes[at].office {
            office.waiting.clear();
        }
        Ok(())
    }

    fn decide(
        &self,
        at: usize,
        image: &MetadataImage,
        request: &Request,
    ) -> Result<(Vec<MetadataRecord>, BrokerAnswer), ControllerError> {
        match request {
            Request::Broker(BrokerRequest::Maintain(request)) if self.settings.bugs.stale_lease_accepted => {
                let lease = image.lease().map_or(request.lease, |current| current.number);
                let request = BrokerRequest::Maintain(MaintenanceRequest { lease, ..request.clone() });
                decide(image, &request, &mut TopicId::default)
            }
            Request::Broker(request) => decide(image, request, &mut TopicId::default),
            Request::Reassign(request) => {
                Ok((reassign(image, std::slice::from_ref(request), true).0, BrokerAnswer::Done))
            }
            Request::ChangeVoter(change) => {
                let brokers = Some(choose_voters(&self.members(at), *change)?);
                Ok((vec![MetadataRecord::Voters { brokers }], BrokerAnswer::Done))
            }
        }
    }

    /// A decision gets into the log, if the broker leads the quorum, in whichever term.
    pub fn write(&mut self, at: usize, number: u64) {
        let Some(office) = &mut self.nodes[at].office else { return };
        let Some(decision) = office.decision.as_mut().filter(|decision| decision.number == number) else {
            return;
        };
        if self.quorum.leader != Some(at) {
            // Only its own log has it, and will lose it.
            decision.offset = Some(u64::MAX);
            return;
        }
        let author = match decision.answer.as_ref().map(|(asked, _)| asked.asker) {
            None => Author::Controller,
            Some(Asker::Broker { .. }) => Author::Broker,
            Some(Asker::Administrator) => Author::Administrator,
            Some(Asker::Operation(number)) => Author::Operation(number),
        };
        decision.offset = Some(self.quorum.next_offset());
        let records = decision.records.clone();
        self.append(Entry { author, records, voters: None });
    }

    /// The leader appends an entry, and begins to replicate it.
    pub fn append(&mut self, entry: Entry) {
        let offset = self.quorum.next_offset();
        self.quorum.write(entry);
        let delay_us = self.rng.between(50, 600);
        self.after(delay_us, Event::Commit { term: self.quorum.term, offset });
    }

    pub fn commit(&mut self, term: u64, offset: u64) -> Result<(), Violation> {
        let Some(leader) = self.quorum.leader.filter(|_| self.quorum.term == term) else { return Ok(()) };
        if !self.reaches_majority(leader) {
            self.after(300, Event::Commit { term, offset });
            return Ok(());
        }
        self.store_on_majority(leader, offset);
        let before = self.quorum.offset();
        self.quorum.commit(offset, &mut self.stats)?;
        (before..offset).try_for_each(|before| self.check_decision(before))?;
        self.learn(leader, offset)?;
        // This is the worst moment to lose a disk.
        let is_due = self.has_faults() && self.rng.percent(5) && self.rng.percent(self.disk_loss_percent);
        if is_due && self.nodes[leader].is_up && self.can_lose_its_disk(leader) {
            self.stats.fault(Fault::CrashAfterCommit);
            self.crash(leader);
        }
        self.announce();
        let applied = self.quorum.applied(offset).cloned();
        let Some(office) = &mut self.nodes[leader].office else { return Ok(()) };
        office.is_ready = true;
        let decision = office.decision.take_if(|decision| decision.offset == Some(offset));
        if let Some((asked, answer)) = decision.and_then(|decision| decision.answer) {
            match applied {
                Some(Applied::Overtaken) => office.waiting.push_front(asked),
                Some(Applied::Whole) if answer == BrokerAnswer::Unfinished => {
                    office.waiting.push_front(asked)
                }
                Some(Applied::Contradictory(why)) => {
                    let e = ControllerError::new(ResponseError::UnknownServerError, why);
                    self.answer(leader, asked.asker, Err(e));
                }
                _ => self.answer(leader, asked.asker, Ok(answer)),
            }
        }
        self.do_duties(leader)
    }
}
