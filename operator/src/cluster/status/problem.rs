//! What the conditions Ready and Degraded are made of.

/// One problem, for the conditions Ready and Degraded.
pub struct Problem {
    pub reason: &'static str,
    /// The cause and, if a user has to do something, the next step.
    pub message: String,
    /// Whether the cluster is not Ready because of it.
    pub unready: bool,
    /// Whether a user has to do something. Then it is part of the condition Degraded.
    pub needs_action: bool,
}

impl Problem {
    /// Keeps the cluster from being ready, but goes away by itself.
    pub fn transient(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: true, needs_action: false }
    }

    /// Keeps the cluster from being ready until a user does something.
    pub fn severe(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: true, needs_action: true }
    }

    /// The cluster is ready, but a user has to do something.
    pub fn latent(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: false, needs_action: true }
    }
}
