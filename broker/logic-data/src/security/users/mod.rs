//! Users: their SCRAM credentials, and the parts of authentication that need no cryptography.

pub mod claims;
pub mod jaas;
pub mod mapping;
pub mod messages;

use std::fmt;
use std::ops::RangeInclusive;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

/// The allowed numbers of SCRAM iterations, as in Kafka.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

/// The SCRAM mechanisms, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramMechanism {
    Sha256 = 1,
    Sha512 = 2,
}

impl ScramMechanism {
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn named(name: &str) -> Option<ScramMechanism> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    pub fn of_code(code: i8) -> Option<ScramMechanism> {
        Self::ALL.into_iter().find(|known| *known as i8 == code)
    }
}

/// What a server needs to check a password (RFC 5802).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credential {
    pub salt: Vec<u8>,
    pub iterations: u32,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

/// Omits the keys, from which passwords can be guessed.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// All credentials of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(RedBlackTreeMapSync<(String, ScramMechanism), Credential>);

impl Users {
    pub fn set(&mut self, user: &str, mechanism: ScramMechanism, credential: Option<&Credential>) {
        let key = (user.to_owned(), mechanism);
        match credential {
            Some(credential) => self.0.insert_mut(key, credential.clone()),
            None => _ = self.0.remove_mut(&key),
        }
    }

    pub fn get(&self, user: &str, mechanism: ScramMechanism) -> Option<&Credential> {
        self.0.get(&(user.to_owned(), mechanism))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, ScramMechanism, &Credential)> {
        self.0.iter().map(|((user, mechanism), credential)| (user.as_str(), *mechanism, credential))
    }
}
