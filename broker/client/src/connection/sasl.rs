//! Authenticates a connection, and does so again before its session expires (KIP-368).

use std::time::{Duration, Instant};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::{Connection, RequestVersion};
use crate::error::{ClientError, check};
use crate::transport::Login;

impl Connection {
    pub(super) async fn authenticate_if_due(&mut self) -> Result<(), ClientError> {
        let Some((mut login, _)) = self.login.take_if(|(_, due)| *due <= Instant::now()) else {
            return Ok(());
        };
        let lifetime = Box::pin(self.authenticate(&mut *login)).await.inspect_err(|_| self.broken = true)?;
        let due = Instant::now().checked_add(lifetime / 2).filter(|_| !lifetime.is_zero());
        self.login = due.map(|due| (login, due));
        Ok(())
    }

    /// Returns the lifetime of the session, or zero.
    async fn authenticate(&mut self, login: &mut dyn Login) -> Result<Duration, ClientError> {
        let what = format!("authenticate to {} with {}", self.address, login.mechanism());
        let mut message = login.begin().await.map_err(|why| ClientError::Connect {
            address: self.address.clone(),
            source: std::io::Error::other(why),
        })?;
        self.agree_on_mechanism(login.mechanism(), &what).await?;

        // The mechanism decides how many messages it takes.
        loop {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = self.call_now(SaslAuthenticateRequest::SUPPORTED, &request).await?;
            check(response.error_code, response.error_message.as_deref(), || what.clone())?;

            message = match login.step(&String::from_utf8_lossy(&response.auth_bytes)) {
                Ok(Some(next)) => next,
                Ok(None) => {
                    return Ok(Duration::from_millis(response.session_lifetime_ms.try_into().unwrap_or(0)));
                }
                Err(why) => {
                    return Err(ClientError::Malformed {
                        address: self.address.clone(),
                        what: why.to_owned(),
                    });
                }
            };
        }
    }

    /// Sends the handshake. Its response has no error message, so a refusal gets a hint on what to configure.
    async fn agree_on_mechanism(&mut self, mechanism: &'static str, what: &str) -> Result<(), ClientError> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
        let response = self.call_now(SaslHandshakeRequest::SUPPORTED, &handshake).await?;

        let offered: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
        let hint = if response.error_code == ResponseError::IllegalSaslState.code() {
            "this listener has no SASL; check security.protocol".to_owned()
        } else {
            format!("set sasl.mechanism to one of {}", offered.join(", "))
        };
        Ok(check(response.error_code, Some(&hint), || what.to_owned())?)
    }
}
