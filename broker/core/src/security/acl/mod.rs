//! Access control lists: rules that allow or deny a user an operation on resources, judged like Kafka's StandardAuthorizer.

mod filter;
mod hosts;
mod judge;
mod rule;
#[cfg(test)]
mod tests;

pub use filter::{Filter, PatternFilter};
pub use hosts::Hosts;
pub use judge::{Acls, Policy, Standing, Subject};
pub use rule::{
    ANY, Acl, CLUSTER_NAME, Operation, PatternType, Permission, Resource, ResourceType, WILDCARD,
};
