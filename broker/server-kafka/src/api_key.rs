//! The keys of the APIs that this broker serves. The codec crate's type lacks the newest ones.

use chronik_base_protocol::wire::{guard, streams};
use kafka_protocol::messages::ApiKey as CodecKey;

macro_rules! api_keys {
    ($($known:ident,)* ; $($added:ident = $key:expr,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(i16)]
        pub enum ApiKey {
            $($known = CodecKey::$known as i16,)*
            $($added = $key,)*
        }

        impl ApiKey {
            /// The API's name in Kafka's documentation.
            pub fn name(self) -> &'static str {
                match self {
                    $(ApiKey::$known => stringify!($known),)*
                    $(ApiKey::$added => stringify!($added),)*
                }
            }
        }
    };
}

api_keys! {
    Produce, Fetch, ListOffsets, OffsetForLeaderEpoch, Metadata,
    ApiVersions, CreateTopics, DeleteTopics, DeleteRecords, InitProducerId,
    DescribeConfigs, AlterConfigs, DescribeLogDirs, CreatePartitions, IncrementalAlterConfigs,
    DescribeCluster, OffsetCommit, OffsetFetch, FindCoordinator, JoinGroup,
    Heartbeat, LeaveGroup, SyncGroup, DescribeGroups, ListGroups,
    DeleteGroups, OffsetDelete, ConsumerGroupHeartbeat, ConsumerGroupDescribe, AddPartitionsToTxn,
    AddOffsetsToTxn, EndTxn, DescribeTransactions, ListTransactions, TxnOffsetCommit,
    WriteTxnMarkers, DescribeProducers, ListConfigResources, DescribeTopicPartitions, DescribeAcls,
    CreateAcls, DeleteAcls, AlterReplicaLogDirs, ElectLeaders, AlterPartitionReassignments,
    ListPartitionReassignments, AlterClientQuotas, DescribeClientQuotas, DescribeUserScramCredentials, DescribeQuorum,
    UpdateFeatures, UnregisterBroker, GetTelemetrySubscriptions, PushTelemetry, AddRaftVoter,
    RemoveRaftVoter, SaslHandshake, SaslAuthenticate, AlterUserScramCredentials, ShareGroupHeartbeat,
    ShareGroupDescribe, ShareFetch, ShareAcknowledge, DescribeShareGroupOffsets, AlterShareGroupOffsets,
    DeleteShareGroupOffsets,;
    StreamsGroupHeartbeat = streams::HEARTBEAT_KEY,
    StreamsGroupDescribe = streams::DESCRIBE_KEY,
}

impl ApiKey {
    /// Whether the header of a response ends with tagged fields.
    pub fn has_flexible_response_header(self, version: i16) -> bool {
        // A client must be able to read this response before it knows the broker's versions.
        self != ApiKey::ApiVersions
            && guard::request(self as i16).is_ok_and(|shape| version >= shape.flexible_from)
    }
}
