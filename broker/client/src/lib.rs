//! Chronik's Kafka client. It is used by `chronik topics`, `produce`, `consume` and `bench`, by the operator to
//! manage topics and settings, and by tests.
//!
//! It is deliberately small: one request at a time per connection, no membership in consumer groups, no background tasks. Errors
//! returned by the server are reported with Kafka's error names. The server is not trusted: lengths are checked
//! before memory is allocated, and record batches are decoded by this crate's own reader, which keeps duplicate
//! header keys. A client waits only for coordinators, unless it is [told to survive restarts](Client::set_retry_limit).
//!
//! All that this crate exports is stable, also the types that are defined in other crates. Programs need none of those.
//! The requests for [`Connection::call`] are those of the re-exported [`kafka_protocol`], whose version may change in a release.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod acls;
mod admin;
mod batch;
mod cluster;
mod configs;
mod connection;
mod coordinators;
mod error;
mod fetch_many;
mod first_connection;
mod groups;
mod health;
mod offsets;
mod plan;
mod quorum;
mod quotas;
mod read_back;
mod reassignments;
mod records;
mod replicas;
mod retry;
mod share_groups;
mod share_member;
mod sizes;
mod streams_groups;
mod survey;
mod transact;
mod transactions;
mod transport;
mod users;

pub use admin::{
    ConfigEntry, ConfigSource, Configurable, GroupResource, LogDir, NewTopic, PartitionSize, Resource,
};
pub use batch::{
    Batch, BatchBuilder, BatchError, NewRecord, Producer, Record, batches, header as batch_header,
};
pub use chronik_base_protocol::compression;
pub use chronik_base_protocol::ids::BrokerId;
pub use chronik_logic_data::fence_report::FenceReport;
pub use chronik_logic_data::health::{BrokerFacts, Condition, Fault, Voters};
pub use chronik_logic_data::last_rebalance::LastRebalance;
pub use chronik_logic_data::layout::{Host, Layout};
pub use chronik_logic_data::security::acl::{
    Acl, Filter as AclFilter, Operation, PatternFilter, PatternType, Permission, Resource as AclResource,
    ResourceType,
};
pub use chronik_logic_data::security::quota::{Entity as QuotaEntity, Kind as QuotaKind, Name as QuotaName};
pub use chronik_logic_data::security::users::ScramMechanism;
pub use chronik_logic_data::units::readable;
pub use cluster::{Broker, Client, Cluster, Partition, Topic, address};
pub use configs::{ConfigDetails, ConfigSynonym};
pub use connection::{Connection, RequestVersion};
pub use error::{ClientError, Refusal, error_name};
pub use fetch_many::{FetchOffset, FetchOptions};
pub use groups::{CommittedOffset, Group, GroupEpochs, GroupMember, ListedGroup, MemberProgress};
pub use kafka_protocol;
pub use kafka_protocol::error::ResponseError;
pub use plan::{Placed, Placement, Plan, Shortage};
pub use quorum::{Members, Quorum, QuorumReplica};
pub use read_back::fetch_until_records;
pub use reassignments::{Move, Reassignment};
pub use records::{Acks, Fetched, Position, ReplicaFetched};
pub use share_groups::ShareOffset;
pub use share_member::{Acquired, ShareMember, Verdict};
pub use sizes::Sizes;
pub use streams_groups::StreamsMember;
pub use survey::Survey;
pub use transactions::{ListedTransaction, Transaction};
pub use transport::{Beginning, Login, Opening, Plaintext, Stream, Transport};
pub use users::SaltedPassword;
