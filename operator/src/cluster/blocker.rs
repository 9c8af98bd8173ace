//! Why a cluster cannot be reconciled.

/// Why nothing can be applied: reason and message of the condition Ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    pub reason: &'static str,
    pub message: String,
}
