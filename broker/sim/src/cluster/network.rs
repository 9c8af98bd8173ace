//! Messages between brokers and clients. They are lost, delayed and overtaken, and links are cut in one direction or both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core::controller::{BrokerAnswer, BrokerRequest, ControllerError, Heartbeat, HeartbeatAnswer};
use chronik_core::ids::{BrokerEpoch, TopicIdPartition};
use chronik_core::log::Until;
use chronik_core::replication::{Answer, Fetch};

use super::{Cluster, Event};
use crate::env::Request;
use crate::rng::Rng;
use crate::shell::PeerMessage;
use crate::stats::{Fault, Stats};

/// In the place of a broker's number, for links. These are never cut.
pub const PRODUCERS: usize = usize::MAX;

#[derive(Clone, Debug)]
pub enum Message {
    /// The leader of the quorum is alive, and everything up to this offset is committed.
    Committed {
        term: u64,
        /// It has only a snapshot of the entries up to here.
        purged: u64,
        offset: u64,
    },
    /// A broker asks the active controller.
    Ask {
        attempt: u64,
        request: BrokerRequest,
    },
    /// The answer, and the offset from which it is true.
    Decided {
        attempt: u64,
        answer: Result<BrokerAnswer, ControllerError>,
        offset: u64,
    },
    Heartbeat(Heartbeat),
    HeartbeatAnswer(HeartbeatAnswer),
    /// From a follower with this epoch.
    Fetch(TopicIdPartition, BrokerEpoch, Fetch),
    FetchAnswer(TopicIdPartition, Answer),
    /// On a connection, so in order, or not at all.
    Transaction(PeerMessage),
    Produce {
        bytes: Bytes,
        request: Request,
        until: Until,
    },
}

/// A message on its way.
pub struct Letter {
    pub from: usize,
    pub to: usize,
    pub message: Message,
    /// The processes that send and receive it.
    sender: u64,
    receiver: u64,
    number: u64,
    /// If the link is cut, the connection survives, and delivers this later.
    is_held_back: bool,
}

#[derive(Default)]
pub struct Links {
    /// No message gets from the first to the second.
    cut: BTreeSet<(usize, usize)>,
    sent: u64,
    /// By link, the number of the newest message that has arrived.
    arrived: BTreeMap<(usize, usize), u64>,
    /// By link, when the last message about transactions arrives.
    in_order_us: BTreeMap<(usize, usize), u64>,
}

impl Links {
    /// Whether two brokers reach each other.
    pub fn connect(&self, one: usize, other: usize) -> bool {
        one == other || !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }

    pub fn repair(&mut self) {
        self.cut.clear();
    }

    pub fn cut(&mut self, brokers: usize, rng: &mut Rng, stats: &mut Stats) {
        let from = rng.index(brokers);
        let to = (from + 1 + rng.index(brokers - 1)) % brokers;
        match rng.below(3) {
            0 => {
                self.cut.insert((from, to));
                stats.fault(Fault::LinkCut);
            }
            1 => {
                self.cut.extend([(from, to), (to, from)]);
                stats.fault(Fault::LinkCutBothWays);
            }
            _ => {
                let others = (0..brokers).filter(|other| *other != from);
                self.cut.extend(others.flat_map(|other| [(from, other), (other, from)]));
                stats.fault(Fault::BrokerCutOff);
            }
        }
    }
}

impl Cluster {
    pub fn is_lost(&mut self) -> bool {
        let is_lost = self.has_faults() && self.rng.percent(3);
        if is_lost {
            self.stats.fault(Fault::MessageLost);
        }
        is_lost
    }

    fn process(&self, node: usize) -> u64 {
        self.nodes.get(node).map_or(0, |node| node.incarnation)
    }

    pub fn send(&mut self, from: usize, to: usize, message: Message) {
        if !self.nodes[to].is_up || from != to && self.is_lost() {
            return;
        }
        let mut delay_us = if from == to { 10 } else { self.rng.between(20, 400) };
        if from != to && self.has_faults() && self.rng.percent(4) {
            self.stats.fault(Fault::MessageDelayed);
            delay_us *= 40;
        }
        self.links.sent += 1;
        let (sender, receiver) = (self.process(from), self.process(to));
        let (number, mut is_held_back) = (self.links.sent, self.rng.percent(25));
        if let Message::Transaction(_) = message {
            let last_us = self.links.in_order_us.entry((from, to)).or_default();
            *last_us = (self.now_us + delay_us).max(*last_us);
            (delay_us, is_held_back) = (*last_us - self.now_us, false);
        }
        let letter = Letter { from, to, message, sender, receiver, number, is_held_back };
        self.after(delay_us, Event::Arrive(letter));
    }

    /// Returns the message if it gets through.
    pub fn arrive(&mut self, letter: Letter) -> Option<Letter> {
        let link = (letter.from, letter.to);
        if !self.nodes[letter.to].is_up || letter.receiver != self.process(letter.to) {
            return None;
        }
        if self.links.cut.contains(&link) {
            if letter.is_held_back {
                self.stats.fault(Fault::MessageHeldBack);
                let delay_us = self.rng.between(500, 3000);
                self.after(delay_us, Event::Arrive(letter));
            }
            return None;
        }
        // A broker that connects again has given up its last connection.
        if matches!(letter.message, Message::Ask { .. }) && letter.sender != self.process(letter.from) {
            return None;
        }
        let newest = self.links.arrived.entry(link).or_default();
        if letter.number < *newest {
            self.stats.fault(Fault::MessageOvertaken);
        }
        *newest = letter.number.max(*newest);
        Some(letter)
    }
}
