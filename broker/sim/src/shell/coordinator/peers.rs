//! What brokers ask each other about transactions (`broker/server/src/txn/remote.rs`). The messages are carried by [`crate::cluster`].

use std::collections::BTreeMap;

use chronik_core::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_core::log::EndMarker;
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::txn;
use kafka_protocol::error::ResponseError;

use super::{Answer, Broker, Call, Requester};
use crate::env::{Env, Halt};
use crate::history::BatchInfo;
use crate::network::Response;
use crate::shell::partition_in;

/// A broker that has not answered for so long is given up.
const ANSWERED_WITHIN_US: u64 = 5000;

#[derive(Clone, Debug)]
pub enum PeerRequest {
    /// To the coordinator of a transaction: adds partitions, or verifies them.
    Include(txn::Call),
    /// To the leader of a partition.
    End { marker: EndMarker, own_epoch: bool },
}

#[derive(Clone, Debug)]
pub enum PeerMessage {
    /// To the leader of a partition in this epoch.
    Ask {
        number: u64,
        tp: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        request: PeerRequest,
    },
    Answer {
        number: u64,
        response: Response,
    },
}

/// A request without an answer.
struct Asked {
    tp: TopicIdPartition,
    leader_epoch: LeaderEpoch,
    requester: Requester,
    until_us: u64,
}

#[derive(Default)]
pub(super) struct Peers {
    last_number: u64,
    asked: BTreeMap<u64, Asked>,
    outgoing: Vec<(BrokerId, PeerMessage)>,
}

impl Broker {
    /// Passes a request to the leader of a partition, which may be this broker.
    pub(super) fn ask_leader(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        request: PeerRequest,
        requester: Requester,
    ) -> Result<(), Halt> {
        let image = self.replication.image.as_ref();
        let led =
            image.and_then(|image| partition_in(image, tp)).map(|(_, led)| (led.leader, led.leader_epoch));
        let (leader, leader_epoch) = match led {
            Some((NO_LEADER, _)) => return self.reject(env, requester, ResponseError::LeaderNotAvailable),
            Some(led) if led.0 != self.replication.id => led,
            _ => return self.answer_request(env, tp, request, requester),
        };
        let peers = &mut self.coordinators.peers;
        peers.last_number += 1;
        let (number, until_us) = (peers.last_number, env.now_us + ANSWERED_WITHIN_US);
        peers.asked.insert(number, Asked { tp, leader_epoch, requester, until_us });
        peers.outgoing.push((leader, PeerMessage::Ask { number, tp, leader_epoch, request }));
        Ok(())
    }

    fn answer_request(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        request: PeerRequest,
        requester: Requester,
    ) -> Result<(), Halt> {
        match request {
            PeerRequest::Include(call) => {
                self.call(env, tp, Call::Txn(call), requester, BatchInfo::default())
            }
            PeerRequest::End { marker, own_epoch } => {
                self.append_marker(env, tp, (marker, own_epoch), requester)
            }
        }
    }

    pub(super) fn answer_peer(&mut self, to: BrokerId, number: u64, response: Result<Answer, ResponseError>) {
        self.coordinators.peers.outgoing.push((to, PeerMessage::Answer { number, response }));
    }

    /// The messages that this broker sends to others.
    pub fn take_outgoing(&mut self) -> Vec<(BrokerId, PeerMessage)> {
        std::mem::take(&mut self.coordinators.peers.outgoing)
    }

    /// A message of another broker has arrived.
    pub fn peer_message(&mut self, env: &mut Env, from: BrokerId, message: PeerMessage) -> Result<(), Halt> {
        match message {
            PeerMessage::Ask { number, tp, leader_epoch, request } => {
                let requester = Requester::Broker { to: from, number };
                let is_late = self.led_epoch(tp) != Some(leader_epoch);
                if matches!(request, PeerRequest::End { .. }) && is_late {
                    return self.reject(env, requester, ResponseError::NotLeaderOrFollower);
                }
                self.answer_request(env, tp, request, requester)
            }
            PeerMessage::Answer { number, response } => {
                let Some(asked) = self.coordinators.peers.asked.remove(&number) else { return Ok(()) };
                match response {
                    Ok(answer) => self.send_answer(env, asked.requester, answer),
                    Err(error) => self.reject(env, asked.requester, error),
                }
            }
        }
    }

    /// Gives up requests to brokers that do not answer, or do not lead the partition any more.
    pub fn give_up_requests(&mut self, env: &mut Env) -> Result<(), Halt> {
        let Some(image) = self.replication.image.clone() else { return Ok(()) };
        let is_over = |asked: &Asked| {
            let led = partition_in(&image, asked.tp).map(|(_, led)| led.leader_epoch);
            match led == Some(asked.leader_epoch) {
                false => Some(ResponseError::NotCoordinator),
                true => (asked.until_us <= env.now_us).then_some(ResponseError::CoordinatorNotAvailable),
            }
        };
        let asked = &mut self.coordinators.peers.asked;
        let over: Vec<_> =
            asked.iter().filter_map(|(number, asked)| Some((*number, is_over(asked)?))).collect();
        for (number, error) in over {
            if let Some(asked) = self.coordinators.peers.asked.remove(&number) {
                self.reject(env, asked.requester, error)?;
            }
        }
        Ok(())
    }
}
