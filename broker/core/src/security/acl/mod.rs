//! Access control lists.

use rpds::RedBlackTreeSetSync;
use serde::{Deserialize, Serialize};

/// One rule, with Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acl {
    pub resource_type: i8,
    pub name: String,
    pub pattern_type: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

/// All rules of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls(RedBlackTreeSetSync<Acl>);

impl Acls {
    pub fn set(&mut self, acl: &Acl, exists: bool) {
        if exists { self.0.insert_mut(acl.clone()) } else { _ = self.0.remove_mut(acl) }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.0.iter()
    }
}
