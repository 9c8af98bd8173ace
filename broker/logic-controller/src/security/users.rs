//! Turns AlterUserScramCredentials requests into metadata records (KIP-554).

use std::collections::BTreeMap;

use chronik_logic_data::controller_error::ControllerError;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::security::users::{Credential, ITERATIONS, ScramMechanism};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

// Together, these keep a request within one entry of the metadata log.
const CHANGES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 512;
const SALT_BYTES_MAX: usize = 256;

/// A change of one password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub user: String,
    /// `None` if the client has named an unknown mechanism.
    pub mechanism: Option<ScramMechanism>,
    /// `None` deletes the credential.
    pub credential: Option<Credential>,
}

/// One result for each user.
pub type UserResults = BTreeMap<String, Result<(), ControllerError>>;

impl Change {
    /// Validates the change without looking at the metadata.
    ///
    /// # Errors
    /// Kafka's error for it.
    pub fn check(&self) -> Result<ScramMechanism, ControllerError> {
        let refuse = |why: String| Err(ControllerError::new(ResponseError::UnacceptableCredential, why));
        if !(1..=NAME_BYTES_MAX).contains(&self.user.len()) {
            return refuse(format!("A user's name must have 1 to {NAME_BYTES_MAX} bytes"));
        }
        let Some(mechanism) = self.mechanism else {
            let why = "The mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512";
            return Err(ControllerError::new(ResponseError::UnsupportedSaslMechanism, why));
        };
        match &self.credential {
            Some(new) if !ITERATIONS.contains(&new.iterations) => {
                refuse(format!("Iterations must be from {} to {}", ITERATIONS.start(), ITERATIONS.end()))
            }
            Some(new) if !(1..=SALT_BYTES_MAX).contains(&new.salt.len()) => {
                refuse(format!("The salt must have 1 to {SALT_BYTES_MAX} bytes"))
            }
            Some(new) if new.stored_key.is_empty() => refuse("The salted password is empty".to_owned()),
            _ => Ok(mechanism),
        }
    }

    /// The metadata record that makes this change.
    ///
    /// # Errors
    /// Kafka's error for it.
    pub fn record(&self, image: &MetadataImage) -> Result<MetadataRecord, ControllerError> {
        let user = self.user.clone();
        let mechanism = self.check()?;
        if self.credential.is_none() && image.users().get(&user, mechanism).is_none() {
            let why = format!("This user has no password for {}", mechanism.name());
            return Err(ControllerError::new(ResponseError::ResourceNotFound, why));
        }
        Ok(MetadataRecord::ScramCredential { user, mechanism, credential: self.credential.clone() })
    }
}

/// # Errors
/// If a request has too many changes.
pub fn check_count(changes: usize) -> Result<(), ControllerError> {
    if changes <= CHANGES_MAX {
        return Ok(());
    }
    let why = format!("A request may change at most {CHANGES_MAX} users");
    Err(ControllerError::new(ResponseError::PolicyViolation, why))
}

/// Decides on a client's request. As in Kafka, it may name a user only once, even with different mechanisms.
pub fn alter(image: &MetadataImage, changes: &[Change]) -> (Vec<MetadataRecord>, UserResults) {
    let mut decided: BTreeMap<&str, Result<MetadataRecord, ControllerError>> = BTreeMap::new();
    for change in changes {
        let result = match decided.get(change.user.as_str()) {
            Some(Err(_)) => continue,
            Some(Ok(_)) => {
                let why = "The request changes this user more than once; send one for each mechanism";
                Err(ControllerError::new(ResponseError::DuplicateResource, why))
            }
            None => change.record(image),
        };
        decided.insert(&change.user, result);
    }
    let records = decided.values().flatten().cloned().collect();
    (records, decided.into_iter().map(|(user, result)| (user.to_owned(), result.map(drop))).collect())
}
