//! DescribeGroups and ListGroups.

use std::collections::BTreeMap;

use chronik_logic_data::group_type::GroupType;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::GroupId;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::protocol::StrBytes;

use super::classic::{CONSUMER, ClassicGroup, State};
use super::{Group, Groups};

/// The reported state of a group that does not exist.
const DEAD: &str = "Dead";

impl Group {
    pub(super) fn group_type(&self) -> GroupType {
        match self {
            Group::Classic(_) => GroupType::Classic,
            Group::Consumer(_) => GroupType::Consumer,
            Group::Share(_) => GroupType::Share,
            Group::Streams(_) => GroupType::Streams,
        }
    }

    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Group::Classic(group) => group.state().name(),
            Group::Consumer(group) => group.state().name(),
            Group::Share(group) => group.state(),
            Group::Streams(group) => group.state().name(),
        }
    }
}

/// Describes one group for DescribeGroups, which only covers classic groups. Before version 6 a missing group is not
/// an error.
pub(super) fn describe(groups: &Groups, id: GroupId, version: i16) -> DescribedGroup {
    let why = match groups.get(&id.0) {
        Some(Group::Classic(group)) => return describe_classic(group).with_group_id(id),
        Some(_) => "is not a classic group",
        None => "not found",
    };
    if version < 6 {
        return unknown(id);
    }
    let message = StrBytes::from_string(format!("Group {} {why}.", id.as_str()));
    unknown(id).with_error_code(ResponseError::GroupIdNotFound.code()).with_error_message(Some(message))
}

fn unknown(id: GroupId) -> DescribedGroup {
    DescribedGroup::default().with_group_id(id).with_group_state(StrBytes::from_static_str(DEAD))
}

fn describe_classic(group: &ClassicGroup) -> DescribedGroup {
    // During a rebalance the members' metadata is not final.
    let protocol = group.protocol_name().filter(|_| group.state() == State::Stable);
    let members = group.members().iter().map(|(member_id, member)| {
        DescribedGroupMember::default()
            .with_member_id(member_id.clone())
            .with_group_instance_id(member.instance_id.clone())
            .with_client_id(member.client_id.clone())
            .with_client_host(member.client_host.clone())
            .with_member_metadata(protocol.map(|name| member.metadata(name)).unwrap_or_default())
            .with_member_assignment(member.assignment.clone())
    });
    DescribedGroup::default()
        .with_group_state(StrBytes::from_static_str(group.state().name()))
        .with_protocol_type(group.protocol_type().cloned().unwrap_or_default())
        .with_protocol_data(protocol.cloned().unwrap_or_default())
        .with_members(members.collect())
}

/// Both filters ignore case. An unknown type matches nothing.
pub(super) fn list(groups: &Groups, states: &[StrBytes], types: &[StrBytes]) -> Vec<ListedGroup> {
    let (mut states, mut types) = (Filter::new(states), Filter::new(types));
    let wanted = groups
        .iter()
        .filter(|(_, group)| types.matches(group.group_type().name()) && states.matches(group.state_name()));
    let listed = wanted.map(|(id, group)| {
        let group_type = group.group_type().name();
        let protocol_type = match group {
            Group::Classic(group) => group.protocol_type().cloned().unwrap_or_default(),
            Group::Consumer(_) => StrBytes::from_static_str(CONSUMER),
            Group::Share(_) | Group::Streams(_) => StrBytes::from_static_str(group_type),
        };
        ListedGroup::default()
            .with_group_id(GroupId(id.clone()))
            .with_protocol_type(protocol_type)
            .with_group_state(StrBytes::from_static_str(group.state_name()))
            .with_group_type(StrBytes::from_static_str(group_type))
    });
    listed.collect()
}

/// A filter may be long, and groups have few states and types. So it is searched only once for each.
struct Filter<'a> {
    names: &'a [StrBytes],
    known: BTreeMap<&'static str, bool>,
}

impl<'a> Filter<'a> {
    fn new(names: &'a [StrBytes]) -> Filter<'a> {
        Filter { names, known: BTreeMap::new() }
    }

    fn matches(&mut self, name: &'static str) -> bool {
        let search = || self.names.iter().any(|wanted| wanted.trim().eq_ignore_ascii_case(name));
        self.names.is_empty() || *self.known.entry(name).or_insert_with(search)
    }
}
