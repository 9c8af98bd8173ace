//! Transactional producers of several brokers: their requests, and what has become of their transactions.

use chronik_core::ids::TopicIdPartition;
use chronik_core::metadata::image::{NO_LEADER, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::{Cluster, number, observer, replicated_topic};
use crate::actors::{Actors, COORDINATORS};
use crate::env::{self, Env, Outcome, Request};
use crate::history::Stored;
use crate::invariants::{self, Violation};
use crate::network::{CoordinatorRequest, Message, RequestId};
use crate::rng::Rng;
use crate::shell::partition_in;
use crate::topics::{Catalog, DATA_TOPIC, Kind, partition_of};

/// The partitions to which records are written.
const DATA: i32 = 2;

/// What a broker answers to a producer.
pub enum Response {
    Coordinator(RequestId, crate::network::Response),
    Produced(Request, Outcome),
}

/// The partitions of records and coordinators, with a replica on each broker.
pub fn catalog(rng: &mut Rng) -> Catalog {
    let topics = [
        (DATA_TOPIC, Kind::Clients, DATA),
        (OFFSETS_TOPIC, Kind::Groups, COORDINATORS),
        (TRANSACTIONS_TOPIC, Kind::Transactions, COORDINATORS),
    ];
    let partitions =
        topics.into_iter().flat_map(|(name, kind, count)| (0..count).map(move |index| (name, kind, index)));
    partitions.map(|(name, kind, index)| (partition_of(name, index), replicated_topic(kind, rng))).collect()
}

pub fn producers(env: &mut Env, catalog: &Catalog) -> Actors {
    for (tp, topic) in catalog {
        env.history.partition(*tp).topic = Some(*topic);
    }
    let producers = Actors::transactors(env, 0, DATA);
    producers.begin(env);
    producers
}

impl Cluster {
    pub fn handle_of_clients(&mut self) -> Result<(), Violation> {
        let Some(event) = self.clients.next_event() else { return Ok(()) };
        self.now_us = self.clients.now_us;
        match event {
            // In the end, they are gone, and leave their transactions to the coordinators.
            env::Event::Act { actor } if self.has_faults() => self.actors.act(&mut self.clients, actor),
            env::Event::ActorTimeout { actor, number } => {
                self.actors.on_timeout(&mut self.clients, actor, number);
            }
            env::Event::Arrive(request) => {
                let to = self.leader_by_rumour(self.clients.history.sent[request.batch].tp);
                return self.act(to, |broker, env| broker.produce(env, request, 0));
            }
            env::Event::Deliver { message } => {
                let Some(Message::ToBroker { from, request, .. }) = self.clients.network.take(message) else {
                    return Ok(());
                };
                let to = self.leader_by_rumour(match &request {
                    CoordinatorRequest::Call(tp, _) => *tp,
                    CoordinatorRequest::CommitOffsets(offsets) => offsets.tp,
                });
                return self.act(to, |broker, env| broker.request_arrived(env, from, request));
            }
            _ => {}
        }
        Ok(())
    }

    /// The broker that a client takes for the leader of a partition.
    fn leader_by_rumour(&mut self, tp: TopicIdPartition) -> usize {
        let is_wrong = self.rng.percent(10);
        match partition_in(self.quorum.newest(), tp).map(|(_, partition)| partition.leader) {
            Some(leader) if leader != NO_LEADER && !is_wrong => number(leader),
            _ => self.rng.index(self.nodes.len()),
        }
    }

    /// The response that a broker sends with this event, if it is one.
    pub fn response_of(&mut self, broker: usize, event: env::Event) -> Option<Response> {
        match event {
            env::Event::Respond(request, outcome) => Some(Response::Produced(request, outcome)),
            env::Event::Deliver { message } => match self.nodes[broker].env.network.take(message)? {
                Message::ToClient { to, response } => Some(Response::Coordinator(to, *response)),
                Message::ToBroker { .. } => None,
            },
            _ => None,
        }
    }

    pub fn respond(&mut self, response: Response) -> Result<(), Violation> {
        if self.is_lost() {
            return Ok(());
        }
        self.clients.now_us = self.now_us;
        match response {
            Response::Coordinator(to, response) => self.actors.on_response(&mut self.clients, to, response),
            Response::Produced(request, outcome) => {
                self.actors.on_produce_response(&mut self.clients, request, outcome);
                Ok(())
            }
        }
    }

    /// Records what is committed now.
    pub fn record(&mut self, tp: TopicIdPartition, log: &[observer::Stored]) -> Result<(), Violation> {
        for batch in log.iter().filter(|batch| !batch.records.is_empty()) {
            let Some(number) = self.clients.history.sent_at(batch.batch) else { continue };
            let stored =
                Stored { batch: number, leader_epoch: batch.epoch.0, last_offset: batch.last_offset };
            invariants::committed(&mut self.clients, tp, batch.offset, stored)?;
        }
        Ok(())
    }

    /// The transactions that some broker takes for open.
    pub fn open_transactions(&self) -> Vec<String> {
        let brokers = self.nodes.iter().filter_map(|node| node.broker.as_ref());
        brokers.flat_map(|broker| broker.open_transactions()).collect()
    }

    /// At the end, consumers get the same of each transaction from every broker: all or nothing.
    pub fn compare_transactions(&mut self) -> Result<(), Violation> {
        invariants::transactions_are_there(&mut self.clients)?;
        for broker in 0..self.nodes.len() {
            for tp in self.partitions() {
                self.on_broker(broker, |broker, env| {
                    let Some(partition) = broker.partitions.get(&tp) else { return Ok(()) };
                    let log = &partition.replica.log;
                    let (from, stable, end) =
                        (log.log_start(), log.last_stable_offset(), log.high_watermark());
                    let read = broker.read_decided(env, tp, from, stable)?;
                    Ok(invariants::committed_read(env, tp, from, (stable, end), &read)?)
                })?;
            }
            for _ in 0..COORDINATORS {
                self.on_broker(broker, |broker, env| broker.fetch_group_offsets(env))?;
            }
        }
        Ok(())
    }
}
