//! What the controller shares with brokers and tools. Its decisions are in `chronik-controller`.

mod error;
mod layout;
mod level;
mod reports;

pub use error::ControllerError;
pub use layout::{Host, Layout};
pub use level::{FEATURE_NAME, require_level};
pub use reports::{AckChange, IsrChange, LogEnd, LogReport, Withdrawal};
