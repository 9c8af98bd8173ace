//! Turns AlterClientQuotas requests into metadata records. The cluster must have [`crate::feature_level::SECURITY_LEVEL`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kafka_protocol::error::ResponseError;

use crate::controller::{ControllerError, Intent};
use crate::metadata::MetadataRecord;
use crate::security::quota::{Entity, Kind, Name, Quotas, Rate};

// Together, these limit what a request adds to the metadata log.
const CHANGES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1024;

/// An entity as the client has sent it: names by type.
pub type Parts = BTreeMap<String, Option<String>>;

/// Changes of one entity's quotas.
#[derive(Clone, Debug)]
pub struct Change {
    pub entity: Parts,
    /// Keys and values; `None` removes a quota.
    pub values: Vec<(String, Option<f64>)>,
}

type Results = BTreeMap<Parts, Result<(), ControllerError>>;

/// Changes each entity completely or not at all.
pub fn alter(quotas: &Quotas, changes: &[Change], intent: Intent) -> (Vec<MetadataRecord>, Results) {
    let mut decided = BTreeMap::new();
    for change in changes {
        let result = if changes.len() > CHANGES_MAX {
            Err(format!("A request may change at most {CHANGES_MAX} entities."))
        } else if decided.contains_key(&change.entity) {
            Err("The request has this entity more than once.".to_owned())
        } else {
            records(quotas, change)
        };
        let result = result.map_err(|why| ControllerError::new(ResponseError::InvalidRequest, why));
        decided.insert(change.entity.clone(), result);
    }
    let records = decided.values().flatten().flatten().filter(|_| intent == Intent::Apply).cloned().collect();
    (records, decided.into_iter().map(|(entity, result)| (entity, result.map(drop))).collect())
}

fn records(quotas: &Quotas, change: &Change) -> Result<Vec<MetadataRecord>, String> {
    let entity = entity(&change.entity)?;
    let fits = |kind: &Kind| (*kind == Kind::ConnectionCreationRate) == entity.ip.is_some();
    let mut keys = BTreeSet::new();
    let mut records = Vec::new();
    for (key, value) in &change.values {
        if !keys.insert(key) {
            return Err(format!("The request changes '{key:.64}' more than once."));
        }

        match Kind::of_key(key).filter(fits) {
            Some(kind) => {
                let rate = value.map(|value| rate(kind, value)).transpose()?;
                if quotas.get(&entity, kind) != rate {
                    records.push(MetadataRecord::Quota { entity: entity.clone(), kind, rate });
                }
            }
            // As in Kafka: what is not set can be removed.
            None if value.is_none() => {}
            None => {
                let known: Vec<_> = Kind::VALUES.into_iter().filter(fits).map(Kind::key).collect();
                return Err(format!(
                    "This entity cannot have the quota '{key:.64}', only {}.",
                    known.join(", ")
                ));
            }
        }
    }
    Ok(records)
}

fn entity(parts: &Parts) -> Result<Entity, String> {
    let entity = Entity::from_wire(parts.iter().map(|(of, name)| (of.as_str(), name.as_deref())))?;
    if parts.values().flatten().any(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
        return Err(format!("A name must have 1 to {NAME_BYTES_MAX} bytes."));
    }
    match entity.names() {
        [None, None, Some(Name::Named(name))] if name.parse::<IpAddr>().is_err() => {
            Err(format!("'{name}' is not an IP address. Host names and networks cannot have quotas."))
        }
        [None, None, Some(_)] | [Some(_), _, None] | [_, Some(_), None] => Ok(entity),
        _ => Err("A quota is for a user, a client id, both of them, or an IP address alone.".to_owned()),
    }
}

fn rate(kind: Kind, value: f64) -> Result<Rate, String> {
    let key = kind.key();
    let rate = Rate::new(value).ok_or_else(|| format!("{key} must be a number above 0."))?;
    let max = match kind {
        Kind::ProducerByteRate | Kind::ConsumerByteRate => i64::MAX,
        Kind::ConnectionCreationRate => i64::from(i32::MAX),
        Kind::RequestPercentage | Kind::ControllerMutationRate => return Ok(rate),
    };
    // The tolerance is Kafka's.
    if value > max as f64 || value.fract() > 1e-6 {
        return Err(format!("{key} must be a whole number from 1 to {max}."));
    }
    Ok(rate)
}
