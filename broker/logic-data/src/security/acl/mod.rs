//! Access control lists: rules that allow or deny a user an operation on resources, evaluated as in Kafka's
//! StandardAuthorizer.

mod authorizer;
mod filter;
mod hosts;
mod rule;
#[cfg(test)]
mod tests;

pub use authorizer::{Acls, Policy, Standing, Subject};
pub use filter::{Filter, PatternFilter};
pub use hosts::Hosts;
pub use rule::{
    ANY, Acl, CLUSTER_NAME, Operation, PatternType, Permission, Resource, ResourceType, WILDCARD,
};
