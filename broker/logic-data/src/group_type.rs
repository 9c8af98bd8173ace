//! The types of groups, and what depends on them outside of their coordinator.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupType {
    Classic,
    /// KIP-848
    Consumer,
    /// KIP-932
    Share,
    /// KIP-1071
    Streams,
}

impl GroupType {
    /// From the fields of a ListGroups response. Before version 5, it has no type.
    pub fn of_listed(group_type: &str, protocol_type: &str) -> GroupType {
        match protocol_type {
            "share" => GroupType::Share,
            "streams" => GroupType::Streams,
            _ if group_type.eq_ignore_ascii_case(GroupType::Consumer.name()) => GroupType::Consumer,
            _ => GroupType::Classic,
        }
    }

    /// As responses and filters have it.
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
            GroupType::Streams => "streams",
        }
    }

    /// How the names of the group settings begin that apply to it. The members of a classic group bring their own.
    pub fn settings_prefix(self) -> Option<&'static str> {
        match self {
            GroupType::Classic => None,
            GroupType::Consumer => Some("consumer."),
            GroupType::Share => Some("share."),
            GroupType::Streams => Some("streams."),
        }
    }
}
