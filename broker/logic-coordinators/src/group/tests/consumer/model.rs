//! Members of both protocols randomly join, work, stall, crash, return and leave, while responses get lost, topics
//! change, and the broker restarts. The model checks what must hold in every case.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicIdPartition;
use proptest::prelude::*;

use super::super::super::epochs::Roster;
use super::classic_client::ClassicClient;
use super::fixture::*;

const TOPICS: [&str; 3] = ["t", "u", "tu"];
const CLIENTS: usize = 6;
/// The highest partition count of a topic.
const PARTITIONS_MAX: i32 = 5;

#[derive(Clone, Debug)]
enum Op {
    /// A client takes its next step.
    Act(usize),
    /// A client sends a heartbeat, and the response is lost.
    Lose(usize),
    /// A client starts to use its new assignment, and drops its other partitions.
    Apply(usize),
    /// A client process is replaced by a new one.
    Crash(usize),
    Leave(usize),
    /// A client process is replaced by one with the other protocol, after leaving or without.
    Switch(usize, bool),
    /// A client changes its subscription.
    Subscribe(usize, Subscription),
    /// A topic gets an additional partition, or is created.
    Grow(usize),
    DeleteTopic(usize),
    Pass(i64),
    Restart,
}

#[derive(Clone, Copy, Debug)]
enum Subscription {
    Topics(u8),
    Regex(&'static str),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let client = || 0..CLIENTS;
    let subscription = prop_oneof![
        (0u8..8).prop_map(Subscription::Topics),
        prop_oneof![Just("t.*"), Just("u|tu"), Just("x")].prop_map(Subscription::Regex),
    ];
    let op = prop_oneof![
        24 => client().prop_map(Op::Act),
        3 => client().prop_map(Op::Lose),
        12 => client().prop_map(Op::Apply),
        1 => client().prop_map(Op::Crash),
        2 => client().prop_map(Op::Leave),
        1 => (client(), any::<bool>()).prop_map(|(client, leaves)| Op::Switch(client, leaves)),
        2 => (client(), subscription).prop_map(|(client, subscription)| Op::Subscribe(client, subscription)),
        1 => (0..TOPICS.len()).prop_map(Op::Grow),
        // The classic protocol is excluded, since its assignments identify topics by name.
        1 => (1..TOPICS.len()).prop_map(Op::DeleteTopic),
        8 => (1i64..8_000).prop_map(Op::Pass),
        1 => Just(Op::Restart),
    ];
    proptest::collection::vec(op, 1..200)
}

/// A client that does not follow its assignments at once.
struct Slow {
    client: Client,
    /// The new assignment, until it is applied.
    assigned: Option<Owned>,
}

enum Process {
    Consumer(Slow),
    Classic(ClassicClient),
}

struct Model {
    fixture: Fixture,
    processes: Vec<Process>,
    topics: BTreeMap<&'static str, i32>,
    started: usize,
}

impl Model {
    fn new() -> Model {
        let config = GroupConfig {
            consumer_assignment_interval_ms: 500,
            // No offset or group expires in this test.
            offsets_retention_check_interval_ms: 1_000_000_000_000,
            ..GroupConfig::default()
        };
        let mut model = Model {
            fixture: Fixture::with(config),
            processes: Vec::new(),
            topics: BTreeMap::from([("t", 3), ("u", 2)]),
            started: 0,
        };
        model.topics_changed();
        for index in 0..CLIENTS {
            let process = model.start(index, index % 3 == 2);
            model.processes.push(process);
        }
        model
    }

    fn topics_changed(&mut self) {
        let topics: Vec<_> = self.topics.iter().map(|(name, count)| (*name, *count)).collect();
        self.fixture.set_topics(&topics);
    }

    /// Starts a client; every second one is static. All members of the classic protocol have the same subscription,
    /// which simplifies the leader's assignment.
    fn start(&mut self, index: usize, classic: bool) -> Process {
        self.started += 1;
        let instance = ["i0", "", "i2", "", "i4", ""][index];
        if classic {
            let client = ClassicClient::new("t", PARTITIONS_MAX);
            return Process::Classic(if instance.is_empty() { client } else { client.instance(instance) });
        }
        let client = Client::new(&format!("m{}", self.started));
        let client = if instance.is_empty() { client } else { client.instance(instance) };
        Process::Consumer(Slow { client, assigned: None })
    }

    fn run(&mut self, op: &Op) {
        match *op {
            Op::Act(index) => self.act(index),
            Op::Lose(index) => {
                if let Process::Consumer(slow) = &mut self.processes[index] {
                    self.fixture.beat(slow.heartbeat());
                    slow.client.lost = true;
                }
            }
            Op::Apply(index) => self.processes[index].apply(),
            Op::Crash(index) => self.restart_process(index, false, false),
            Op::Leave(index) => self.restart_process(index, true, false),
            Op::Switch(index, leaves) => self.restart_process(index, leaves, true),
            Op::Subscribe(index, subscription) => {
                if let Process::Consumer(slow) = &mut self.processes[index] {
                    slow.client.subscription(subscription);
                }
            }
            Op::Grow(topic) => {
                let count = self.topics.entry(TOPICS[topic]).or_default();
                *count = (*count + 1).min(PARTITIONS_MAX);
                self.topics_changed();
            }
            Op::DeleteTopic(topic) => {
                self.topics.remove(TOPICS[topic]);
                self.topics_changed();
            }
            Op::Pass(ms) => self.fixture.advance(ms),
            Op::Restart => {
                self.fixture.restart();
                // The responses to pending requests are lost.
                self.fixture.answers();
                for process in &mut self.processes {
                    if let Process::Classic(client) = process {
                        client.restart();
                    }
                }
            }
        }
    }

    fn act(&mut self, index: usize) {
        match &mut self.processes[index] {
            Process::Classic(client) => client.act(&mut self.fixture),
            Process::Consumer(slow) => {
                let response = self.fixture.beat(slow.heartbeat());
                slow.on_response(&response);
            }
        }
    }

    fn restart_process(&mut self, index: usize, leaves: bool, switches: bool) {
        let classic = matches!(self.processes[index], Process::Classic(_));
        if leaves {
            match &mut self.processes[index] {
                Process::Classic(client) => client.leave(&mut self.fixture),
                Process::Consumer(slow) => {
                    // A static member leaves temporarily.
                    let epoch = if slow.client.instance.is_some() { -2 } else { -1 };
                    let mut beat = Beat::of(&slow.client.id, epoch);
                    beat.request.instance_id = slow.client.instance.map(text);
                    self.fixture.beat(beat);
                }
            }
        }
        self.processes[index] = self.start(index, classic != switches);
    }

    fn group(&self) -> Option<&ConsumerGroup> {
        match self.fixture.shard.groups.get(&text(GROUP)) {
            Some(Group::Consumer(group)) => Some(group),
            _ => None,
        }
    }

    /// No partition has two owners, and no member uses partitions that it does not own.
    fn check(&self) {
        let Some(group) = self.group() else { return };
        let mut owners: BTreeMap<TopicIdPartition, &StrBytes> = BTreeMap::new();
        for (id, member) in group.members() {
            for partition in member.partitions() {
                let other = owners.insert(partition, id);
                assert_eq!(other, None, "{partition} is owned by {id} and another member");
            }
        }
        let known = group.owners().iter().map(|(partition, id)| (*partition, id));
        assert_eq!(known.collect::<BTreeMap<_, _>>(), owners);
        for process in &self.processes {
            let (id, has) = process.work();
            let Some(member) = group.members().get(&id) else { continue };
            let of_member: BTreeSet<_> = member.partitions().collect();
            for (topic, partition) in has {
                let partition = TopicIdPartition { topic_id: topic_id(topic), partition: *partition };
                assert!(of_member.contains(&partition), "{id} uses {partition}");
            }
        }
    }

    /// Loading the log, compacted or not, must restore the complete state.
    fn check_log(&self) {
        let live = &self.fixture.shard.groups;
        for loaded in [self.fixture.replayed(), self.compacted()] {
            for (id, group) in live.iter() {
                match (group, loaded.groups.get(id)) {
                    (Group::Consumer(group), Some(Group::Consumer(copy))) => {
                        assert_eq!(copy.as_loaded(), group.as_loaded());
                    }
                    (Group::Classic(_), Some(Group::Classic(_)) | None) => {}
                    (group, copy) => panic!("{group:?} is {copy:?}"),
                }
            }
            assert!(loaded.groups.keys().all(|id| live.contains_key(id)));
        }
    }

    /// The state loaded from a fully compacted log.
    fn compacted(&self) -> Shard {
        let records = &self.fixture.records;
        let last: BTreeMap<_, _> = records.iter().enumerate().map(|(at, record)| (&record.key, at)).collect();
        self.fixture
            .replayed_without(|at| last.get(&records[at].key) != Some(&at) || records[at].value.is_none())
    }

    /// Without further failures, all members reach their target assignments, and every subscribed partition has an
    /// owner.
    fn settle(&mut self) {
        for _ in 0..200 {
            for index in 0..CLIENTS {
                self.run(&Op::Act(index));
                self.run(&Op::Apply(index));
                self.check();
            }
            self.run(&Op::Pass(500));
        }
        self.check_log();
        let mut given: BTreeMap<(String, i32), usize> = BTreeMap::new();
        let mut subscribed = BTreeSet::new();
        for (index, process) in self.processes.iter().enumerate() {
            let topics = process.subscriptions();
            for (topic, partition) in process.work().1 {
                let other = given.insert((topic.clone(), *partition), index);
                assert_eq!(other, None, "{topic}-{partition} is owned by {index} and another member");
                assert!(topics.contains(&topic.as_str()), "{index} is not subscribed to {topic}");
            }
            subscribed.extend(topics);
        }
        let Some(group) = self.group() else { return };
        assert_eq!(group.state().name(), "Stable");
        assert_eq!(group.members().len(), CLIENTS);
        for (topic, count) in self.topics.iter().filter(|(topic, _)| subscribed.contains(*topic)) {
            for partition in 0..*count {
                assert!(
                    given.contains_key(&(topic.to_string(), partition)),
                    "{topic}-{partition} has no owner"
                );
            }
        }
    }
}

impl Slow {
    /// Partitions are only reported if the assignment has been applied. Otherwise partitions that the member is about
    /// to use would seem free.
    fn heartbeat(&self) -> Beat {
        let beat = self.client.heartbeat();
        if self.assigned.is_none() { beat } else { beat.with(|request| request.topic_partitions = None) }
    }

    fn on_response(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        let has = self.client.has.clone();
        let still_lost = self.client.lost && self.assigned.is_some();
        self.client.on_response(response);
        self.client.lost = still_lost;
        if response.error_code != 0 {
            self.assigned = None;
        } else if let Some(assigned) = super::fixture::assigned(response) {
            self.assigned = Some(assigned);
            self.client.has = has;
        }
    }
}

impl Process {
    /// The member id, and the partitions that it uses.
    fn work(&self) -> (StrBytes, &Owned) {
        match self {
            Process::Consumer(slow) => (text(&slow.client.id), &slow.client.has),
            Process::Classic(client) => (client.id.clone(), &client.has),
        }
    }

    fn apply(&mut self) {
        if let Process::Consumer(slow) = self
            && let Some(assigned) = slow.assigned.take()
        {
            slow.client.has = assigned;
        }
    }

    fn subscriptions(&self) -> Vec<&'static str> {
        match self {
            Process::Classic(client) => vec![client.topic],
            Process::Consumer(slow) => {
                let regex = match slow.client.regex {
                    Some("t.*") => &["t", "tu"][..],
                    Some("u|tu") => &["u", "tu"],
                    _ => &[],
                };
                slow.client.topics.iter().chain(regex).copied().collect()
            }
        }
    }
}

impl Client {
    fn subscription(&mut self, subscription: Subscription) {
        match subscription {
            Subscription::Topics(bits) => {
                let topics: Vec<_> = TOPICS
                    .into_iter()
                    .enumerate()
                    .filter(|(at, _)| (bits >> at) & 1 == 1)
                    .map(|(_, t)| t)
                    .collect();
                self.subscribe(&topics);
                self.regex = self.regex.map(|_| "");
            }
            Subscription::Regex(regex) => {
                self.subscribe(&[]);
                self.regex = Some(regex);
            }
        }
    }
}

#[test]
fn a_group_that_is_upgraded_during_a_rebalance_gets_a_new_assignment() {
    let mut model = Model::new();
    // The lost member expires, the group becomes a classic one, and the member comes back without topics.
    let classic = [1, 3, 4].map(|index| Op::Switch(index, false));
    for op in classic.iter().chain(&[Op::Lose(0), Op::Subscribe(0, Subscription::Topics(0))]) {
        model.run(op);
    }
    model.settle();
}

#[test]
fn a_static_member_that_upgrades_its_group_leaves_no_partition_without_an_owner() {
    let mut fixture = Fixture::with(GroupConfig::default());
    fixture.set_topics(&[("t", 3)]);
    // As the leader, it has not heard of the third partition.
    let mut old = ClassicClient::new("t", 2).instance("i");
    while !old.is_working() {
        old.act(&mut fixture);
        fixture.advance(500);
    }
    let mut new = Client::new("m").instance("i");
    new.act(&mut fixture);
    assert_eq!((old.has.len(), new.has.len()), (2, 3));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(chronik_rig::level::cases(256)))]

    #[test]
    fn partitions_have_one_owner_and_all_members_reach_their_target(ops in ops()) {
        let mut model = Model::new();
        for (number, op) in ops.iter().enumerate() {
            model.run(op);
            model.check();
            if number % 8 == 0 {
                model.check_log();
            }
        }
        model.settle();
    }
}
