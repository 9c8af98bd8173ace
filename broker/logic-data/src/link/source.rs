//! What a link has read about its source, and what it has found there.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{Offset, Uuid};

use super::SourceCompaction;
use crate::group_type::GroupType;
use crate::security::acl::Acl;
use crate::security::quota::{Entity, Kind, Rate};

/// The part of a source that a link selects.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub topics: BTreeMap<String, SourceTopic>,
    /// The compaction settings by topic, including topics whose settings are not copied.
    pub compaction: BTreeMap<String, SourceCompaction>,
    /// Why ACLs or quotas cannot be read.
    pub problems: Vec<String>,
    /// All ACLs of the source, including those that the link does not select. `None` if they were not read.
    pub acls: Option<BTreeSet<Acl>>,
    pub quotas: Option<BTreeMap<(Entity, Kind), Rate>>,
    /// The groups whose settings were read.
    pub groups: BTreeMap<String, SourceGroup>,
}

#[derive(Clone, Debug)]
pub struct SourceGroup {
    /// `None` if the source has only settings for this id.
    pub group_type: Option<GroupType>,
    pub settings: Vec<SourceSetting>,
}

#[derive(Clone, Debug)]
pub struct SourceTopic {
    /// The topic id; `None` if the source is older than Kafka 2.8.
    pub id: Option<Uuid>,
    /// 0 if the source cannot describe it.
    pub partitions: usize,
    /// For a topic that is not copied yet: see [`crate::metadata::link::LinkedTopic::source_starts`].
    pub starts: Vec<Offset>,
    /// The topic's settings, or why they cannot be read.
    pub settings: Result<Vec<SourceSetting>, String>,
}

#[derive(Clone, Debug)]
pub struct SourceSetting {
    pub name: String,
    pub value: String,
    /// Whether it is set on the topic or group itself, and not inherited from the brokers.
    pub is_own: bool,
}

/// What a link cannot copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Problems that need attention, by topic.
    pub problems: BTreeMap<String, String>,
    /// Notes about things that are skipped. They do not hold up the link.
    pub notes: Vec<String>,
}
