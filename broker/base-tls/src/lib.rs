//! The inside of Chronik's programs, not a stable interface: TLS with Kafka's `ssl.*` settings, for servers and clients.
//! Certificates can be renewed: new connections get the new ones, and open connections stay as they are.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod build;
mod certificate;
mod jks;
mod material;
mod pem;
mod pkcs12;
mod settings;
mod trust;
mod verify;

use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use anyhow::Result;
use arc_swap::ArcSwap;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use build::Loaded;
pub use certificate::subject;
use material::Sources;
pub use settings::{KEYS, Settings};
pub use verify::explained;

pub type TlsStream<S = TcpStream> = tokio_rustls::TlsStream<S>;

/// The first byte that a TLS client sends.
pub const HANDSHAKE_BYTE: u8 = 0x16;
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Which end of its connections a program is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
    /// Both server and client. The other end always needs a certificate.
    Peer,
}

/// The TLS of one listener or client.
pub struct Tls {
    settings: Settings,
    role: Role,
    loaded: ArcSwap<Loaded>,
}

/// Omits the settings, which may contain a private key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.role)
    }
}

impl Tls {
    /// Reads the certificates.
    ///
    /// # Errors
    /// A message that names the setting or certificate, and never contains a key.
    pub fn new(settings: Settings, role: Role) -> Result<Tls> {
        let loaded = ArcSwap::from_pointee(Loaded::new(&settings, role, Sources::read(&settings)?)?);
        Ok(Tls { settings, role, loaded })
    }

    /// Reads the files again, and returns whether they have changed.
    ///
    /// # Errors
    /// If they cannot be used, for example while only one of them is replaced. The previous ones stay in use.
    pub fn reload(&self) -> Result<bool> {
        self.reload_with(&Settings::default())
    }

    /// Like [`Tls::reload`], with the `altered` keys in place of those that it was created with.
    ///
    /// # Errors
    /// As [`Tls::reload`].
    pub fn reload_with(&self, altered: &Settings) -> Result<bool> {
        let settings = self.settings.with(altered);
        let sources = Sources::read(&settings)?;
        if sources == self.loaded.load().sources {
            return Ok(false);
        }
        self.loaded.store(Arc::new(Loaded::new(&settings, self.role, sources)?));
        Ok(true)
    }

    /// Checks that the `altered` keys could be used, and changes nothing.
    ///
    /// # Errors
    /// As [`Tls::new`].
    pub fn check(&self, altered: &Settings) -> Result<()> {
        Tls::new(self.settings.with(altered), self.role).map(drop)
    }

    /// Subject, issuer and expiry of this end's certificate.
    pub fn describe(&self) -> Option<String> {
        self.loaded.load().material.chain.first().map(|own| certificate::describe(own))
    }

    /// When this end's certificate expires.
    pub fn expiry(&self) -> Option<SystemTime> {
        certificate::validity(self.loaded.load().material.chain.first()?).map(|valid| valid.end)
    }

    /// Whether it refuses clients that have no certificate.
    pub fn requires_certificate(&self) -> bool {
        self.role == Role::Peer || self.settings.client_auth().1.eq_ignore_ascii_case("required")
    }

    /// For libraries that connect by themselves. `None` for a server.
    pub fn client_config(&self) -> Option<Arc<ClientConfig>> {
        self.loaded.load().client.clone()
    }

    /// The server's side of the handshake.
    ///
    /// # Errors
    /// If it fails or takes too long.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let config = self.loaded.load().server.clone().ok_or(io::ErrorKind::Unsupported)?;
        handshake(TlsAcceptor::from(config).accept(stream)).await
    }

    /// The client's side of the handshake with the server at `address`, `host:port`.
    ///
    /// # Errors
    /// If it fails or takes too long. With TLS 1.3, only the first read tells whether the server has accepted the client.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let config = self.client_config().ok_or(io::ErrorKind::Unsupported)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        handshake(TlsConnector::from(config).connect(name, stream)).await
    }
}

async fn handshake<S>(
    work: impl Future<Output = io::Result<impl Into<TlsStream<S>>>>,
) -> io::Result<TlsStream<S>> {
    let late = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the TLS handshake took more than {HANDSHAKE_LIMIT:?}"),
        )
    };
    let result = tokio::time::timeout(HANDSHAKE_LIMIT, explained(work)).await.map_err(late)?;
    result.map(Into::into).map_err(|(e, why)| {
        let why = why.as_deref().unwrap_or("the other side has closed the connection; it may not use TLS");
        io::Error::new(e.kind(), format!("the TLS handshake failed: {why}"))
    })
}
