//! Opens the generator's connections. The tools' client does the handshakes of TLS and SASL, and then hands the socket over.

use std::any::Any;
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_tls::TlsStream;
use chronik_client::{Connection, Transport};
use tokio::runtime::Runtime;

use super::wire::Wire;
use crate::cli::ClientConfig;

/// The size of each producer's input buffer. A Produce response has less than 200 bytes.
const INPUT_BYTES: usize = 4096;

/// How producers connect.
pub enum Dialer<'a> {
    /// Nothing is sent before the first Produce request.
    Plaintext,
    /// With TLS, SASL or both.
    Secured(&'a Runtime, Arc<dyn Transport>),
}

impl<'a> Dialer<'a> {
    pub(super) fn new(config: &ClientConfig, runtime: &'a Runtime) -> anyhow::Result<Self> {
        let transport = config.transport(config.uses_tls).map_err(anyhow::Error::msg)?;
        let is_secured = config.uses_tls || transport.login().is_some();
        Ok(if is_secured { Self::Secured(runtime, transport) } else { Self::Plaintext })
    }

    /// Connects to `address`. The time limit `within` applies to each step separately.
    pub(super) fn connect(&self, address: &str, within: Duration) -> io::Result<Wire> {
        let Self::Secured(runtime, transport) = self else { return plaintext(address, within) };
        let connected = runtime.block_on(Connection::connect_with(address, within, &**transport));
        let stream: Box<dyn Any> = connected.map_err(io::Error::other)?.into_stream();
        let encrypted = match stream.downcast::<tokio::net::TcpStream>() {
            Ok(socket) => return Wire::new(socket.into_std()?, INPUT_BYTES),
            Err(other) => other.downcast::<TlsStream>().map(|boxed| *boxed),
        };
        let Ok(TlsStream::Client(encrypted)) = encrypted else {
            return Err(io::Error::other("the connection is neither TCP nor TLS"));
        };
        let (socket, tls) = encrypted.into_inner();
        Ok(Wire::new(socket.into_std()?, INPUT_BYTES)?.with_tls(tls))
    }
}

fn plaintext(address: &str, within: Duration) -> io::Result<Wire> {
    let mut refused = io::Error::other("no such host");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, within) {
            Ok(stream) => return Wire::new(stream, INPUT_BYTES),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}
