//! The messages of streams groups (KIP-1071), under names that tell their parts apart, and the topics that a topology names.

pub use kafka_protocol::messages::streams_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, Subtopology as DescribedSubtopology,
    TaskIds as DescribedTasks, Topology as DescribedTopology,
};
pub use kafka_protocol::messages::streams_group_heartbeat_request::{
    CopartitionGroup, Endpoint, KeyValue, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};
pub use kafka_protocol::messages::streams_group_heartbeat_response::{
    EndpointToPartitions, Status, TaskIds as AssignedTasks, TopicPartition as TopicPartitions,
};
pub use kafka_protocol::messages::{
    StreamsGroupDescribeRequest as DescribeRequest, StreamsGroupDescribeResponse as DescribeResponse,
    StreamsGroupHeartbeatRequest as HeartbeatRequest, StreamsGroupHeartbeatResponse as HeartbeatResponse,
};
use kafka_protocol::protocol::StrBytes;

/// The codes of a [`Status`].
pub mod status {
    pub const STALE_TOPOLOGY: i8 = 0;
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    pub const SHUTDOWN_APPLICATION: i8 = 4;
    pub const ASSIGNMENT_DELAYED: i8 = 5;
}

/// The topics of a subtopology, as a member sends it or as the coordinator describes it.
pub trait SubtopologyTopics {
    /// The topics that its tasks read.
    fn inputs(&self) -> impl Iterator<Item = &StrBytes>;

    /// All topics that it names.
    fn topics(&self) -> impl Iterator<Item = &StrBytes>;
}

impl SubtopologyTopics for Subtopology {
    fn inputs(&self) -> impl Iterator<Item = &StrBytes> {
        let repartitioned = self.repartition_source_topics.iter().map(|topic| &topic.name);
        self.source_topics.iter().chain(repartitioned).map(|name| &name.0)
    }

    fn topics(&self) -> impl Iterator<Item = &StrBytes> {
        let internal = internal_topics(self).map(|topic| &topic.name);
        self.source_topics.iter().chain(&self.repartition_sink_topics).chain(internal).map(|name| &name.0)
    }
}

impl SubtopologyTopics for DescribedSubtopology {
    fn inputs(&self) -> impl Iterator<Item = &StrBytes> {
        let repartitioned = self.repartition_source_topics.iter().map(|topic| &topic.name);
        self.source_topics.iter().chain(repartitioned).map(|name| &name.0)
    }

    fn topics(&self) -> impl Iterator<Item = &StrBytes> {
        let changelogs = self.state_changelog_topics.iter().map(|topic| &topic.name);
        self.inputs().chain(self.repartition_sink_topics.iter().chain(changelogs).map(|name| &name.0))
    }
}

/// The topics that the application needs to have created for a subtopology.
pub fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

/// The subtopologies of a group, as far as they are described.
pub fn subtopologies_of(group: &DescribedGroup) -> impl Iterator<Item = &DescribedSubtopology> {
    group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten())
}
