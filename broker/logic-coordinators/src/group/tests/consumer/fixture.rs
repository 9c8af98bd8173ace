//! Helpers for topics, and for members of groups of the consumer protocol.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId};
use chronik_logic_data::metadata::MetadataRecord;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;

pub use super::super::super::*;
pub use super::super::fixture::*;

/// A topic id derived from the topic's name.
pub fn topic_id(name: &str) -> TopicId {
    let mut bytes = [0; 16];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    TopicId(Uuid::from_bytes(bytes))
}

fn topic_of(id: Uuid) -> String {
    let name = id.into_bytes().into_iter().take_while(|byte| *byte != 0).collect();
    String::from_utf8(name).unwrap()
}

/// Topic and partition.
pub type Owned = BTreeSet<(String, i32)>;

pub fn owned(partitions: &[(&str, i32)]) -> Owned {
    partitions.iter().map(|(topic, partition)| (topic.to_string(), *partition)).collect()
}

impl Fixture {
    /// With these topics, given by name and number of partitions.
    pub fn with_topics(topics: &[(&str, i32)]) -> Fixture {
        let mut fixture = Fixture::new();
        fixture.set_topics(topics);
        fixture
    }

    /// With a minimum interval of zero between two target assignments.
    pub fn without_assignment_interval(topics: &[(&str, i32)]) -> Fixture {
        let config = GroupConfig { consumer_assignment_interval_ms: 0, ..GroupConfig::default() };
        let mut fixture = Fixture::with(config);
        fixture.set_topics(topics);
        fixture
    }

    /// Gives a topic another id, without telling the shard.
    pub fn recreate(&mut self, topic: &str) {
        let (old, new) = (topic_id(topic), topic_id(&format!("{topic} again")));
        let mut records = self.image.to_records();
        for record in &mut records {
            if let MetadataRecord::Topic { topic_id, .. } | MetadataRecord::Partition { topic_id, .. } =
                record
                && *topic_id == old
            {
                *topic_id = new;
            }
        }
        let offset = self.image.offset() + 1;
        self.image = Arc::new(MetadataImage::from_records(Arc::default(), offset, &records).unwrap());
    }

    /// Replaces all topics.
    pub fn set_topics(&mut self, topics: &[(&str, i32)]) {
        let mut records = Vec::new();
        for (name, partitions) in topics {
            let topic_id = topic_id(name);
            records.push(MetadataRecord::Topic { name: name.to_string(), topic_id });
            records.extend((0..*partitions).map(|partition| MetadataRecord::Partition {
                topic_id,
                partition,
                replicas: vec![BrokerId(1)],
                reassignment: None,
                isr: vec![BrokerId(1)],
                elr: Vec::new(),
                early_acks: Default::default(),
                crashes: Default::default(),
                leader: BrokerId(1),
                leader_epoch: LeaderEpoch(0),
                partition_epoch: PartitionEpoch(0),
            }));
        }
        let offset = self.image.offset() + 1;
        self.image = Arc::new(MetadataImage::from_records(Arc::default(), offset, &records).unwrap());
        let step = self.shard.metadata(self.now_ms, self.image.clone());
        self.take(step);
    }

    pub fn beat(&mut self, beat: Beat) -> ConsumerGroupHeartbeatResponse {
        let caller =
            Caller { client_id: "client".to_string(), client_host: "/127.0.0.1".to_string(), subject: None };
        let ticket = self.call(Call::ConsumerGroupHeartbeat(beat.request, beat.version, caller));
        match self.answer(ticket) {
            Answer::ConsumerGroupHeartbeat(response) => response,
            other => panic!("{other:?}"),
        }
    }

    pub fn describe_consumers(&mut self) -> DescribedConsumerGroup {
        let ticket = self.call(Call::ConsumerGroupDescribe(group_id(GROUP), 1));
        match self.answer(ticket) {
            Answer::ConsumerGroupDescribe(group) => group,
            other => panic!("{other:?}"),
        }
    }

    /// State, group epoch, assignment epoch.
    pub fn epochs(&mut self) -> (String, i32, i32) {
        let group = self.describe_consumers();
        (group.group_state.to_string(), group.group_epoch, group.assignment_epoch)
    }

    /// All clients send heartbeats until nothing changes any more.
    pub fn settle_consumers(&mut self, clients: &mut [Client]) {
        for _ in 0..20 {
            for client in clients.iter_mut() {
                client.act(self);
            }
            self.advance(1_000);
        }
        assert_eq!(&*self.describe_consumers().group_state, "Stable");
    }
}

/// A ConsumerGroupHeartbeat request, version 1 by default.
#[derive(Clone)]
pub struct Beat {
    pub request: ConsumerGroupHeartbeatRequest,
    pub version: i16,
}

impl Beat {
    /// A heartbeat without any optional fields.
    pub fn of(member: &str, epoch: i32) -> Beat {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(GROUP))
            .with_member_id(text(member))
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(-1)
            .with_topic_partitions(None);
        Beat { request, version: 1 }
    }

    /// The first heartbeat of a member that is subscribed to the topic `t`.
    pub fn join(member: &str) -> Beat {
        Beat::of(member, 0)
            .with(|request| request.rebalance_timeout_ms = 60_000)
            .topics(&["t"])
            .owns(&owned(&[]))
    }

    pub fn version(self, version: i16) -> Beat {
        Beat { version, ..self }
    }

    pub fn topics(self, topics: &[&str]) -> Beat {
        let topics = topics.iter().map(|topic| topic_name(topic)).collect();
        self.with(|request| request.subscribed_topic_names = Some(topics))
    }

    pub fn regex(self, regex: &str) -> Beat {
        self.with(|request| request.subscribed_topic_regex = Some(text(regex)))
    }

    pub fn instance(self, id: &str) -> Beat {
        self.with(|request| request.instance_id = Some(text(id)))
    }

    pub fn owns(self, owned: &Owned) -> Beat {
        let mut topics: Vec<TopicPartitions> = Vec::new();
        for (topic, partition) in owned {
            let id = topic_id(topic).0;
            match topics.last_mut() {
                Some(last) if last.topic_id == id => last.partitions.push(*partition),
                _ => topics
                    .push(TopicPartitions::default().with_topic_id(id).with_partitions(vec![*partition])),
            }
        }
        self.with(|request| request.topic_partitions = Some(topics))
    }

    pub fn with(mut self, change: impl FnOnce(&mut ConsumerGroupHeartbeatRequest)) -> Beat {
        change(&mut self.request);
        self
    }
}

/// The assignment in a response; `None` if it has none.
pub fn assigned(response: &ConsumerGroupHeartbeatResponse) -> Option<Owned> {
    let topics = response.assignment.as_ref()?.topic_partitions.iter();
    let partitions = topics.flat_map(|topic| {
        let name = topic_of(topic.topic_id);
        topic.partitions.iter().map(move |partition| (name.clone(), *partition))
    });
    Some(partitions.collect())
}

/// A simulated consumer that immediately follows its assignments.
#[derive(Clone, Debug)]
pub struct Client {
    pub id: String,
    pub instance: Option<&'static str>,
    pub epoch: i32,
    pub topics: Vec<&'static str>,
    pub regex: Option<&'static str>,
    pub assignor: Option<&'static str>,
    /// The partitions that it owns.
    pub has: Owned,
    /// Its subscription has changed since its last heartbeat.
    changed: bool,
    /// The response to its last heartbeat was lost. Like the Java client, it then sends a full request.
    pub lost: bool,
}

impl Client {
    pub fn new(id: &str) -> Client {
        Client {
            id: id.to_string(),
            instance: None,
            epoch: 0,
            topics: vec!["t"],
            regex: None,
            assignor: None,
            has: Owned::new(),
            changed: false,
            lost: false,
        }
    }

    pub fn instance(self, instance: &'static str) -> Client {
        Client { instance: Some(instance), ..self }
    }

    pub fn topics(self, topics: &[&'static str]) -> Client {
        Client { topics: topics.to_vec(), ..self }
    }

    pub fn regex(self, regex: &'static str) -> Client {
        Client { topics: Vec::new(), regex: Some(regex), ..self }
    }

    pub fn assignor(self, assignor: &'static str) -> Client {
        Client { assignor: Some(assignor), ..self }
    }

    pub fn subscribe(&mut self, topics: &[&'static str]) {
        self.topics = topics.to_vec();
        self.changed = true;
    }

    pub fn heartbeat(&self) -> Beat {
        let mut beat = if self.epoch == 0 { Beat::join(&self.id) } else { Beat::of(&self.id, self.epoch) };
        if self.lost {
            beat.request.rebalance_timeout_ms = 60_000;
        }
        if self.epoch == 0 || self.changed || self.lost {
            // Without an expression it sends an empty one. Otherwise a static member would keep that of its
            // predecessor.
            beat = beat.topics(&self.topics).regex(self.regex.unwrap_or_default());
        }
        beat.request.instance_id = self.instance.map(text);
        beat.request.server_assignor = self.assignor.map(text);
        beat.owns(&self.has)
    }

    /// Sends a heartbeat and follows the response. A fenced member drops its partitions and rejoins.
    pub fn act(&mut self, fixture: &mut Fixture) -> ConsumerGroupHeartbeatResponse {
        let response = fixture.beat(self.heartbeat());
        self.on_response(&response);
        response
    }

    pub fn on_response(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        if response.error_code != 0 {
            self.epoch = 0;
            self.has.clear();
            return;
        }
        self.changed = false;
        self.lost = false;
        self.epoch = response.member_epoch;
        if let Some(assigned) = assigned(response) {
            self.has = assigned;
        }
    }

    pub fn leave(&mut self, fixture: &mut Fixture) {
        let mut beat = Beat::of(&self.id, -1);
        beat.request.instance_id = self.instance.map(text);
        assert_eq!(fixture.beat(beat).error_code, 0);
        self.epoch = 0;
        self.has.clear();
    }
}
