//! What the conditions of an object say.

use crate::broker::kafka::KafkaError;

/// The reason of the condition Ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    Synced,
    /// The topic is being created. This is written to the status first: if the response gets lost, the topic is
    /// recognized as created by this object.
    Creating,
    /// Changes are being applied.
    Applying,
    ClusterMissing,
    ClusterNotReady,
    ClusterPaused,
    UnknownWalProfile,
    /// The topic is ready, but one of its leader racks has no broker.
    UnknownLeaderRack,
    TopicExists,
    Conflict,
    TooManyPartitions,
    Reassigning,
    TooFewBrokers,
    TooFewInSync,
    DeletionProtected,
    ReservedName,
    InvalidRule,
    AuthorizationDisabled,
    NoListener,
    SecretMissing,
    SecretTaken,
    Refused,
    BrokerUnreachable,
    Mirroring,
    Paused,
    Promoting,
    Promoted,
    LinkFailing,
    SourceMissing,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Reason::Synced => "Synced",
            Reason::Creating => "Creating",
            Reason::Applying => "Applying",
            Reason::ClusterMissing => "ClusterMissing",
            Reason::ClusterNotReady => "ClusterNotReady",
            Reason::ClusterPaused => "ClusterPaused",
            Reason::UnknownWalProfile => "UnknownWalProfile",
            Reason::UnknownLeaderRack => "UnknownLeaderRack",
            Reason::TopicExists => "TopicExists",
            Reason::Conflict => "Conflict",
            Reason::TooManyPartitions => "TooManyPartitions",
            Reason::Reassigning => "Reassigning",
            Reason::TooFewBrokers => "TooFewBrokers",
            Reason::TooFewInSync => "TooFewInSync",
            Reason::DeletionProtected => "DeletionProtected",
            Reason::ReservedName => "ReservedName",
            Reason::InvalidRule => "InvalidRule",
            Reason::AuthorizationDisabled => "AuthorizationDisabled",
            Reason::NoListener => "NoListener",
            Reason::SecretMissing => "SecretMissing",
            Reason::SecretTaken => "SecretTaken",
            Reason::Refused => "Refused",
            Reason::BrokerUnreachable => "BrokerUnreachable",
            Reason::Mirroring => "Mirroring",
            Reason::Paused => "Paused",
            Reason::Promoting => "Promoting",
            Reason::Promoted => "Promoted",
            Reason::LinkFailing => "LinkFailing",
            Reason::SourceMissing => "SourceMissing",
        }
    }

    /// Whether the brokers could not be queried, so that the last known state may still be true.
    pub fn is_unobserved(self) -> bool {
        use Reason::{BrokerUnreachable, ClusterMissing, ClusterNotReady};
        matches!(self, ClusterMissing | ClusterNotReady | BrokerUnreachable)
    }
}

/// Reason and message of the conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub reason: Reason,
    pub message: String,
}

impl Verdict {
    pub fn new(reason: Reason, message: impl Into<String>) -> Verdict {
        Verdict { reason, message: message.into() }
    }

    pub fn is_ready(&self) -> bool {
        matches!(
            self.reason,
            Reason::Synced
                | Reason::UnknownLeaderRack
                | Reason::Mirroring
                | Reason::Paused
                | Reason::Promoted
        )
    }
}

impl From<KafkaError> for Verdict {
    fn from(error: KafkaError) -> Verdict {
        match error {
            KafkaError::Unreachable(why) => Verdict::new(Reason::BrokerUnreachable, why),
            KafkaError::Refused(refusal) => Verdict::new(Reason::Refused, refusal.to_string()),
        }
    }
}

/// A number with its noun.
pub fn plural(count: i32, what: &str) -> String {
    match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    }
}
