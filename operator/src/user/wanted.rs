//! What a ChronikUser asks for, in the brokers' terms.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::security::acl::{
    Acl, CLUSTER_NAME, Hosts, Operation, PatternType, Permission, ResourceType, WILDCARD,
};
use chronik_logic_data::security::quota::Kind;
use chronik_logic_data::security::users::ScramMechanism;
use kube::ResourceExt;

use crate::broker::kafka::principal;
use crate::crd::cluster::{AuthenticationType, Listener};
use crate::crd::user::{
    CredentialType, RuleOperation, RulePattern, RuleResourceType, RuleType, UserAuthentication,
};
use crate::crd::{ChronikCluster, ChronikUser};
use crate::dependent::{Dependent, Reason, Verdict};

/// The name for SCRAM, or the common name of the certificate.
pub fn name(object: &ChronikUser) -> String {
    object.spec.user_name.clone().unwrap_or_else(|| object.name_any())
}

/// `None`: the object does not manage passwords.
pub fn mechanism(object: &ChronikUser) -> Option<ScramMechanism> {
    match object.spec.authentication.as_ref()?.kind {
        CredentialType::ScramSha512 => Some(ScramMechanism::Sha512),
        CredentialType::ScramSha256 => Some(ScramMechanism::Sha256),
        CredentialType::Tls => None,
    }
}

/// The listener that the Secret is for.
pub fn listener<'a>(by: &UserAuthentication, cluster: &'a ChronikCluster) -> Result<&'a Listener, Verdict> {
    let (kind, written) = match by.kind {
        CredentialType::ScramSha512 => (AuthenticationType::ScramSha512, "scram-sha-512"),
        CredentialType::ScramSha256 => (AuthenticationType::ScramSha256, "scram-sha-256"),
        CredentialType::Tls => (AuthenticationType::Tls, "tls, without caSecretName"),
    };
    let fits = |listener: &&Listener| {
        listener.authentication.as_ref().is_some_and(|has| has.kind == kind && has.ca_secret_name.is_none())
            && by.listener.as_ref().is_none_or(|name| *name == listener.name)
    };

    // One with TLS is preferred.
    let best = cluster.spec.listeners.iter().filter(fits).min_by_key(|listener| listener.tls.is_none());
    best.ok_or_else(|| {
        let named = by.listener.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        let why = format!(
            "the cluster {} has no listener{named} with authentication of type {written}. \
             Add one to its spec.listeners",
            cluster.name_any()
        );
        Verdict::new(Reason::NoListener, why)
    })
}

/// Converts all rules or none: without an invalid rule that denies, the others would allow too much.
pub fn acls(object: &ChronikUser) -> Result<BTreeSet<Acl>, Verdict> {
    let mut acls = BTreeSet::new();
    for (index, rule) in object.spec.acls.iter().enumerate() {
        let host = rule.host.as_deref().unwrap_or(WILDCARD);
        if Hosts::parse(host).is_none() {
            let why = format!(
                "no rule is changed until spec.acls[{index}].host is an IP address or a network such as 10.0.0.0/8; it is {host}"
            );
            return Err(Verdict::new(Reason::InvalidRule, why));
        }

        acls.extend(rule.operations.iter().map(|listed| Acl {
            resource_type: match rule.resource.kind {
                RuleResourceType::Topic => ResourceType::Topic,
                RuleResourceType::Group => ResourceType::Group,
                RuleResourceType::TransactionalId => ResourceType::TransactionalId,
                RuleResourceType::Cluster => ResourceType::Cluster,
            },
            name: rule.resource.name.as_deref().unwrap_or(CLUSTER_NAME).to_string(),
            pattern_type: match rule.resource.pattern_type {
                RulePattern::Literal => PatternType::Literal,
                RulePattern::Prefix => PatternType::Prefixed,
            },
            principal: principal(&object.managed_name()),
            host: host.to_string(),
            operation: operation(*listed),
            permission: match rule.kind {
                RuleType::Allow => Permission::Allow,
                RuleType::Deny => Permission::Deny,
            },
        }));
    }
    Ok(acls)
}

fn operation(listed: RuleOperation) -> Operation {
    match listed {
        RuleOperation::All => Operation::All,
        RuleOperation::Read => Operation::Read,
        RuleOperation::Write => Operation::Write,
        RuleOperation::Create => Operation::Create,
        RuleOperation::Delete => Operation::Delete,
        RuleOperation::Alter => Operation::Alter,
        RuleOperation::Describe => Operation::Describe,
        RuleOperation::ClusterAction => Operation::ClusterAction,
        RuleOperation::DescribeConfigs => Operation::DescribeConfigs,
        RuleOperation::AlterConfigs => Operation::AlterConfigs,
        RuleOperation::IdempotentWrite => Operation::IdempotentWrite,
    }
}

pub fn quotas(object: &ChronikUser) -> BTreeMap<Kind, f64> {
    let quotas = object.spec.quotas.unwrap_or_default();
    let all = [
        (Kind::ProducerByteRate, quotas.producer_byte_rate.map(|rate| rate as f64)),
        (Kind::ConsumerByteRate, quotas.consumer_byte_rate.map(|rate| rate as f64)),
        (Kind::RequestPercentage, quotas.request_percentage),
        (Kind::ControllerMutationRate, quotas.controller_mutation_rate),
    ];
    all.into_iter().filter_map(|(kind, value)| Some((kind, value?))).collect()
}
