//! The messages of streams groups (KIP-1071), which the codec crate lacks. Fields have the names and the order of Kafka's
//! definitions.

use anyhow::Result;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange,
};

use super::flexible::{Field, encoded_size};
use crate::flexible_structs;

pub const HEARTBEAT_KEY: i16 = 88;
pub const DESCRIBE_KEY: i16 = 89;

/// The codes of a [`Status`].
pub mod status {
    pub const STALE_TOPOLOGY: i8 = 0;
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    pub const SHUTDOWN_APPLICATION: i8 = 4;
    pub const ASSIGNMENT_DELAYED: i8 = 5;
}

flexible_structs! {
    /// A field that is `None` has not changed since the member's last request.
    HeartbeatRequest {
        group_id: StrBytes,
        member_id: StrBytes,
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        /// -1 if unchanged.
        rebalance_timeout_ms: i32,
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        process_id: Option<StrBytes>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        shutdown_application: bool,
    }

    HeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        member_id: StrBytes,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag_legacy: i32 where 0,
        task_offset_interval_ms: i32,
        acceptable_recovery_lag: i64 where 1..,
        status: Option<Vec<Status>>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        topology_description_required: bool where 1..,
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>,
    }

    Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    Subtopology {
        subtopology_id: StrBytes,
        source_topics: Vec<StrBytes>,
        source_topic_regex: Vec<StrBytes>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_sink_topics: Vec<StrBytes>,
        repartition_source_topics: Vec<TopicInfo>,
        copartition_groups: Vec<CopartitionGroup>,
    }

    /// An internal topic of an application.
    TopicInfo {
        name: StrBytes,
        /// 0 if the coordinator decides.
        partitions: i32,
        /// 0 or -1 for the broker's default.
        replication_factor: i16,
        topic_configs: Vec<KeyValue>,
    }

    /// Topics that are joined, by their indexes in the subtopology's lists.
    CopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }

    KeyValue {
        key: StrBytes,
        value: StrBytes,
    }

    TaskIds {
        subtopology_id: StrBytes,
        partitions: Vec<i32>,
    }

    /// How much of a task's changelogs a member has in its local state.
    TaskOffset {
        subtopology_id: StrBytes,
        partition: i32,
        offset: i64,
    }

    /// Where a process answers interactive queries.
    Endpoint {
        host: StrBytes,
        port: u16,
    }

    Status {
        status_code: i8,
        status_detail: StrBytes,
    }

    EndpointToPartitions {
        user_endpoint: Endpoint,
        active_partitions: Vec<TopicPartitions>,
        standby_partitions: Vec<TopicPartitions>,
    }

    TopicPartitions {
        topic: StrBytes,
        partitions: Vec<i32>,
    }

    DescribeRequest {
        group_ids: Vec<StrBytes>,
        include_authorized_operations: bool,
        include_topology_description: bool where 1..,
    }

    DescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }

    DescribedGroup {
        error_code: i16,
        error_message: Option<StrBytes>,
        group_id: StrBytes,
        group_state: StrBytes,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<DescribedMember>,
        authorized_operations: i32,
        topology_description: Option<TopologyDescription> where 1..,
        topology_description_status: i8 where 1..,
        assignor_name: Option<StrBytes> where 1..,
    }

    /// Its fields are left out: Chronik neither stores a description, nor asks for one.
    TopologyDescription {}

    DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    DescribedSubtopology {
        subtopology_id: StrBytes,
        source_topics: Vec<StrBytes>,
        repartition_sink_topics: Vec<StrBytes>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_source_topics: Vec<TopicInfo>,
    }

    DescribedMember {
        member_id: StrBytes,
        member_epoch: i32,
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        client_id: StrBytes,
        client_host: StrBytes,
        topology_epoch: i32,
        process_id: StrBytes,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Assignment,
        target_assignment: Assignment,
        is_classic: bool,
    }

    Assignment {
        active_tasks: Vec<TaskIds>,
        standby_tasks: Vec<TaskIds>,
        warmup_tasks: Vec<TaskIds>,
    }
}

impl Subtopology {
    /// The topics that its tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &StrBytes> {
        self.source_topics.iter().chain(self.repartition_source_topics.iter().map(|topic| &topic.name))
    }

    /// The topics that the application needs to have created.
    pub fn internal_topics(&self) -> impl Iterator<Item = &TopicInfo> {
        self.repartition_source_topics.iter().chain(&self.state_changelog_topics)
    }

    /// All topics that it names.
    pub fn topics(&self) -> impl Iterator<Item = &StrBytes> {
        let internal = self.internal_topics().map(|topic| &topic.name);
        self.source_topics.iter().chain(&self.repartition_sink_topics).chain(internal)
    }
}

impl DescribedSubtopology {
    /// As [`Subtopology::inputs`].
    pub fn inputs(&self) -> impl Iterator<Item = &StrBytes> {
        self.source_topics.iter().chain(self.repartition_source_topics.iter().map(|topic| &topic.name))
    }

    /// As [`Subtopology::topics`].
    pub fn topics(&self) -> impl Iterator<Item = &StrBytes> {
        let changelogs = self.state_changelog_topics.iter().map(|topic| &topic.name);
        self.inputs().chain(&self.repartition_sink_topics).chain(changelogs)
    }
}

impl DescribedGroup {
    pub fn subtopologies(&self) -> impl Iterator<Item = &DescribedSubtopology> {
        self.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten())
    }
}

/// Gives a message the codec's traits.
macro_rules! message {
    ($name:ident, header $header:literal) => {
        impl Message for $name {
            const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
            const DEPRECATED_VERSIONS: Option<VersionRange> = None;
        }

        impl HeaderVersion for $name {
            fn header_version(_: i16) -> i16 {
                $header
            }
        }

        impl Encodable for $name {
            fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
                self.put(buf, version);
                Ok(())
            }

            fn compute_size(&self, version: i16) -> Result<usize> {
                encoded_size(self, version)
            }
        }

        impl Decodable for $name {
            fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
                Self::get(buf, version)
            }
        }
    };
}

message!(HeartbeatRequest, header 2);
message!(HeartbeatResponse, header 1);
message!(DescribeRequest, header 2);
message!(DescribeResponse, header 1);

impl Request for HeartbeatRequest {
    const KEY: i16 = HEARTBEAT_KEY;
    type Response = HeartbeatResponse;
}

impl Request for DescribeRequest {
    const KEY: i16 = DESCRIBE_KEY;
    type Response = DescribeResponse;
}
