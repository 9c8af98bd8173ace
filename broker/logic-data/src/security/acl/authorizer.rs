//! The ACLs of a cluster, and the decision whether they allow a client's operation.
//!
//! Rules are indexed by resource and then by principal, so that a decision reads none of other resources or users.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};

use super::{
    Acl, Filter, Hosts, Operation, PatternFilter, PatternType, Permission, Resource, ResourceType, WILDCARD,
};

const EVERYBODY: &str = "User:*";

/// The settings of a broker's authorizer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Names, without `User:`.
    pub super_users: BTreeSet<String>,
    /// Whether resources without any rule are open to everybody.
    pub open_without_rules: bool,
}

impl Policy {
    pub fn standing_of(&self, user: &str) -> Standing {
        if self.super_users.contains(user) {
            Standing::SuperUser
        } else if self.open_without_rules {
            Standing::OpenWithoutRules
        } else {
            Standing::OnlyByRules
        }
    }
}

/// What a [`Policy`] means for one user. A greater value allows less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Standing {
    SuperUser,
    OpenWithoutRules,
    OnlyByRules,
}

/// A client that is subject to the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub principal: String,
    pub address: IpAddr,
    open_without_rules: bool,
}

impl Subject {
    /// `None` for a super user.
    pub fn new(user: &str, address: IpAddr, standing: Standing) -> Option<Subject> {
        (standing != Standing::SuperUser).then(|| Subject {
            principal: ["User:", user].concat(),
            address: address.to_canonical(),
            open_without_rules: standing == Standing::OpenWithoutRules,
        })
    }
}

/// Rules with their parsed hosts.
type Rules = Map<Arc<Acl>, Option<Hosts>>;
type ByPrincipal = Map<String, Rules>;
type ByName = Map<String, ByPrincipal>;

/// All rules of a cluster. No inner map is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    by_resource: Map<(ResourceType, PatternType), ByName>,
    /// A second index of the rules that allow writing to topics.
    writers: ByPrincipal,
}

impl Acls {
    pub fn insert(&mut self, acl: &Acl) {
        let shared = Arc::new(acl.clone());
        self.edit_rules(acl, |rules| rules.insert_mut(shared.clone(), Hosts::parse(&acl.host)));
    }

    pub fn remove(&mut self, acl: &Acl) {
        self.edit_rules(acl, |rules| _ = rules.remove_mut(acl));
    }

    /// Changes each set of rules in which `acl` belongs.
    fn edit_rules(&mut self, acl: &Acl, change: impl Fn(&mut Rules)) {
        let set = |principals: &mut ByPrincipal| edit(principals, &acl.principal, &change);

        edit(&mut self.by_resource, &(acl.resource_type, acl.pattern_type), |names| {
            edit(names, &acl.name, set)
        });
        if (acl.resource_type, acl.permission) == (ResourceType::Topic, Permission::Allow)
            && acl.covers_operation(Operation::Write)
        {
            set(&mut self.writers);
        }
    }

    /// All rules; those of one resource pattern together.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_resource.values().flat_map(Map::values).flat_map(rules_in)
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        let names = self.by_resource.get(&(acl.resource_type, acl.pattern_type));
        names.and_then(|names| names.get(&acl.name)?.get(&acl.principal)?.get(acl)).is_some()
    }

    /// The rules that a filter selects; those of one resource pattern together.
    pub fn select<'a>(&'a self, filter: &'a Filter) -> impl Iterator<Item = &'a Acl> {
        let exact = filter.name.as_deref().filter(|_| filter.pattern != PatternFilter::Match);
        let bound = exact.map_or(Bound::Unbounded, Bound::Included);
        let named = self.by_resource.values().flat_map(move |names| names.range::<str, _>((bound, bound)));
        named.flat_map(|(_, principals)| rules_in(principals)).filter(|acl| filter.matches(acl))
    }

    /// Decides by the rules for the name of the resource, for the wildcard, and for prefixes of the name.
    pub fn allows(&self, subject: &Subject, operation: Operation, resource: Resource<'_>) -> bool {
        let (resource_type, name) = resource.type_and_name();
        let names = |pattern| self.by_resource.get(&(resource_type, pattern));
        let literal = [name, WILDCARD].into_iter().filter_map(|name| names(PatternType::Literal)?.get(name));
        let prefixed = names(PatternType::Prefixed).into_iter().flat_map(|names| prefixes_of(name, names));

        // One rule that denies outweighs all that allow. A resource counts as having rules even if none is for this client.
        let mut has_rules = false;
        let mut allowed = false;
        for principals in literal.chain(prefixed) {
            has_rules = true;
            for acl in rules_for(subject, principals).filter(|acl| acl.covers_operation(operation)) {
                match acl.permission {
                    Permission::Deny => return false,
                    Permission::Allow => allowed = true,
                }
            }
        }
        allowed || (!has_rules && subject.open_without_rules)
    }

    /// Whether there is any name of a topic that the client may write to (KIP-679).
    pub fn allows_writing_somewhere(&self, subject: &Subject) -> bool {
        let may_write = |name: &str| self.allows(subject, Operation::Write, Resource::Topic(name));
        // No topic has this character, so only prefixes and wildcards apply to such a name.
        let may_write_below = |prefix: &str| may_write(&format!("{prefix}\0"));
        may_write_below("")
            || rules_for(subject, &self.writers).any(|acl| match acl.pattern_type {
                PatternType::Literal => may_write(&acl.name),
                PatternType::Prefixed => may_write_below(&acl.name),
            })
    }
}

/// Changes an inner map, which exists only while it has entries.
fn edit<K: Ord + Clone, L: Ord, V>(
    outer: &mut Map<K, Map<L, V>>,
    key: &K,
    change: impl FnOnce(&mut Map<L, V>),
) {
    if !outer.contains_key(key) {
        outer.insert_mut(key.clone(), Map::default());
    }
    let Some(inner) = outer.get_mut(key) else { return };
    change(inner);
    if inner.is_empty() {
        outer.remove_mut(key);
    }
}

fn rules_in(principals: &ByPrincipal) -> impl Iterator<Item = &Acl> {
    principals.values().flat_map(Map::keys).map(|acl| &**acl)
}

fn rules_for<'a>(subject: &'a Subject, principals: &'a ByPrincipal) -> impl Iterator<Item = &'a Acl> {
    let rules =
        [&*subject.principal, EVERYBODY].into_iter().filter_map(|name| principals.get(name)).flatten();
    rules
        .filter(|(_, hosts)| hosts.is_some_and(|hosts| hosts.contains(subject.address)))
        .map(|(acl, _)| &**acl)
}

/// The entries whose keys are prefixes of `name`, longest first.
fn prefixes_of<'a>(name: &'a str, names: &'a ByName) -> impl Iterator<Item = &'a ByPrincipal> {
    let mut end = Bound::Included(name);
    std::iter::from_fn(move || {
        loop {
            let (before, principals) = names.range::<str, _>((Bound::Unbounded, end)).next_back()?;
            if name.starts_with(before.as_str()) {
                end = Bound::Excluded(before.as_str());
                return Some(principals);
            }
            // A prefix that sorts before this key cannot be longer than what the key has in common with the name.
            let common = name.chars().zip(before.chars()).take_while(|(a, b)| a == b);
            end = Bound::Included(&name[..common.map(|(c, _)| c.len_utf8()).sum()]);
        }
    })
}
