//! One rule, and its parts with Kafka's codes.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

/// As a literal name: every resource of the type. As a host: every address.
pub const WILDCARD: &str = "*";
/// The name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The code by which a filter accepts every value of an enumeration.
pub const ANY: i8 = 1;

/// An enumeration of the protocol. The names of its values are stored in the metadata.
macro_rules! coded {
    ($(#[$doc:meta])* $name:ident { $($value:ident = $code:literal),+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name { $($value = $code),+ }

        impl $name {
            pub const VALUES: &[$name] = &[$($name::$value),+];

            pub fn from_wire(code: i8) -> Option<$name> {
                $name::VALUES.iter().copied().find(|value| *value as i8 == code)
            }
        }
    };
}

coded! {
    /// Rules for delegation tokens and users can be stored, but no API checks them.
    ResourceType { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7 }
}
coded! {
    /// Whether a rule has the whole name of a resource, or a prefix (KIP-290).
    PatternType { Literal = 3, Prefixed = 4 }
}
coded! {
    /// What a client does with a resource.
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8, ClusterAction = 9,
        DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12, CreateTokens = 13, DescribeTokens = 14,
        TwoPhaseCommit = 15
    }
}
coded! {
    /// A rule that denies wins over all that allow.
    Permission { Deny = 2, Allow = 3 }
}

impl ResourceType {
    /// The operations that have a meaning for it.
    pub fn operations(self) -> &'static [Operation] {
        use Operation as O;
        match self {
            ResourceType::Topic => &[
                O::Read,
                O::Write,
                O::Create,
                O::Delete,
                O::Alter,
                O::Describe,
                O::DescribeConfigs,
                O::AlterConfigs,
            ],
            ResourceType::Group => &[O::Read, O::Delete, O::Describe, O::DescribeConfigs, O::AlterConfigs],
            ResourceType::Cluster => &[
                O::Create,
                O::Alter,
                O::Describe,
                O::ClusterAction,
                O::DescribeConfigs,
                O::AlterConfigs,
                O::IdempotentWrite,
            ],
            ResourceType::TransactionalId => &[O::Write, O::Describe, O::TwoPhaseCommit],
            ResourceType::DelegationToken => &[O::Describe],
            ResourceType::User => &[O::CreateTokens, O::DescribeTokens],
        }
    }
}

/// What a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

impl<'a> Resource<'a> {
    pub fn type_and_name(self) -> (ResourceType, &'a str) {
        match self {
            Resource::Topic(name) => (ResourceType::Topic, name),
            Resource::Group(name) => (ResourceType::Group, name),
            Resource::TransactionalId(name) => (ResourceType::TransactionalId, name),
            Resource::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
        }
    }
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub name: String,
    pub pattern_type: PatternType,
    /// `User:NAME`, or `User:*` for everybody.
    pub principal: String,
    /// See [`super::Hosts`].
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

impl Acl {
    /// A rule from the fields of a message; `None` if a code is not one for rules.
    pub fn from_wire(
        [resource_type, pattern_type, operation, permission]: [i8; 4],
        [name, principal, host]: [&str; 3],
    ) -> Option<Acl> {
        Some(Acl {
            resource_type: ResourceType::from_wire(resource_type)?,
            name: name.to_owned(),
            pattern_type: PatternType::from_wire(pattern_type)?,
            principal: principal.to_owned(),
            host: host.to_owned(),
            operation: Operation::from_wire(operation)?,
            permission: Permission::from_wire(permission)?,
        })
    }

    /// Whether the rule applies to the resource of its type with this name.
    pub(super) fn covers_name(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Whether both rules apply to some operation on some resource, whatever their principals and hosts are.
    pub fn overlaps(&self, other: &Acl) -> bool {
        self.resource_type == other.resource_type
            && (self.covers_name(&other.name) || other.covers_name(&self.name))
            && (self.covers_operation(other.operation) || other.covers_operation(self.operation))
    }

    /// The topics among `names` that the rule applies to.
    pub fn topics_in<'a>(&self, names: &BTreeSet<&'a str>) -> impl Iterator<Item = &'a str> {
        let first = if self.covers_name("") { "" } else { self.name.as_str() };
        let later = names.range::<str, _>((Bound::Included(first), Bound::Unbounded)).copied();
        later.take_while(|name| self.resource_type == ResourceType::Topic && self.covers_name(name))
    }

    /// Whether the rule applies to this operation. Only rules that allow imply other operations.
    pub(super) fn covers_operation(&self, operation: Operation) -> bool {
        use Operation as O;
        match (self.operation, operation) {
            (O::All, _) => true,
            (O::Read | O::Write | O::Delete | O::Alter, O::Describe)
            | (O::AlterConfigs, O::DescribeConfigs) => self.permission == Permission::Allow,
            (own, requested) => own == requested,
        }
    }
}
