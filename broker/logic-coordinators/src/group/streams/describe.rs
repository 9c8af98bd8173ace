//! StreamsGroupDescribe.

use chronik_base_protocol::wire::streams::{
    DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology, Subtopology, TopicInfo,
};
use kafka_protocol::error::ResponseError;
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
        return DescribedGroup {
            error_code: ResponseError::InvalidGroupId.code(),
            ..DescribedGroup::default()
        };
    }
    let group = match find(groups, &id) {
        Ok(group) => group,
        Err(Refusal { error, message }) => {
            let error_message = Some(message.into());
            return DescribedGroup {
                group_id: id,
                error_code: error.code(),
                error_message,
                ..DescribedGroup::default()
            };
        }
    };

    let layout = group.layout(ctx.image).clone();
    let subtopologies =
        group.topology.subtopologies().iter().map(|found| describe_subtopology(found, &layout));
    DescribedGroup {
        group_id: id,
        group_state: StrBytes::from_static_str(group.state().name()),
        group_epoch: group.stored.epoch,
        assignment_epoch: group.assigned.epoch,
        topology: Some(DescribedTopology {
            epoch: group.topology.epoch(),
            subtopologies: Some(subtopologies.collect()),
        }),
        members: group.members.iter().map(|(id, member)| group.describe_member(id, member)).collect(),
        assignor_name: Some(StrBytes::from_static_str(ASSIGNOR)),
        ..DescribedGroup::default()
    }
}

fn describe_subtopology(subtopology: &Subtopology, layout: &Layout) -> DescribedSubtopology {
    let sorted = |names: &[StrBytes]| {
        let mut names = names.to_vec();
        names.sort();
        names
    };
    let sized = |topics: &[TopicInfo]| {
        let mut topics: Vec<TopicInfo> = topics
            .iter()
            .map(|topic| if layout.is_ready() { layout.sized(topic) } else { topic.clone() })
            .collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    };
    DescribedSubtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: sorted(&subtopology.source_topics),
        repartition_sink_topics: sorted(&subtopology.repartition_sink_topics),
        state_changelog_topics: sized(&subtopology.state_changelog_topics),
        repartition_source_topics: sized(&subtopology.repartition_source_topics),
    }
}

impl StreamsGroup {
    fn describe_member(&self, id: &StrBytes, Member { metadata, current }: &Member) -> DescribedMember {
        let metadata = metadata.clone();
        let local_state = self.transient.local_state.get(id).cloned().unwrap_or_default();
        DescribedMember {
            member_id: id.clone(),
            member_epoch: current.epoch,
            instance_id: metadata.instance_id,
            rack_id: metadata.rack_id,
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            topology_epoch: metadata.topology_epoch,
            process_id: metadata.process_id,
            user_endpoint: metadata.user_endpoint,
            client_tags: metadata.client_tags,
            task_offsets: local_state.offsets,
            task_end_offsets: local_state.end_offsets,
            assignment: task_lists(&plain(&current.assigned)),
            target_assignment: self.target.get(id).map(task_lists).unwrap_or_default(),
            is_classic: false,
        }
    }
}
