//! StreamsGroupDescribe.

use chronik_base_protocol::wire::streams::{
    DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology, KeyValue, Subtopology,
    TaskOffset, TopicInfo,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{GroupId, TopicName, streams_group_describe_response as described};
use kafka_protocol::protocol::StrBytes;

use super::super::Groups;
use super::super::context::{Context, Refusal};
use super::super::epochs::plain;
use super::super::record::task_lists;
use super::layout::Layout;
use super::{Member, StreamsGroup, find};

const ASSIGNOR: &str = "sticky";

/// Describes one group, without the authorized operations.
pub(in super::super) fn describe(ctx: &Context<'_>, groups: &mut Groups, id: StrBytes) -> DescribedGroup {
    if id.is_empty() {
        return DescribedGroup::default().with_error_code(ResponseError::InvalidGroupId.code());
    }
    let group = match find(groups, &id) {
        Ok(group) => group,
        Err(Refusal { error, message }) => {
            let error_message = Some(message.into());
            return DescribedGroup::default()
                .with_group_id(GroupId(id))
                .with_error_code(error.code())
                .with_error_message(error_message);
        }
    };

    let layout = group.layout(ctx.image).clone();
    let subtopologies =
        group.topology.subtopologies().iter().map(|found| describe_subtopology(found, &layout));
    DescribedGroup::default()
        .with_group_id(GroupId(id))
        .with_group_state(StrBytes::from_static_str(group.state().name()))
        .with_group_epoch(group.stored.epoch)
        .with_assignment_epoch(group.assigned.epoch)
        .with_topology(Some(
            DescribedTopology::default()
                .with_epoch(group.topology.epoch())
                .with_subtopologies(Some(subtopologies.collect())),
        ))
        .with_members(group.members.iter().map(|(id, member)| group.describe_member(id, member)).collect())
        .with_assignor_name(Some(StrBytes::from_static_str(ASSIGNOR)))
}

fn describe_subtopology(subtopology: &Subtopology, layout: &Layout) -> DescribedSubtopology {
    let sorted = |names: &[TopicName]| {
        let mut names = names.to_vec();
        names.sort();
        names
    };
    let sized = |topics: &[TopicInfo]| {
        let mut topics: Vec<described::TopicInfo> = topics
            .iter()
            .map(|topic| describe_topic(if layout.is_ready() { layout.sized(topic) } else { topic.clone() }))
            .collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    };
    DescribedSubtopology::default()
        .with_subtopology_id(subtopology.subtopology_id.clone())
        .with_source_topics(sorted(&subtopology.source_topics))
        .with_repartition_sink_topics(sorted(&subtopology.repartition_sink_topics))
        .with_state_changelog_topics(sized(&subtopology.state_changelog_topics))
        .with_repartition_source_topics(sized(&subtopology.repartition_source_topics))
}

fn describe_topic(topic: TopicInfo) -> described::TopicInfo {
    described::TopicInfo::default()
        .with_name(topic.name)
        .with_partitions(topic.partitions)
        .with_replication_factor(topic.replication_factor)
        .with_topic_configs(describe_pairs(topic.topic_configs))
}

fn describe_pairs(pairs: Vec<KeyValue>) -> Vec<described::KeyValue> {
    pairs
        .into_iter()
        .map(|pair| described::KeyValue::default().with_key(pair.key).with_value(pair.value))
        .collect()
}

fn describe_offsets(offsets: Vec<TaskOffset>) -> Vec<described::TaskOffset> {
    let describe = |task: TaskOffset| {
        described::TaskOffset::default()
            .with_subtopology_id(task.subtopology_id)
            .with_partition(task.partition)
            .with_offset(task.offset)
    };
    offsets.into_iter().map(describe).collect()
}

impl StreamsGroup {
    fn describe_member(&self, id: &StrBytes, Member { metadata, current }: &Member) -> DescribedMember {
        let metadata = metadata.clone();
        let endpoint = metadata
            .user_endpoint
            .map(|endpoint| described::Endpoint::default().with_host(endpoint.host).with_port(endpoint.port));
        let local_state = self.transient.local_state.get(id).cloned().unwrap_or_default();
        DescribedMember::default()
            .with_member_id(id.clone())
            .with_member_epoch(current.epoch)
            .with_instance_id(metadata.instance_id)
            .with_rack_id(metadata.rack_id)
            .with_client_id(metadata.client_id)
            .with_client_host(metadata.client_host)
            .with_topology_epoch(metadata.topology_epoch)
            .with_process_id(metadata.process_id)
            .with_user_endpoint(endpoint)
            .with_client_tags(describe_pairs(metadata.client_tags))
            .with_task_offsets(describe_offsets(local_state.offsets))
            .with_task_end_offsets(describe_offsets(local_state.end_offsets))
            .with_assignment(task_lists(&plain(&current.assigned)))
            .with_target_assignment(self.target.get(id).map(task_lists).unwrap_or_default())
    }
}
