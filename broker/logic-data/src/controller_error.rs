//! Why the controller rejects a request.

use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Kafka's error for the client, and a message that names the cause.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
#[error("{message}")]
pub struct ControllerError {
    #[serde(with = "number")]
    pub code: ResponseError,
    pub message: String,
}

impl ControllerError {
    /// Whether the next controller may accept the request: this one is not active, or stops because its disk has failed.
    pub fn is_for_next_controller(&self) -> bool {
        matches!(self.code, ResponseError::NotController | ResponseError::KafkaStorageError)
    }

    pub fn new(code: ResponseError, message: impl Into<String>) -> ControllerError {
        ControllerError { code, message: message.into() }
    }
}

/// Serializes an error as its Kafka error code, for messages between brokers.
mod number {
    use kafka_protocol::error::{ParseResponseErrorCode, ResponseError};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(code: &ResponseError, serializer: S) -> Result<S::Ok, S::Error> {
        code.code().serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ResponseError, D::Error> {
        Ok(i16::deserialize(deserializer)?.err().unwrap_or(ResponseError::UnknownServerError))
    }
}
