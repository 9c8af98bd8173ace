//! What lies between TCP and Kafka's protocol. Programs bring their own TLS, so that this crate needs no cryptography.

use std::fmt::Debug;
use std::io;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connection, encrypted or not.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for T {}

/// A handshake in progress.
pub type Opening<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// Prepares new connections.
pub trait Transport: Debug + Send + Sync {
    /// `address` is the server's `host:port`.
    fn open<'a>(&'a self, address: &'a str, stream: TcpStream) -> Opening<'a>;
}

/// No encryption.
#[derive(Debug)]
pub struct Plaintext;

impl Transport for Plaintext {
    fn open<'a>(&'a self, _: &'a str, stream: TcpStream) -> Opening<'a> {
        Box::pin(async { Ok(Box::new(stream) as Box<dyn Stream>) })
    }
}
