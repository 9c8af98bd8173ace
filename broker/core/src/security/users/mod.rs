//! The SCRAM credentials of users.

use std::fmt;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramMechanism {
    Sha256,
    Sha512,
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

/// Without the keys, from which passwords can be guessed.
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

    pub fn iter(&self) -> impl Iterator<Item = (&str, ScramMechanism, &Credential)> {
        self.0.iter().map(|((user, mechanism), credential)| (user.as_str(), *mechanism, credential))
    }
}
