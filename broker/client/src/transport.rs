//! The layer between TCP and Kafka's protocol. Programs bring their own TLS and SASL, so that this crate needs no cryptography.

use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connection, encrypted or not.
pub trait Stream: Any + AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: Any + AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for T {}

/// A handshake in progress.
pub type Opening<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// The first message of SASL, which may need a token from elsewhere; or why there is none.
pub type Beginning<'a> = Pin<Box<dyn Future<Output = Result<String, String>> + Send + 'a>>;

/// Prepares new connections.
pub trait Transport: Debug + Send + Sync {
    /// Prepares a connection, for example by a TLS handshake. `address` is the server's `host:port`.
    fn open<'a>(&'a self, address: &'a str, stream: TcpStream) -> Opening<'a>;

    /// How a new connection authenticates, if it uses SASL.
    fn login(&self) -> Option<Box<dyn Login>> {
        None
    }
}

/// The client's side of a SASL mechanism.
pub trait Login: Debug + Send + Sync {
    fn mechanism(&self) -> &'static str;

    /// The first message of a new exchange.
    fn begin(&mut self) -> Beginning<'_>;

    /// The next message after an answer of the server; `None` at the end.
    ///
    /// # Errors
    /// What is wrong with the answer.
    fn step(&mut self, answer: &str) -> Result<Option<String>, &'static str>;
}

/// No encryption.
#[derive(Debug)]
pub struct Plaintext;

impl Transport for Plaintext {
    fn open<'a>(&'a self, _: &'a str, stream: TcpStream) -> Opening<'a> {
        Box::pin(async { Ok(Box::new(stream) as Box<dyn Stream>) })
    }
}
