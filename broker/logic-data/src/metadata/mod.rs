//! The cluster's metadata: a log of records, applied as deltas to immutable images.
//!
//! The quorum replicates [`record::MetadataRecord`]s in batches ([`batch`]). [`delta::MetadataDelta`] applies them to a
//! [`image::MetadataImage`], the immutable state that all readers use, and reports what has changed. [`config`] has
//! the table of settings that can be changed while the broker runs.

pub mod batch;
pub mod config;
mod crashes;
pub mod delta;
mod early_acks;
pub mod image;
mod limits;
pub mod link;
pub mod record;
mod removed_topics;
mod replica_counts;
pub mod testing;
pub mod tier;

pub use batch::{Applied, batches};
pub use config::{LocalConfig, TopicConfig};
pub use crashes::Crashes;
pub use delta::{Changes, MetadataDelta};
pub use early_acks::{AckRule, EarlyAcks, Kept};
pub use image::{BrokerRegistration, MetadataImage, PartitionImage, TopicImage};
pub use limits::MetadataLimits;
pub use record::{
    ConfigResource, DiskStart, Impairment, Lease, Listener, LogDir, Maintenance, MetadataRecord,
    Reassignment, SecurityProtocol,
};
pub use replica_counts::ReplicaCounts;
