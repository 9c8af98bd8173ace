//! Rejects SaslHandshake (17) and SaslAuthenticate (36) outside of an authentication. During one, `net/authentication`
//! answers them.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};

use crate::api::{Api, ApiKey, Close, Reply, Request, Serve, text};

pub const HANDSHAKE: Api = Api { key: ApiKey::SaslHandshake, min: 0, max: 1, serve: Serve::Call(handshake) };
pub const AUTHENTICATE: Api =
    Api { key: ApiKey::SaslAuthenticate, min: 0, max: 2, serve: Serve::Call(authenticate) };

fn refusal(request: &Request) -> i16 {
    let code = ResponseError::IllegalSaslState.code();
    request.broker.metrics.error(request.head.api_key, code);
    code
}

fn handshake(request: Request) -> Result<Reply, Close> {
    let response = SaslHandshakeResponse::default().with_error_code(refusal(&request));
    request.reply(&response)
}

fn authenticate(request: Request) -> Result<Reply, Close> {
    let response = SaslAuthenticateResponse::default().with_error_code(refusal(&request)).with_error_message(
        Some(text("This listener does not use SASL, or the client has already authenticated")),
    );
    request.reply(&response)
}
