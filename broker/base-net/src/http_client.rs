//! HTTP requests with this project's TLS, a limit for the response, and errors that name their cause.

use std::error::Error as _;

use bytes::{Bytes, BytesMut};
use chronik_base_tls::Tls;
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode};
use rustls::{ClientConfig, RootCertStore};

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot connect: {0}")]
    Connect(String),
    #[error("the response has more than {0} bytes")]
    TooLong(usize),
    #[error("{0}")]
    Failed(String),
}

impl From<reqwest::Error> for HttpError {
    /// Only the first cause: the errors around it name layers of the library, and the URL, which may contain a secret.
    fn from(e: reqwest::Error) -> HttpError {
        let e = e.without_url();
        let cause = std::iter::successors(e.source(), |&cause| cause.source()).last();
        let why = cause.map_or_else(|| e.to_string(), ToString::to_string);
        if e.is_connect() { HttpError::Connect(why) } else { HttpError::Failed(why) }
    }
}

/// A client for third-party servers. Uses the proxy of the environment, and follows redirects. Without `tls`, it trusts
/// no server.
pub fn external(tls: Option<&Tls>) -> ClientBuilder {
    let config = tls.and_then(Tls::client_config).map_or_else(trusting_nobody, |config| (*config).clone());
    Client::builder().tls_backend_preconfigured(config).user_agent("chronik").referer(false)
}

fn trusting_nobody() -> ClientConfig {
    ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the default provider supports the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

/// A client for the admin servers of brokers. It uses no proxy and follows no redirect, so that the token goes nowhere else.
pub fn internal(tls: Option<&Tls>) -> ClientBuilder {
    external(tls).no_proxy().redirect(Policy::none())
}

/// Returns the status and the body of the response.
///
/// # Errors
/// If there is no complete response, or its body has more than `bytes_max`.
pub async fn send(request: RequestBuilder, bytes_max: usize) -> Result<(StatusCode, Bytes), HttpError> {
    let mut response = chronik_base_tls::explained(request.send()).await.map_err(|(e, why)| match why {
        Some(why) => HttpError::Connect(format!("the TLS handshake failed: {why}")),
        None => e.into(),
    })?;
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(HttpError::TooLong(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), body.freeze()))
}
