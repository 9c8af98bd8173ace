//! Checks of the fields of heartbeats.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::Refusal;

pub(in super::super) fn invalid(message: &str) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, message)
}

pub(in super::super) fn check_not_blank(text: Option<&StrBytes>, what: &str) -> Result<(), Refusal> {
    match text {
        Some(text) if text.trim().is_empty() => Err(invalid(&format!("{what} can't be empty."))),
        _ => Ok(()),
    }
}
