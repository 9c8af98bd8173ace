//! Error responses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use chronik_logic_controller::ControllerError;
use kafka_protocol::error::ResponseError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a request has failed.
#[derive(Debug, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{error}")]
pub struct Failure {
    #[serde(skip)]
    pub status: StatusCode,
    pub error: String,
}

impl Failure {
    pub fn new(status: StatusCode, why: impl Into<String>) -> Failure {
        Failure { status, error: why.into() }
    }

    pub fn no_broker(id: &str) -> Failure {
        Failure::new(StatusCode::NOT_FOUND, format!("no broker {id:?} is registered"))
    }

    pub fn no_topic(name: &str) -> Failure {
        Failure::new(StatusCode::NOT_FOUND, format!("there is no topic {name:?}"))
    }
}

impl From<ControllerError> for Failure {
    fn from(e: ControllerError) -> Failure {
        use ResponseError::*;
        let status = match e.code {
            InvalidRequest | InvalidTopicException => StatusCode::BAD_REQUEST,
            BrokerIdNotRegistered | ResourceNotFound | UnknownTopicId => StatusCode::NOT_FOUND,
            TopicAlreadyExists | InvalidReplicationFactor => StatusCode::CONFLICT,
            OperationNotAttempted | PolicyViolation | UnsupportedVersion => StatusCode::CONFLICT,
            ElectionNotNeeded | EligibleLeadersNotAvailable => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failure::new(status, e.message)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
