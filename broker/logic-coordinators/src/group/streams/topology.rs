//! An application's topology, as its first member has sent it, and the checks that do not depend on topics.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::wire::streams::{
    self, CopartitionGroup, Subtopology, SubtopologyTopics, TaskOffset, TopicInfo, internal_topics,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Refusal, own};
use super::super::epochs::invalid;
use super::layout::{self, TASKS_MAX};
use super::request::own_pairs;

/// What a name or a setting takes in memory besides its text: in the topology, its indexes and the layout.
const ENTRY_BYTES: usize = 256;
/// Kafka Streams numbers its subtopologies. Some responses repeat the id for each task.
const ID_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Topology {
    /// The subtopologies are in the order of their numbers.
    stored: streams::Topology,
    /// The id of the subtopology that reads each topic.
    readers: BTreeMap<StrBytes, StrBytes>,
    memory_bytes: usize,
}

impl Topology {
    pub fn new(mut stored: streams::Topology) -> Topology {
        stored.subtopologies.sort_by(|a, b| order(&a.subtopology_id).cmp(&order(&b.subtopology_id)));
        let mut readers = BTreeMap::new();
        let mut memory_bytes = 0;
        for subtopology in &stored.subtopologies {
            readers.extend(
                subtopology.inputs().map(|topic| (topic.clone(), subtopology.subtopology_id.clone())),
            );
            memory_bytes += memory_of(subtopology);
        }
        Topology { stored, readers, memory_bytes }
    }

    /// The topology of a request, if a group could run it once its topics exist.
    pub fn checked(sent: &streams::Topology) -> Result<Topology, Refusal> {
        // A member with an older epoch may send any topology, and rights are checked for the one that it sends.
        if sent.epoch < 0 {
            return Err(invalid_topology("The epoch of a topology cannot be negative.".to_owned()));
        }

        let (mut ids, mut inputs) = (BTreeSet::new(), BTreeSet::new());
        for subtopology in &sent.subtopologies {
            check_subtopology(subtopology)?;
            let id = &subtopology.subtopology_id;
            if !ids.insert(id) {
                return Err(invalid_topology(format!("Subtopology {id} occurs twice.")));
            }
            // Kafka Streams forbids it, too. Responses would list the topic's partitions for each reader.
            if let Some(topic) = subtopology.inputs().find(|topic| !inputs.insert(*topic)) {
                return Err(invalid_topology(format!("The topology reads the topic {topic} twice.")));
            }
        }

        let subtopologies = sent.subtopologies.iter().map(own_subtopology).collect();
        let topology = Topology::new(
            streams::Topology::default().with_epoch(sent.epoch).with_subtopologies(subtopologies),
        );
        layout::check_repartitioning(&topology).map_err(invalid_topology)?;
        Ok(topology)
    }

    pub fn stored(&self) -> &streams::Topology {
        &self.stored
    }

    pub fn epoch(&self) -> i32 {
        self.stored.epoch
    }

    pub fn subtopologies(&self) -> &[Subtopology] {
        &self.stored.subtopologies
    }

    pub fn subtopology(&self, id: &str) -> Option<&Subtopology> {
        self.index_of(id).and_then(|index| self.subtopologies().get(index))
    }

    pub fn index_of(&self, id: &str) -> Option<usize> {
        self.subtopologies().binary_search_by(|known| order(&known.subtopology_id).cmp(&order(id))).ok()
    }

    /// The id of the subtopology that reads a topic.
    pub fn reader_of(&self, topic: &StrBytes) -> Option<&StrBytes> {
        self.readers.get(topic)
    }

    /// The offsets that belong to possible tasks, one for each. They keep nothing of the request in memory.
    pub fn known_offsets(&self, reported: &[TaskOffset]) -> Vec<TaskOffset> {
        let known = reported.iter().filter_map(|task| {
            let id = self.subtopology(&task.subtopology_id)?.subtopology_id.clone();
            Some(((id, task.partition), task.offset))
        });
        let by_task: BTreeMap<_, _> = known.collect();
        let entry = |((subtopology_id, partition), offset)| {
            TaskOffset::default()
                .with_subtopology_id(subtopology_id)
                .with_partition(partition)
                .with_offset(offset)
        };
        by_task.into_iter().map(entry).collect()
    }

    /// About how much memory it takes. It stays when the last member has left.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// A copy of a checked subtopology that keeps nothing of the request in memory: neither its buffer, nor unknown tagged fields.
fn own_subtopology(sent: &Subtopology) -> Subtopology {
    let name = |name: &TopicName| TopicName(own(name));
    let topic = |topic: &TopicInfo| {
        TopicInfo::default()
            .with_name(name(&topic.name))
            .with_partitions(topic.partitions)
            .with_replication_factor(topic.replication_factor)
            .with_topic_configs(own_pairs(&topic.topic_configs))
    };
    let group = |group: &CopartitionGroup| {
        CopartitionGroup::default()
            .with_source_topics(group.source_topics.clone())
            .with_repartition_source_topics(group.repartition_source_topics.clone())
    };

    Subtopology::default()
        .with_subtopology_id(own(&sent.subtopology_id))
        .with_source_topics(sent.source_topics.iter().map(name).collect())
        .with_state_changelog_topics(sent.state_changelog_topics.iter().map(topic).collect())
        .with_repartition_sink_topics(sent.repartition_sink_topics.iter().map(name).collect())
        .with_repartition_source_topics(sent.repartition_source_topics.iter().map(topic).collect())
        .with_copartition_groups(sent.copartition_groups.iter().map(group).collect())
}

/// Kafka Streams numbers its subtopologies.
fn order(id: &str) -> (usize, &str) {
    (id.len(), id)
}

fn memory_of(subtopology: &Subtopology) -> usize {
    let settings = internal_topics(subtopology).flat_map(|topic| &topic.topic_configs);
    let texts = settings.flat_map(|setting| [&setting.key, &setting.value]).chain(subtopology.topics());
    let text_bytes: usize =
        texts.chain([&subtopology.subtopology_id]).map(|text| ENTRY_BYTES + text.len()).sum();

    let indexes =
        |group: &CopartitionGroup| group.source_topics.len() + group.repartition_source_topics.len();
    let joins = subtopology.copartition_groups.iter().map(|group| ENTRY_BYTES + 4 * indexes(group));
    text_bytes + joins.sum::<usize>()
}

pub(super) fn invalid_topology(message: String) -> Refusal {
    Refusal::new(ResponseError::StreamsInvalidTopology, message)
}

fn check_subtopology(subtopology: &Subtopology) -> Result<(), Refusal> {
    let id = &subtopology.subtopology_id;
    if !subtopology.source_topic_regex.is_empty() {
        return Err(invalid("Regular expressions for source topics are not supported yet."));
    }
    if id.len() > ID_BYTES_MAX {
        return Err(invalid_topology(format!("The id of a subtopology may have {ID_BYTES_MAX} bytes.")));
    }

    let sized_changelog = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0);
    let is_possible = |partitions: i32| usize::try_from(partitions).is_ok_and(|count| count <= TASKS_MAX);
    let impossible =
        subtopology.repartition_source_topics.iter().find(|topic| !is_possible(topic.partitions));
    let why = if subtopology.inputs().next().is_none() {
        format!("No source topics found for subtopology {id}")
    } else if let Some(TopicInfo { name: TopicName(name), partitions, .. }) = sized_changelog {
        format!(
            "Changelog topic {name} must have an undefined partition count, but it is set to {partitions}."
        )
    } else if let Some(TopicInfo { name: TopicName(name), partitions, .. }) = impossible {
        format!("Repartition topic {name} is to have {partitions} partitions, but may have 1 to {TASKS_MAX}.")
    } else if !subtopology.copartition_groups.iter().all(|group| has_valid_indexes(subtopology, group)) {
        format!(
            "A copartition group of subtopology {id} refers to a topic that the subtopology does not have."
        )
    } else {
        return Ok(());
    };
    Err(invalid_topology(why))
}

fn has_valid_indexes(subtopology: &Subtopology, group: &CopartitionGroup) -> bool {
    let are_below = |indexes: &[i16], len: usize| {
        indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|index| index < len))
    };
    are_below(&group.source_topics, subtopology.source_topics.len())
        && are_below(&group.repartition_source_topics, subtopology.repartition_source_topics.len())
        && group.source_topic_regex.is_empty()
}
