//! The quotas of a cluster, and which of them applies to a client.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::net::IpAddr;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::{Entity, Kind, Limit, Name};

/// The value of a quota: finite and above 0. It is stored as text, because numbers of JSON are not read back exactly.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate(f64);

impl Eq for Rate {}

impl Rate {
    pub fn new(value: f64) -> Option<Rate> {
        (value.is_finite() && value > 0.0).then_some(Rate(value))
    }

    pub fn get(self) -> f64 {
        self.0
    }
}

impl TryFrom<String> for Rate {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Rate, Self::Error> {
        text.parse().ok().and_then(Rate::new).ok_or("a quota must be a number above 0")
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> String {
        format!("{:?}", rate.0)
    }
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quotas(RedBlackTreeMapSync<Entity, BTreeMap<Kind, Rate>>);

impl Quotas {
    pub fn set(&mut self, entity: &Entity, kind: Kind, rate: Option<Rate>) {
        let mut rates = self.0.get(entity).cloned().unwrap_or_default();
        rates.remove(&kind);
        rates.extend(rate.map(|rate| (kind, rate)));
        if rates.is_empty() {
            self.0.remove_mut(entity);
        } else {
            self.0.insert_mut(entity.clone(), rates);
        }
    }

    pub fn get(&self, entity: &Entity, kind: Kind) -> Option<Rate> {
        self.0.get(entity)?.get(&kind).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &BTreeMap<Kind, Rate>)> {
        self.0.iter()
    }

    /// The limits of a client, at most one of each kind. The user decides before the client id, a name before the default,
    /// and the default before an entity without that part. Clients must not be able to predict `hasher`.
    pub fn of_client(&self, user: &str, client_id: &str, hasher: &impl BuildHasher) -> Vec<Limit> {
        let choices = |name: &str| [Some(Name::Named(name.to_owned())), Some(Name::Default), None];
        let of_user = |user: Option<Name>| {
            choices(client_id).map(|client_id| Entity { user: user.clone(), client_id, ip: None })
        };
        let entities = choices(user).map(of_user);
        Kind::VALUES
            .into_iter()
            .filter_map(|kind| self.first(entities.as_flattened(), kind, hasher))
            .collect()
    }

    /// The limit for new connections from an address.
    pub fn of_address(&self, address: IpAddr, hasher: &impl BuildHasher) -> Option<Limit> {
        let names = [Name::Named(address.to_canonical().to_string()), Name::Default];
        let entities = names.map(|name| Entity { ip: Some(name), ..Entity::default() });
        self.first(&entities, Kind::ConnectionCreationRate, hasher)
    }

    /// `entities` are in the order of precedence, so the first one has all names of the client.
    fn first(&self, entities: &[Entity], kind: Kind, hasher: &impl BuildHasher) -> Option<Limit> {
        let (entity, rate) = entities.iter().find_map(|entity| Some((entity, self.get(entity, kind)?)))?;
        let parts = entity.names();
        let own = entities.first()?.names();
        // Clients share a bucket if they agree in the parts that the entity has.
        let sharing = [0, 1, 2].map(|at| parts[at].and(own[at]));
        let [bucket, common_bucket] = [sharing, parts].map(|names| hasher.hash_one((kind, names)));
        Some(Limit { kind, per_second: rate.get(), bucket, common_bucket })
    }
}
