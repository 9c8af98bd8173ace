//! Whom a quota is for, and what it limits (KIP-546).

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The types of an entity's parts in the protocol, in the order of [`Entity::names`].
pub(super) const TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// What a quota limits. The names of the values are stored in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// Bytes of Produce requests per second and broker.
    ProducerByteRate,
    /// Bytes of Fetch responses per second and broker.
    ConsumerByteRate,
    /// Percent of the time of one thread, per broker.
    RequestPercentage,
    /// Partitions created or deleted per second.
    ControllerMutationRate,
    /// New connections per second and broker. The only quota for addresses.
    ConnectionCreationRate,
}

impl Kind {
    pub const VALUES: [Kind; 5] = [
        Kind::ProducerByteRate,
        Kind::ConsumerByteRate,
        Kind::RequestPercentage,
        Kind::ControllerMutationRate,
        Kind::ConnectionCreationRate,
    ];

    /// Kafka's name.
    pub fn key(self) -> &'static str {
        match self {
            Kind::ProducerByteRate => "producer_byte_rate",
            Kind::ConsumerByteRate => "consumer_byte_rate",
            Kind::RequestPercentage => "request_percentage",
            Kind::ControllerMutationRate => "controller_mutation_rate",
            Kind::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    pub fn of_key(key: &str) -> Option<Kind> {
        Kind::VALUES.into_iter().find(|kind| kind.key() == key)
    }
}

/// A user, a client id or an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Name {
    /// Every user, client id or address that has no quota of its own.
    Default,
    Named(String),
}

impl Name {
    /// The name as the protocol has it: `None` for the default.
    pub fn text(&self) -> Option<&str> {
        match self {
            Name::Default => None,
            Name::Named(name) => Some(name),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text().unwrap_or("<default>"))
    }
}

/// A user, a client id, both, or an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Entity {
    pub user: Option<Name>,
    pub client_id: Option<Name>,
    pub ip: Option<Name>,
}

impl Entity {
    /// All clients of this user together.
    pub fn of_user(name: &str) -> Entity {
        Entity { user: Some(Name::Named(name.to_owned())), ..Entity::default() }
    }

    /// Reads types and names. If a type is repeated, the last name counts, as in Kafka. An address gets its shortest form.
    ///
    /// # Errors
    /// If a type is unknown.
    pub fn from_wire<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Entity, String> {
        let mut names = [None, None, None];
        for (entity_type, name) in parts {
            names[type_index(entity_type)?] =
                Some(name.map_or(Name::Default, |name| Name::Named(name.to_owned())));
        }
        let [user, client_id, mut ip] = names;
        if let Some(Name::Named(name)) = &mut ip
            && let Ok(address) = name.parse::<IpAddr>()
        {
            *name = address.to_canonical().to_string();
        }
        Ok(Entity { user, client_id, ip })
    }

    /// The user, the client id and the address.
    pub fn names(&self) -> [Option<&Name>; 3] {
        [&self.user, &self.client_id, &self.ip].map(Option::as_ref)
    }

    /// Types and names, for the protocol.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &Name)> {
        TYPES.into_iter().zip(self.names()).filter_map(|(entity_type, name)| Some((entity_type, name?)))
    }
}

/// The position in [`TYPES`].
pub(super) fn type_index(entity_type: &str) -> Result<usize, String> {
    let index = TYPES.iter().position(|known| *known == entity_type);
    index.ok_or_else(|| format!("The entity type '{entity_type:.64}' is not one of {}.", TYPES.join(", ")))
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.parts().map(|(entity_type, name)| format!("{entity_type} {name}")).collect();
        f.write_str(&parts.join(", "))
    }
}
