//! The parts of the controller that brokers and tools use, too: its errors, the reports of brokers, the placement of
//! replicas, and changes of ACLs, quotas and users. All other decisions are in `chronik-controller`.

pub mod acls;
mod layout;
mod level;
pub mod quotas;
mod reports;
pub mod users;

pub use layout::{Assignment, COUNT_GAINS, Conflict, Host, Layout, led_by};
pub use level::{FEATURE_NAME, require_level};
pub use reports::{AckChange, IsrChange, LogEnd, LogReport, Withdrawal};

pub use crate::controller_error::ControllerError;

/// What a request wants done with its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Apply,
    /// The results are the same, but there are no records.
    ValidateOnly,
}

impl Intent {
    /// From the field that Kafka's requests have for it.
    pub fn from_validate_only(validate_only: bool) -> Intent {
        if validate_only { Intent::ValidateOnly } else { Intent::Apply }
    }
}
