//! The fair queue between models of connections, which each have one batch in it, and a queue that is released in whole groups.

use chronik_base_protocol::ids::Uuid;
use proptest::prelude::*;

use super::*;

const GROUP_BYTES: u64 = 1 << 20;
const QUEUE_BYTES: u64 = 4 * GROUP_BYTES;
const MARGIN_BYTES: u64 = 2 * GROUP_BYTES;

#[derive(Clone, Copy, Debug)]
struct Load {
    profile: usize,
    weight: u32,
    connections: usize,
    batch_bytes: u64,
}

#[derive(Clone, Copy)]
struct Batch {
    topic: usize,
    load: Load,
    is_quiet: bool,
    number: u64,
}

impl Waiter for Batch {
    fn topic(&self) -> TopicId {
        TopicId(Uuid::from_u128(self.topic as u128))
    }
    fn profile(&self) -> usize {
        self.load.profile
    }
    fn weight(&self) -> u32 {
        self.load.weight
    }
    fn bytes(&self) -> u64 {
        self.load.batch_bytes
    }
    fn is_quiet(&self) -> bool {
        self.is_quiet
    }
}

#[derive(Default)]
struct Model {
    fair_queue: FairQueue<Batch>,
    queued_bytes: u64,
    sent: u64,
    /// The next batches of the connections that were just admitted.
    arriving: VecDeque<Batch>,
    /// The admitted bytes of each topic, and the number of its last batch.
    admitted: HashMap<usize, (u64, u64)>,
}

impl Model {
    fn saturate(&mut self, topic: usize, load: Load, is_quiet: bool) {
        self.arriving.extend((0..load.connections).map(|_| Batch { topic, load, is_quiet, number: 0 }));
    }

    fn push(&mut self, batch: Batch) {
        self.sent += 1;
        self.fair_queue.push(Batch { number: self.sent, ..batch });
        self.admit();
    }

    fn admit(&mut self) {
        while let Some(batch) = self
            .fair_queue
            .pop(MARGIN_BYTES, |_, standing| self.queued_bytes < QUEUE_BYTES + standing.margin(MARGIN_BYTES))
        {
            self.queued_bytes += batch.load.batch_bytes;
            let (bytes, last) = self.admitted.entry(batch.topic).or_default();
            assert!(batch.number > *last, "a topic's batches keep their order");
            (*bytes, *last) = (*bytes + batch.load.batch_bytes, batch.number);
            self.arriving.extend((batch.load.connections > 0).then_some(batch));
        }
    }

    fn write_groups(&mut self, groups: usize) {
        for _ in 0..groups {
            self.queued_bytes = self.queued_bytes.saturating_sub(GROUP_BYTES);
            self.admit();
            while let Some(batch) = self.arriving.pop_front() {
                self.push(batch);
            }
        }
    }

    fn bytes_of(&self, topic: usize) -> u64 {
        self.admitted.get(&topic).map_or(0, |(bytes, _)| *bytes)
    }
}

fn loads() -> impl Strategy<Value = Vec<Load>> {
    let load = (
        prop::sample::select(&[(0, 5), (1, 10), (2, 20), (3, 40)][..]),
        prop::sample::select(&[1, 2, 30, 1_000][..]),
        prop::sample::select(&[16 << 10, 100_000, 1 << 20][..]),
    );
    let load = load.prop_map(|((profile, weight), connections, batch_bytes)| Load {
        profile,
        weight,
        connections,
        batch_bytes,
    });
    prop::collection::vec(load, 2..5)
}

fn saturated(loads: &[Load]) -> Model {
    let mut model = Model::default();
    loads.iter().enumerate().for_each(|(topic, load)| model.saturate(topic, *load, false));
    model.write_groups(50);
    model
}

/// A single small batch.
fn single(topic: usize, profile: usize, is_quiet: bool) -> Batch {
    Batch { topic, load: Load { profile, weight: 5, connections: 0, batch_bytes: 300 }, is_quiet, number: 0 }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn saturating_topics_share_by_weight_however_many_connections_they_have(loads in loads()) {
        let mut model = saturated(&loads);
        model.admitted.clear();
        model.write_groups(600);

        let weights: u32 = loads.iter().map(|load| load.weight).sum();
        for (topic, load) in loads.iter().enumerate() {
            let fair = (600 * GROUP_BYTES) as f64 * f64::from(load.weight) / f64::from(weights);
            let ratio = model.bytes_of(topic) as f64 / fair;
            prop_assert!((0.9..1.1).contains(&ratio), "topic {topic} has {ratio} of its share");
        }
    }

    #[test]
    fn a_quiet_topic_does_not_wait(loads in loads(), profile in 0..4_usize) {
        let mut model = saturated(&loads);
        for batches in 1..=50 {
            model.push(single(9, profile, true));
            prop_assert_eq!(model.bytes_of(9), 300 * batches);
            model.write_groups(1);
        }
    }
}

#[test]
fn topics_that_pass_for_quiet_overtake_only_by_their_claim() {
    let load = Load { profile: 0, weight: 10, connections: 1, batch_bytes: 16 << 10 };
    let mut model = saturated(&[load]);
    (1..=20).for_each(|topic| model.saturate(topic, load, true));
    let before = model.bytes_of(0);
    model.write_groups(20 * 3);
    assert!(model.bytes_of(0) > before);

    model.admitted.clear();
    model.write_groups(21 * 5);
    assert_eq!((model.bytes_of(0) + GROUP_BYTES / 2) / GROUP_BYTES, 5);
    assert!(model.queued_bytes < QUEUE_BYTES + GROUP_BYTES, "and the queue is short again");
}

#[test]
fn a_profile_whose_queue_is_full_holds_up_its_own_batches_and_no_others() {
    let mut fair_queue = FairQueue::default();
    for (topic, profile) in [(0, 0), (1, 0), (2, 1)] {
        fair_queue.push(single(topic, profile, false));
    }
    let mut pop = || fair_queue.pop(MARGIN_BYTES, |batch, _| batch.topic != 0).map(|batch| batch.topic);
    assert_eq!([pop(), pop()], [Some(2), None]);
}

#[test]
fn topics_that_are_far_behind_are_forgotten() {
    let mut model = saturated(&[Load { profile: 0, weight: 10, connections: 1, batch_bytes: 1 << 20 }]);
    for topic in 1..2_000 {
        model.push(single(topic, 0, true));
        model.write_groups(1);
    }
    assert!(model.fair_queue.topics.len() < 20, "{}", model.fair_queue.topics.len());
}
