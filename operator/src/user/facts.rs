//! The input of decisions about a user. It contains passwords and keys, and therefore does not implement `Debug`.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;

use crate::broker::kafka::Account;
use crate::certificates::Authority;
use crate::dependent::{ClusterFacts, ParentDeletion, Verdict};

/// The observed state.
pub struct Facts {
    pub now: Timestamp,
    pub cluster: ClusterFacts,
    /// The name of another object that already manages this user.
    pub conflicting_object: Option<String>,
    /// If the object is being deleted: whether its namespace or CRD is, too. The finalizer must not block that.
    pub parent_deletion: Option<ParentDeletion>,
    /// `Err`: why the account could not be read from the brokers.
    pub account: Result<Account, Verdict>,
    /// `None`: the user has no authentication, or nothing was read. `Err`: what is missing to create its Secret.
    pub secret: Option<Result<SecretFacts, Verdict>>,
}

/// The Secret of a user, and what it is made from.
pub struct SecretFacts {
    /// The Secret with the name of the object, whoever owns it.
    pub stored: Option<Secret>,
    pub source: Source,
    /// The listener's `security.protocol`.
    pub protocol: &'static str,
    pub bootstrap: Option<String>,
    /// The certificate authorities that the user's clients must trust, if those of their system are not enough.
    pub trust: Option<String>,
}

/// Where the credential comes from.
pub enum Source {
    RandomPassword,
    GivenPassword(String),
    Authority { authority: Authority, validity_days: i32 },
}
