//! What a link has read about its source, and what it has found there.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::ids::{Offset, Uuid};

use super::SourceCompaction;
use crate::security::acl::Acl;
use crate::security::quota::{Entity, Kind, Rate};

/// The part of a source that a link selects.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub topics: BTreeMap<String, SourceTopic>,
    /// By topic, also where no settings are copied.
    pub compaction: BTreeMap<String, SourceCompaction>,
    /// Why ACLs or quotas cannot be read.
    pub problems: Vec<String>,
    /// Also those that are not selected. `None` if they were not read.
    pub acls: Option<BTreeSet<Acl>>,
    pub quotas: Option<BTreeMap<(Entity, Kind), Rate>>,
}

#[derive(Clone, Debug)]
pub struct SourceTopic {
    /// `None` before Kafka 2.8.
    pub id: Option<Uuid>,
    /// 0 if the source cannot describe it.
    pub partitions: usize,
    /// For a topic that is not copied yet: see [`crate::metadata::link::LinkedTopic::source_starts`].
    pub starts: Vec<Offset>,
    /// Or why they cannot be read.
    pub settings: Result<Vec<SourceSetting>, String>,
}

#[derive(Clone, Debug)]
pub struct SourceSetting {
    pub name: String,
    pub value: String,
    /// It is set on the topic, and no default of the brokers.
    pub is_own: bool,
}

/// What a link cannot copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// What needs attention, by topic.
    pub problems: BTreeMap<String, String>,
    /// What is left out, and is no reason to wait.
    pub notes: Vec<String>,
}
