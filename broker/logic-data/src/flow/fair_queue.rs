//! The order in which batches are admitted while the disk is the limit: start-time fair queueing by topic.
//!
//! Each topic has a *virtual time*, which a batch advances by its bytes over the weight of its profile. The topic with the lowest
//! time is next, and its batches keep their order. So topics share the bytes by weight, however many connections each has.
//!
//! A connection has only one batch here, so a topic may be absent just when there is room. It keeps its time, and is then *behind*
//! the queue's time. Such a topic may exceed the limits by a margin until it has caught up. A topic that asks for less than its share is
//! always behind, and so does not wait. How far a topic can fall behind bounds what it can overtake.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};

use chronik_base_protocol::ids::{IdHasher, TopicId};

/// The virtual time of a byte with the weight 1.
const BYTE_TIME: u128 = 1 << 16;

/// A batch that waits.
pub trait Waiter {
    fn topic(&self) -> TopicId;
    /// The index of its profile.
    fn profile(&self) -> usize;
    fn weight(&self) -> u32;
    fn bytes(&self) -> u64;
    /// Whether its topic is [quiet](super::quiet).
    fn is_quiet(&self) -> bool;
}

/// How a topic compares with the time of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has had its share.
    Even,
    Behind,
    /// It is behind, and quiet.
    Quiet,
}

impl Standing {
    /// The bytes by which its batch may exceed a limit. Quiet topics still pass when a busy one has used up its margin.
    pub fn margin(self, margin_bytes: u64) -> u64 {
        match self {
            Standing::Even => 0,
            Standing::Behind => margin_bytes,
            Standing::Quiet => 4 * margin_bytes,
        }
    }
}

/// The place of a topic's first batch. The lowest is next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    is_busy: bool,
    start: u128,
    topic: TopicId,
    profile: usize,
}

struct Topic<W> {
    time: u128,
    waiting: VecDeque<W>,
}

pub struct FairQueue<W> {
    /// The latest time at which a batch has started.
    now: u128,
    /// No topic is further behind than this.
    earliest: u128,
    /// By profile and topic.
    topics: HashMap<(usize, TopicId), Topic<W>, IdHasher>,
    /// By profile, so that one whose own queue is full holds up no other.
    places: Vec<BTreeSet<Place>>,
}

impl<W> Default for FairQueue<W> {
    fn default() -> FairQueue<W> {
        FairQueue { now: 0, earliest: 0, topics: HashMap::default(), places: Vec::new() }
    }
}

impl<W: Waiter> FairQueue<W> {
    pub fn is_empty(&self) -> bool {
        self.places.iter().all(BTreeSet::is_empty)
    }

    /// Adds a batch. Returns whether it is the first of its topic.
    pub fn push(&mut self, waiter: W) -> bool {
        if self.topics.len() == self.topics.capacity() {
            self.topics.retain(|_, topic| topic.time > self.earliest || !topic.waiting.is_empty());
        }
        if self.places.len() <= waiter.profile() {
            self.places.resize_with(waiter.profile() + 1, BTreeSet::new);
        }

        let key = (waiter.profile(), waiter.topic());
        let topic = self.topics.entry(key).or_insert_with(|| Topic { time: 0, waiting: VecDeque::new() });
        topic.waiting.push_back(waiter);
        let is_first = topic.waiting.len() == 1;
        if is_first {
            self.place_first(key);
        }
        is_first
    }

    fn place_first(&mut self, key @ (profile, topic): (usize, TopicId)) {
        if let Some(Topic { time, waiting }) = self.topics.get(&key)
            && let Some(first) = waiting.front()
        {
            let start = self.earliest.max(*time);
            let is_busy = !(first.is_quiet() && start < self.now);
            self.places[profile].insert(Place { is_busy, start, topic, profile });
        }
    }

    /// Offers the next batch of each profile to `admit`, in their order, and removes the first one that it accepts.
    /// `margin_bytes` is at least what one release of room lets in.
    pub fn pop(&mut self, margin_bytes: u64, mut admit: impl FnMut(&W, Standing) -> bool) -> Option<W> {
        let mut refused = None;
        loop {
            let firsts = self.places.iter().filter_map(|places| places.first().copied());
            let place = firsts.filter(|place| Some(*place) > refused).min()?;
            let standing = match place {
                Place { is_busy: false, .. } => Standing::Quiet,
                Place { start, .. } if start < self.now => Standing::Behind,
                _ => Standing::Even,
            };
            if admit(self.topics.get(&(place.profile, place.topic))?.waiting.front()?, standing) {
                return self.remove(place, margin_bytes);
            }
            refused = Some(place);
        }
    }

    fn remove(&mut self, place: Place, margin_bytes: u64) -> Option<W> {
        let key = (place.profile, place.topic);
        self.places[place.profile].remove(&place);
        let topic = self.topics.get_mut(&key)?;
        let waiter = topic.waiting.pop_front()?;

        let time_of = |bytes: u64| u128::from(bytes) * BYTE_TIME / u128::from(waiter.weight().max(1));
        topic.time = place.start + time_of(waiter.bytes());
        if place.start > self.now {
            self.now = place.start;
            // Absent topics keep their claim to all that one release lets in.
            self.earliest =
                self.earliest.max(self.now.saturating_sub(time_of(margin_bytes + waiter.bytes())));
        }

        self.place_first(key);
        Some(waiter)
    }
}
