//! Creates topics: by CreateTopics, and automatically for a Metadata request.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId, TopicIdPartition};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::link::status::State;
use chronik_logic_data::metadata::config::{ConfigEntry, describe_topic, leader_racks, settings};
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::capacity::Capacity;
use super::growth::wanted_at_creation;
use super::internal::{check_cleanup, internal_topic};
use super::names::check_new_name;
use super::{Admit, TopicResults, configs, duplicate, reject, repeated};
use crate::placement::{MAX_PARTITIONS_PER_REQUEST, check_assignment, place};
use crate::replicas::{ChosenBy, manual_assignment};
use crate::{ControllerError, Intent, after, is_active};

/// A topic to create (CreateTopics).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTopic {
    pub name: String,
    /// -1 for the broker's `num.partitions`, or if `assignments` are given.
    pub num_partitions: i32,
    /// -1 for the broker's `default.replication.factor`, or if `assignments` are given.
    pub replication_factor: i16,
    /// The replicas of each partition, the preferred leader first.
    pub assignments: Vec<(i32, Vec<BrokerId>)>,
    pub configs: Vec<(String, Option<String>)>,
}

/// The properties of a created topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    pub topic_id: TopicId,
    pub num_partitions: i32,
    pub replication_factor: i16,
    pub configs: Vec<ConfigEntry>,
}

/// Creates topics; each either completely or not at all. `fresh_id` returns random ids.
pub fn create_topics(
    image: &MetadataImage,
    topics: &[NewTopic],
    intent: Intent,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> (Vec<MetadataRecord>, TopicResults<CreatedTopic>) {
    create_topics_within(image, topics, intent, fresh_id, &|_| Ok(()))
}

/// Like [`create_topics`], within a quota.
pub fn create_topics_within(
    image: &MetadataImage,
    topics: &[NewTopic],
    intent: Intent,
    fresh_id: &mut dyn FnMut() -> TopicId,
    admit: Admit<'_>,
) -> (Vec<MetadataRecord>, TopicResults<CreatedTopic>) {
    let partitions_requested =
        |t: &NewTopic| usize::try_from(t.num_partitions).unwrap_or(0).max(t.assignments.len());
    let total = topics.iter().map(partitions_requested).fold(0usize, usize::saturating_add);
    let repeated = repeated(topics.iter().map(|t| t.name.as_str()));

    let mut creation =
        Creation { before: image, image: image.clone(), capacity: Capacity::of(image), records: Vec::new() };
    let mut answers = Vec::new();
    for topic in topics {
        let result = if repeated.contains(topic.name.as_str()) {
            duplicate()
        } else if total > MAX_PARTITIONS_PER_REQUEST {
            reject(ResponseError::PolicyViolation, "Excessively large number of partitions per request.")
        } else {
            creation.add(topic, fresh_id, admit)
        };
        answers.push((topic.name.clone(), result));
    }
    (if intent == Intent::ValidateOnly { Vec::new() } else { creation.records }, answers)
}

/// The topics of one request that were accepted so far.
struct Creation<'a> {
    before: &'a MetadataImage,
    /// The image with these topics.
    image: MetadataImage,
    capacity: Capacity,
    records: Vec<MetadataRecord>,
}

impl Creation<'_> {
    /// Adds a topic. If it is rejected, nothing changes.
    fn add(
        &mut self,
        topic: &NewTopic,
        fresh_id: &mut dyn FnMut() -> TopicId,
        admit: Admit<'_>,
    ) -> Result<CreatedTopic, ControllerError> {
        let (records, mut created) = create_topic(self.before, &self.image, topic, fresh_id)?;
        let capacity = match self.capacity.with(&records) {
            // Groups and transactions must work in a full cluster, too.
            Err(_) if INTERNAL_TOPICS.contains(&topic.name.as_str()) => self.capacity.clone(),
            result => result?,
        };
        let next = after(&self.image, &records)?;
        check_cleanup(&self.image, &next, &topic.name)?;
        // The quota comes last, so that only valid topics count against it.
        admit(created.num_partitions.unsigned_abs() as usize)?;

        created.configs = describe_topic(&next, &topic.name);
        self.image = next;
        self.capacity = capacity;
        self.records.extend(records);
        Ok(created)
    }
}

/// The records for one topic. `before` is the image before the request, and `image` has the request's earlier topics.
fn create_topic(
    before: &MetadataImage,
    image: &MetadataImage,
    topic: &NewTopic,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> Result<(Vec<MetadataRecord>, CreatedTopic), ControllerError> {
    check_new_name(before, image, &topic.name)?;
    let settings = configs::new_topic_settings(image, &topic.configs)?;

    let topic_id = fresh_id();
    let partitions = if topic.assignments.is_empty() {
        placed_partitions(image, topic, topic_id, &leader_racks(Some(&settings)))?
    } else {
        assigned_partitions(image, topic)?
    };
    let factor = partitions.first().map_or(0, |p| p.replicas.len());
    let num_partitions = i32::try_from(partitions.len()).unwrap_or(i32::MAX);

    let mut records = vec![MetadataRecord::Topic { name: topic.name.clone(), topic_id }];
    if INTERNAL_TOPICS.contains(&topic.name.as_str()) {
        records.push(MetadataRecord::KafkaPlacement { topic_id });
    }
    records.extend(wanted_at_creation(image, topic, topic_id, factor));
    records.extend((0..).zip(partitions).map(|(number, p)| p.record(topic_id, number)));
    if !topic.assignments.is_empty() {
        records.extend(assigned_by_hand(topic_id, 0..num_partitions));
    }
    records.extend(settings.into_iter().map(|(name, value)| MetadataRecord::Config {
        resource: ConfigResource::Topic(topic.name.clone()),
        name,
        value: Some(value),
    }));

    let replication_factor = i16::try_from(factor).unwrap_or(i16::MAX);
    Ok((records, CreatedTopic { topic_id, num_partitions, replication_factor, configs: Vec::new() }))
}

/// The records that keep balancing away from new partitions.
pub(super) fn assigned_by_hand(
    topic_id: TopicId,
    numbers: Range<i32>,
) -> impl Iterator<Item = MetadataRecord> {
    numbers
        .map(move |partition| manual_assignment(TopicIdPartition { topic_id, partition }, ChosenBy::Person))
}

/// The replicas of a new partition.
pub(crate) struct NewPartition {
    replicas: Vec<BrokerId>,
    isr: Vec<BrokerId>,
}

impl NewPartition {
    /// Fenced brokers are in no ISR (invariant 8). `None` when all replicas are fenced, so that there is no leader.
    pub fn new(image: &MetadataImage, replicas: Vec<BrokerId>) -> Option<NewPartition> {
        let usable = |id: &&BrokerId| is_active(image, **id);
        let isr: Vec<BrokerId> = replicas.iter().filter(usable).copied().collect();
        (!isr.is_empty()).then_some(NewPartition { replicas, isr })
    }

    pub(super) fn record(self, topic_id: TopicId, partition: i32) -> MetadataRecord {
        self.record_in(LeaderEpoch(0), topic_id, partition)
    }

    pub fn record_in(self, leader_epoch: LeaderEpoch, topic_id: TopicId, partition: i32) -> MetadataRecord {
        MetadataRecord::Partition {
            topic_id,
            partition,
            leader: self.isr.first().copied().unwrap_or(NO_LEADER),
            replicas: self.replicas,
            reassignment: None,
            isr: self.isr,
            elr: Vec::new(),
            early_acks: Default::default(),
            crashes: Default::default(),
            leader_epoch,
            partition_epoch: PartitionEpoch(0),
        }
    }
}

/// Lets the controller place the partitions.
fn placed_partitions(
    image: &MetadataImage,
    topic: &NewTopic,
    topic_id: TopicId,
    leader_racks: &[String],
) -> Result<Vec<NewPartition>, ControllerError> {
    let count = match topic.num_partitions {
        -1 => settings::NUM_PARTITIONS.get(image),
        count if count > 0 => count,
        _ => {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return reject(ResponseError::InvalidPartitions, message);
        }
    };
    let factor = match topic.replication_factor {
        -1 => settings::DEFAULT_REPLICATION_FACTOR.get(image),
        factor if factor > 0 => factor,
        _ => {
            let message = "Replication factor must be larger than 0, or -1 to use the default value.";
            return reject(ResponseError::InvalidReplicationFactor, message);
        }
    };

    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > MAX_PARTITIONS_PER_REQUEST {
        return reject(ResponseError::PolicyViolation, "Excessively large number of partitions per request.");
    }
    let placed = place(image, 0..count, factor, leader_racks, topic_id.0.as_u128())?;
    Ok(placed.into_iter().filter_map(|replicas| NewPartition::new(image, replicas)).collect())
}

/// Uses the placement in the request.
fn assigned_partitions(
    image: &MetadataImage,
    topic: &NewTopic,
) -> Result<Vec<NewPartition>, ControllerError> {
    for (given, what) in
        [(i32::from(topic.replication_factor), "replication factor"), (topic.num_partitions, "numPartitions")]
    {
        if given != -1 {
            let message =
                format!("A manual partition assignment was specified, but {what} was not set to -1.");
            return reject(ResponseError::InvalidRequest, message);
        }
    }

    let mut by_number = BTreeMap::new();
    for (number, replicas) in &topic.assignments {
        if by_number.insert(*number, replicas).is_some() {
            let message = format!("Found multiple manual partition assignments for partition {number}");
            return reject(ResponseError::InvalidReplicaAssignment, message);
        }
    }
    if by_number.keys().copied().ne(0..i32::try_from(by_number.len()).unwrap_or(i32::MAX)) {
        let message = "partitions should be a consecutive 0-based integer sequence";
        return reject(ResponseError::InvalidReplicaAssignment, message);
    }

    let mut factor = None;
    by_number
        .into_iter()
        .map(|(number, replicas)| assigned_partition(image, number, replicas, &mut factor))
        .collect()
}

/// Checks one manual assignment. The first one determines the replication `factor` of the others.
pub(super) fn assigned_partition(
    image: &MetadataImage,
    number: i32,
    replicas: &[BrokerId],
    factor: &mut Option<usize>,
) -> Result<NewPartition, ControllerError> {
    check_assignment(image, replicas, &[])?;
    let expected = *factor.get_or_insert(replicas.len());
    if expected != replicas.len() {
        return reject(
            ResponseError::InvalidReplicaAssignment,
            format!(
                "The manual partition assignment includes a partition with {} replica(s), but this is not \
                 consistent with previous partitions, which have {expected} replica(s).",
                replicas.len()
            ),
        );
    }
    NewPartition::new(image, replicas.to_vec()).ok_or_else(|| {
        ControllerError::new(
            ResponseError::InvalidReplicaAssignment,
            format!(
                "All brokers specified in the manual partition assignment for partition {number} are fenced \
                 or in controlled shutdown."
            ),
        )
    })
}

/// Creates topics that a Metadata request has named but that do not exist, with default settings, if
/// `auto.create.topics.enable` allows it.
pub fn auto_create_topics(
    image: &MetadataImage,
    names: &[String],
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> (Vec<MetadataRecord>, TopicResults<CreatedTopic>) {
    let is_enabled = settings::AUTO_CREATE_TOPICS_ENABLE.get(image);
    let is_linked = selected_by_links(image);
    let (names, refused): (Vec<&String>, Vec<&String>) =
        names.iter().partition(|name| is_enabled && !is_linked(name));

    let defaults = |name: &String| {
        internal_topic(image, name).unwrap_or_else(|| NewTopic {
            name: name.clone(),
            num_partitions: -1,
            replication_factor: -1,
            ..NewTopic::default()
        })
    };
    let topics: Vec<NewTopic> = names.into_iter().map(defaults).collect();
    let (records, mut results) = create_topics(image, &topics, Intent::Apply, fresh_id);

    for name in refused {
        let message = "This server does not host this topic-partition.";
        results.push((name.clone(), reject(ResponseError::UnknownTopicOrPartition, message)));
    }
    (records, results)
}

/// Creates the repartition topics and changelogs of a streams group.
pub fn create_streams_topics(
    image: &MetadataImage,
    topics: &[NewTopic],
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> (Vec<MetadataRecord>, TopicResults<CreatedTopic>) {
    let is_linked = selected_by_links(image);
    let (refused, topics): (Vec<NewTopic>, Vec<NewTopic>) =
        topics.iter().cloned().partition(|topic| is_linked(&topic.name));
    let (records, mut results) = create_topics(image, &topics, Intent::Apply, fresh_id);

    for topic in refused {
        let message = "A link selects this name, and may yet copy the topic. Promote the link first.";
        results.push((topic.name, reject(ResponseError::PolicyViolation, message)));
    }
    (records, results)
}

/// Tells for a name whether a link may be about to create the topic.
fn selected_by_links(image: &MetadataImage) -> impl Fn(&str) -> bool {
    let links = image.links().links.values().filter(|link| link.state != State::Promoted);
    let filters: Vec<_> = links.filter_map(|link| link.spec.check().ok()).collect();
    move |name| filters.iter().any(|filters| filters.has_topic(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, cluster, ids, topic, with_topics};

    fn refused(image: &MetadataImage, new: NewTopic) -> (ResponseError, String) {
        let (records, mut answers) = create_topics(image, &[new], Intent::Apply, &mut ids(1));
        assert!(records.is_empty());
        let e = answers.remove(0).1.unwrap_err();
        (e.code, e.message)
    }

    fn assigned(assignments: &[(i32, &[i32])]) -> NewTopic {
        let each =
            |(number, replicas): &(i32, &[i32])| (*number, replicas.iter().copied().map(BrokerId).collect());
        NewTopic { assignments: assignments.iter().map(each).collect(), ..topic("t", -1) }
    }

    #[test]
    fn errors_are_those_of_kafka() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("a.b", 1)]);
        let config = |name: &str, value: Option<&str>| NewTopic {
            configs: vec![(name.to_string(), value.map(str::to_string))],
            ..topic("t", 1)
        };
        let factor = |replication_factor| NewTopic { replication_factor, ..topic("t", 1) };
        use ResponseError::*;
        let cases = [
            (topic("", 1), InvalidTopicException, "the empty string is not allowed"),
            (topic("..", 1), InvalidTopicException, "'..' is not allowed"),
            (topic(&"x".repeat(250), 1), InvalidTopicException, "longer than the max allowed length 249"),
            (topic("a b", 1), InvalidTopicException, "other than ASCII alphanumerics"),
            (topic("a.b", 1), TopicAlreadyExists, "Topic 'a.b' already exists."),
            (topic("a_b", 1), InvalidTopicException, "Topic 'a_b' collides with existing topic: a.b"),
            (topic("t", 0), InvalidPartitions, "non-positive"),
            (topic("t", -2), InvalidPartitions, "non-positive"),
            (topic("t", 10_001), PolicyViolation, "Excessively large number of partitions per request."),
            (factor(0), InvalidReplicationFactor, "larger than 0, or -1"),
            (factor(3), InvalidReplicationFactor, "only 1 broker(s) are registered"),
            (assigned(&[(0, &[7])]), InvalidReplicaAssignment, "broker 7, but no such broker"),
            (assigned(&[(0, &[1, 1])]), InvalidReplicaAssignment, "the broker 1 more than once"),
            (assigned(&[(0, &[1]), (2, &[1])]), InvalidReplicaAssignment, "consecutive 0-based"),
            (assigned(&[(0, &[1]), (0, &[1])]), InvalidReplicaAssignment, "multiple manual partition"),
            (assigned(&[(0, &[])]), InvalidReplicaAssignment, "an empty replica list"),
            (
                NewTopic { num_partitions: 1, ..assigned(&[(0, &[1])]) },
                InvalidRequest,
                "numPartitions was not",
            ),
            (config("foo", Some("1")), InvalidConfig, "Unknown topic config name: foo"),
            (config("segment.bytes", Some("1")), InvalidConfig, "must be at least 1048576"),
            (config("segment.bytes", None), InvalidConfig, "Null value not supported"),
            (config("chronik.wal.profile", Some("none")), InvalidConfig, "no such WAL profile"),
            (config("remote.storage.enable", Some("true")), InvalidConfig, "needs chronik.tier.url"),
            (config("retention.ms", Some("-2")), InvalidConfig, "at least -1"),
        ];
        for (new, code, words) in cases {
            let (found, why) = refused(&image, new);
            assert!(found == code && why.contains(words), "{found:?} {why}, expected {code:?} {words}");
        }
    }

    #[test]
    fn one_request_is_judged_topic_by_topic() {
        let image = cluster(&[(1, None)]);
        let request = [topic("x", 1), topic("twice", 1), topic("a_b", 2), topic("twice", 1), topic("a.b", 1)];
        let (records, answers) = create_topics(&image, &request, Intent::Apply, &mut ids(1));
        let codes: Vec<Option<ResponseError>> =
            answers.iter().map(|(_, r)| r.as_ref().err().map(|e| e.code)).collect();
        let twice = Some(ResponseError::InvalidRequest);
        assert_eq!(
            codes,
            [None, twice, None, twice, None],
            "only topics that were there before are collided with"
        );
        let image = apply(&image, &records);
        let names: Vec<&str> = image.topics().map(|t| &*t.name).collect();
        assert_eq!(names, ["a.b", "a_b", "x"]);
        let given = |value: &str| ("retention.ms".to_string(), Some(value.to_string()));
        let configs = vec![given("soon"), given("1000")];
        let (records, answers) =
            create_topics(&image, &[NewTopic { configs, ..topic("y", 1) }], Intent::Apply, &mut ids(8));
        assert!(answers[0].1.is_ok(), "the last value counts");
        assert_eq!(apply(&image, &records).topic("y").unwrap().config.retention_ms, 1000);
        let (records, answers) = create_topics(&image, &[topic("new", 3)], Intent::ValidateOnly, &mut ids(9));
        assert!(records.is_empty(), "validate only");
        let created = answers[0].1.as_ref().unwrap();
        assert_eq!((created.num_partitions, created.replication_factor), (3, 1));
        assert!(created.configs.iter().any(|c| c.name == "segment.bytes"));
    }

    #[test]
    fn topics_are_created_on_demand_with_the_defaults() {
        let image = cluster(&[(1, None)]);
        let names = ["t".to_string()];
        let (records, answers) = auto_create_topics(&image, &names, &mut ids(1));
        assert!(answers[0].1.is_ok());
        assert_eq!(apply(&image, &records).topic("t").unwrap().partitions.len(), 1);
    }
}
