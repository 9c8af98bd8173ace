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
