//! What a topology comes to with the topics of the cluster: the number of its tasks, and of the partitions of its internal
//! topics. Missing ones get Kafka's numbers. Existing ones may have come from other rules, and must only fit where tasks depend on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_base_protocol::wire::streams::{
    CopartitionGroup, Status, Subtopology, SubtopologyTopics, TopicInfo, internal_topics, status,
};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::super::hash::Fnv;
use super::topology::Topology;

/// With this many, the records of a member that has them all still fit into a batch of the default size.
pub(super) const TASKS_MAX: usize = 50_000;

/// Numbers of partitions, by topic.
type Counts = BTreeMap<StrBytes, i32>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Layout {
    /// The [`topics_hash`] for which it was computed.
    pub hash: i64,
    /// The number of tasks of each subtopology, in their order. Empty unless the group is ready.
    pub tasks: Vec<i32>,
    /// The partitions that the internal topics need, if that can be told.
    pub internal: Counts,
    /// Why the group is not ready.
    pub problem: Option<Status>,
    pub has_too_many_tasks: bool,
}

/// Changes when a topic of the topology is created or deleted, or gets more partitions.
pub(super) fn topics_hash(topology: &Topology, image: &MetadataImage) -> i64 {
    let mut hash = Fnv::default();
    let names = topology.subtopologies().iter().flat_map(Subtopology::topics);
    for topic in names.filter_map(|name| image.topic(name)) {
        hash.add(topic.id.0.as_bytes());
        hash.add(&(topic.partitions.len() as u64).to_be_bytes());
    }
    hash.finish()
}

/// Checks that each repartition topic gets a number of partitions, whichever numbers the source topics have.
pub(super) fn check_repartitioning(topology: &Topology) -> Result<(), String> {
    let counts = repartition_counts(topology, &|_| Some(1));
    let subtopologies = topology.subtopologies();
    let read = subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    let unknown: BTreeSet<&StrBytes> =
        read.map(|topic| &topic.name.0).filter(|name| !counts.contains_key(*name)).collect();
    let written: BTreeSet<&StrBytes> = subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.repartition_sink_topics)
        .map(|name| &name.0)
        .collect();

    match unknown.difference(&written).next() {
        Some(name) => Err(format!("No subtopology writes to the repartition topic {name}.")),
        None if unknown.is_empty() => Ok(()),
        None => Err(format!(
            "The repartition topics {} depend on a cycle in the topology that has no source topic.",
            some_of(unknown.into_iter())
        )),
    }
}

impl Layout {
    pub fn of(topology: &Topology, image: &MetadataImage) -> Layout {
        let mut layout = Layout { hash: topics_hash(topology, image), ..Layout::default() };
        layout.problem =
            layout.fill(topology, &|name| Some(image.topic(name)?.partitions.len() as i32)).err();
        layout
    }

    pub fn is_ready(&self) -> bool {
        self.problem.is_none()
    }

    /// The internal topics that do not exist, with their numbers of partitions.
    pub fn missing_topics(&self, topology: &Topology, image: &MetadataImage) -> Vec<TopicInfo> {
        let internal = topology.subtopologies().iter().flat_map(internal_topics);
        let missing: BTreeMap<_, _> = internal
            .filter(|topic| image.topic(&topic.name.0).is_none())
            .map(|topic| (&topic.name.0, topic))
            .collect();
        missing.into_values().map(|topic| self.sized(topic)).collect()
    }

    /// The topic with its number of partitions, if that is known.
    pub fn sized(&self, topic: &TopicInfo) -> TopicInfo {
        topic.clone().with_partitions(self.internal.get(&topic.name.0).copied().unwrap_or(topic.partitions))
    }

    /// `existing` returns the number of partitions that a topic has.
    fn fill(&mut self, topology: &Topology, existing: &dyn Fn(&str) -> Option<i32>) -> Result<(), Status> {
        let subtopologies = topology.subtopologies();
        let sources =
            subtopologies.iter().flat_map(|subtopology| &subtopology.source_topics).map(|name| &name.0);
        let missing: BTreeSet<&StrBytes> = sources.filter(|name| existing(name).is_none()).collect();
        if !missing.is_empty() {
            let detail = format!("Source topics {} are missing.", some_of(missing.into_iter()));
            return Err(problem(status::MISSING_SOURCE_TOPICS, detail));
        }

        let mut counts = repartition_counts(topology, existing);
        keep_existing(topology, existing, &mut counts);
        for subtopology in subtopologies {
            for group in &subtopology.copartition_groups {
                align_joined(subtopology, group, existing, &mut counts)?;
            }
        }
        let tasks = self.count_tasks(topology, existing, &mut counts)?;

        let missing = missing_internal_topics(topology, existing, &counts)?;
        self.internal = counts;
        if !missing.is_empty() {
            let detail = format!("Internal topics are missing: {}", some_of(missing.into_iter()));
            return Err(problem(status::MISSING_INTERNAL_TOPICS, detail));
        }
        self.tasks = tasks;
        Ok(())
    }

    /// A subtopology has as many tasks as its widest input has partitions, and so has each of its changelogs.
    fn count_tasks(
        &mut self,
        topology: &Topology,
        existing: &dyn Fn(&str) -> Option<i32>,
        counts: &mut Counts,
    ) -> Result<Vec<i32>, Status> {
        let mut tasks = Vec::new();
        for subtopology in topology.subtopologies() {
            let widths =
                subtopology.inputs().filter_map(|name| existing(name).or_else(|| counts.get(name).copied()));
            let count = widths.max().unwrap_or(0);
            counts
                .extend(subtopology.state_changelog_topics.iter().map(|topic| (topic.name.0.clone(), count)));
            tasks.push(count);
        }

        let total: usize = tasks.iter().map(|count| *count as usize).sum();
        self.has_too_many_tasks = total > TASKS_MAX;
        if self.has_too_many_tasks {
            return Err(wrong_count(format!(
                "The topology has {total} tasks, but a group may have {TASKS_MAX}."
            )));
        }
        Ok(tasks)
    }
}

/// A repartition topic has its stated number of partitions, or else that of the widest known input of its first writer. A writer
/// without a known input has its turn when it gets one. So cycles, which joins by foreign keys have, come to an end.
fn repartition_counts(topology: &Topology, existing: &dyn Fn(&str) -> Option<i32>) -> Counts {
    let subtopologies = topology.subtopologies();
    let read = subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    let mut counts: Counts = read
        .filter(|topic| topic.partitions != 0)
        .map(|topic| (topic.name.0.clone(), topic.partitions))
        .collect();

    let mut turns: VecDeque<usize> = (0..subtopologies.len()).collect();
    let mut waiting_for: BTreeMap<&StrBytes, Vec<usize>> = BTreeMap::new();
    let mut is_done = vec![false; subtopologies.len()];
    while let Some(index) = turns.pop_front() {
        let Some(writer) = subtopologies.get(index).filter(|_| !is_done[index]) else { continue };
        let repartitioned = writer.repartition_source_topics.iter().map(|topic| &topic.name.0);
        let sources = writer.source_topics.iter().filter_map(|name| existing(name));
        let Some(widest) =
            sources.chain(repartitioned.clone().filter_map(|name| counts.get(name).copied())).max()
        else {
            for name in repartitioned {
                waiting_for.entry(name).or_default().push(index);
            }
            continue;
        };

        is_done[index] = true;
        for TopicName(name) in &writer.repartition_sink_topics {
            counts.entry(name.clone()).or_insert(widest);
            turns.extend(waiting_for.remove(name).unwrap_or_default());
        }
    }
    counts
}

/// A repartition topic works with any number of partitions, unless the application states one, or joins it. If it is missing, and
/// the only input of state that exists, that state shows the number that it had.
fn keep_existing(topology: &Topology, existing: &dyn Fn(&str) -> Option<i32>, counts: &mut Counts) {
    for reader in topology.subtopologies() {
        let changelog = reader.state_changelog_topics.iter().find_map(|topic| existing(&topic.name.0));
        let former = changelog.filter(|_| reader.inputs().count() == 1);
        for topic in reader.repartition_source_topics.iter().filter(|topic| topic.partitions == 0) {
            counts.extend(existing(&topic.name.0).or(former).map(|count| (topic.name.0.clone(), count)));
        }
    }
}

/// Topics that are joined must have the same number of partitions. Repartition topics without a stated number adapt.
fn align_joined(
    subtopology: &Subtopology,
    group: &CopartitionGroup,
    existing: &dyn Fn(&str) -> Option<i32>,
    counts: &mut Counts,
) -> Result<(), Status> {
    let sources =
        group.source_topics.iter().filter_map(|index| subtopology.source_topics.get(*index as usize));
    let repartitioned = || {
        let indexes = group.repartition_source_topics.iter();
        indexes.filter_map(|index| subtopology.repartition_source_topics.get(*index as usize))
    };
    let stated = repartitioned().filter(|topic| topic.partitions != 0);

    let mut fixed: BTreeMap<&StrBytes, i32> =
        sources.filter_map(|TopicName(name)| Some((name, existing(name)?))).collect();
    fixed.extend(stated.map(|topic| (&topic.name.0, topic.partitions)));
    let first = fixed.values().next().copied();
    if let Some((other, _)) = fixed.iter().find(|(_, count)| Some(**count) != first) {
        let shown = fixed.iter().take(1).chain(fixed.get_key_value(other));
        let shown: Vec<String> = shown.map(|(name, count)| format!("{name}={count}")).collect();
        let detail =
            format!("Following topics do not have the same number of partitions: [{{{}}}]", shown.join(", "));
        return Err(wrong_count(detail));
    }

    let widest_existing = || repartitioned().filter_map(|topic| existing(&topic.name.0)).max();
    let widest_computed = || repartitioned().filter_map(|topic| counts.get(&topic.name.0).copied()).max();
    if let Some(count) = first.or_else(widest_existing).or_else(widest_computed) {
        counts.extend(repartitioned().map(|topic| (topic.name.0.clone(), count)));
    }
    Ok(())
}

/// Fails if an internal topic exists with another number of partitions than in `counts`.
fn missing_internal_topics<'a>(
    topology: &'a Topology,
    existing: &dyn Fn(&str) -> Option<i32>,
    counts: &Counts,
) -> Result<BTreeSet<&'a StrBytes>, Status> {
    let mut missing = BTreeSet::new();
    for topic in topology.subtopologies().iter().flat_map(internal_topics) {
        let name = &topic.name.0;
        let expected = counts.get(name).copied().unwrap_or(0);
        match existing(name) {
            None => _ = missing.insert(name),
            Some(found) if found == expected => {}
            Some(found) => {
                return Err(wrong_count(format!(
                    "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
                )));
            }
        }
    }
    Ok(missing)
}

pub(super) fn problem(status_code: i8, detail: String) -> Status {
    Status::default().with_status_code(status_code).with_status_detail(detail.into())
}

fn wrong_count(detail: String) -> Status {
    problem(status::INCORRECTLY_PARTITIONED_TOPICS, detail)
}

/// The first names, and the number of the others.
fn some_of<'a>(names: impl ExactSizeIterator<Item = &'a StrBytes>) -> String {
    const SHOWN: usize = 3;
    let others = names.len().saturating_sub(SHOWN);
    let shown = names.take(SHOWN).map(StrBytes::as_str).collect::<Vec<_>>().join(", ");
    if others == 0 { shown } else { format!("{shown} and {others} additional topics") }
}
