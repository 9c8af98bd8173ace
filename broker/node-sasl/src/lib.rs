//! The SASL mechanisms, with their cryptography. `chronik_logic_data::security` parses their messages, and the server carries them.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod endpoint;
pub mod key_set;
pub mod oauth;
pub mod password_login;
pub mod scram;
pub mod token_login;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::security::users::{ScramMechanism, messages};

pub const PLAIN: &str = "PLAIN";
pub const OAUTHBEARER: &str = "OAUTHBEARER";

/// Why a mechanism has rejected a client. It is for the log only: it tells whether the user exists.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    #[error("the SASL message is malformed, or its authorization id names another user")]
    Malformed,
    /// The name is left out, because it may be a password in the wrong field.
    #[error("an unknown user")]
    UnknownUser,
    #[error("a wrong password for {0:?}")]
    WrongPassword(String),
    #[error("the client's nonce does not match the server's challenge")]
    WrongNonce,
    #[error("the token is not a signed JWT")]
    NotSignedJwt,
    #[error("the token is not signed with a key of sasl.oauthbearer.jwks.endpoint.url")]
    UnknownSigningKey,
    /// The token may be valid, so the client must not be told that it is wrong.
    #[error("the token cannot be checked, because sasl.oauthbearer.jwks.endpoint.url cannot be read")]
    SigningKeysUnavailable,
    /// The token is signed correctly, but one of its claims is not accepted.
    #[error("{0}")]
    Claims(String),
}

/// The SASL settings of one listener.
#[derive(Debug)]
pub struct Sasl {
    pub mechanisms: Vec<Mechanism>,
    /// How long the response to a failed authentication is delayed.
    pub failure_delay: Duration,
    /// The largest frame of a client that has not authenticated.
    pub frame_bytes_max: usize,
}

/// A mechanism that a listener offers.
pub struct Mechanism {
    pub name: String,
    pub verifier: Verifier,
    /// The time after which a client must authenticate again (KIP-368).
    pub session_max: Option<Duration>,
}

/// Shows only the name, never the passwords.
impl fmt::Debug for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// What a client's messages are checked against.
pub enum Verifier {
    /// Passwords by user.
    Plain(HashMap<String, String>),
    /// PLAIN, checked against the SCRAM credentials in the metadata, so passwords can change without a restart.
    PlainStored,
    Scram(ScramMechanism),
    OAuth(Arc<oauth::OAuth>),
}

impl Verifier {
    /// The mechanisms of the credentials in the metadata that it checks, if any.
    pub fn stored_credentials(&self) -> Option<Vec<ScramMechanism>> {
        match self {
            Verifier::PlainStored => Some(ScramMechanism::ALL.to_vec()),
            Verifier::Scram(mechanism) => Some(vec![*mechanism]),
            Verifier::Plain(_) | Verifier::OAuth(_) => None,
        }
    }
}

/// The result of a successful authentication.
pub struct AuthenticatedUser {
    pub user: String,
    /// How long the client's token is still valid.
    pub valid_for: Option<Duration>,
}

/// The server's side of one authentication.
pub struct Exchange<'a> {
    pub mechanism: &'a Mechanism,
    challenge: Option<Box<scram::Challenge>>,
}

impl Exchange<'_> {
    pub fn new(mechanism: &Mechanism) -> Exchange<'_> {
        Exchange { mechanism, challenge: None }
    }

    /// Processes a message of the client. Returns the answer and, after the last message, the user.
    ///
    /// # Errors
    /// If the client is rejected. The cause must not be sent to it.
    pub async fn step(
        &mut self,
        message: &[u8],
        image: &MetadataImage,
    ) -> Result<(String, Option<AuthenticatedUser>), AuthError> {
        let message = str::from_utf8(message).map_err(|_| AuthError::Malformed)?;

        // SCRAM takes two messages, and keeps its challenge between them. The other mechanisms take one.
        let (answer, user) = match (&self.mechanism.verifier, self.challenge.take()) {
            (Verifier::Plain(passwords), _) => {
                let (user, password) = messages::plain(message).ok_or(AuthError::Malformed)?;
                let known = passwords.get(user).map(String::as_bytes);
                let is_right = constant_time_eq(password.as_bytes(), known.unwrap_or_default());
                password_result(user, Account::of(known), is_right)?;
                (String::new(), user.to_owned())
            }
            (Verifier::PlainStored, _) => {
                let (user, password) = messages::plain(message).ok_or(AuthError::Malformed)?;
                scram::verify_password(user, password, image).await?;
                (String::new(), user.to_owned())
            }
            (Verifier::Scram(mechanism), None) => {
                let (challenge, answer) = scram::Challenge::new(*mechanism, message, image)?;
                self.challenge = Some(Box::new(challenge));
                return Ok((answer, None));
            }
            (Verifier::Scram(_), Some(challenge)) => (challenge.verify(message, image)?, challenge.user),
            (Verifier::OAuth(oauth), _) => return Ok((String::new(), Some(oauth.verify(message).await?))),
        };
        Ok((answer, Some(AuthenticatedUser { user, valid_for: None })))
    }
}

/// Whether there is a user of the name that a client has given.
#[derive(Clone, Copy)]
enum Account {
    Known,
    Unknown,
}

impl Account {
    fn of<T>(secret: Option<T>) -> Account {
        if secret.is_some() { Account::Known } else { Account::Unknown }
    }
}

/// The result of a password check. Callers do the same work for an unknown user as for a wrong password, and tell them
/// apart only here.
fn password_result(user: &str, account: Account, is_right: bool) -> Result<(), AuthError> {
    match account {
        Account::Known if is_right => Ok(()),
        Account::Known => Err(AuthError::WrongPassword(user.to_owned())),
        Account::Unknown => Err(AuthError::UnknownUser),
    }
}

/// Compares secrets in a time that does not reveal where they differ.
fn constant_time_eq(given: &[u8], secret: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    hmac::verify(&key, given, hmac::sign(&key, secret).as_ref()).is_ok()
}
