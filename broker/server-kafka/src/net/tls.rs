//! The TLS handshake with a client.

use std::time::Duration;

use chronik_base_logging::LineLimit;
use chronik_base_tls::{Tls, TlsStream};
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_node_audit::{Actor, AuditLog, Event, Kind, Outcome};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::broker::{Broker, ConnectionInfo};

/// The time limit for a connection's first byte. Without it, an unauthenticated client could hold a connection for
/// `connections.max.idle.ms`.
const FIRST_BYTE_LIMIT: Duration = Duration::from_secs(10);

static FAILURES: LineLimit = LineLimit::new();

/// Performs the TLS handshake. `None` if it fails, which is logged and counted.
pub async fn accept(
    tls: &Tls,
    stream: TcpStream,
    listener: &str,
    metrics: &Metrics,
    audit: &AuditLog,
) -> Option<Box<TlsStream>> {
    let from = stream.peer_addr().ok()?.ip().to_canonical();
    // Until the first byte, a connection needs no memory for TLS.
    let why = match timeout(FIRST_BYTE_LIMIT, stream.peek(&mut [0])).await {
        // Closed without a byte, as by the health check of a load balancer: not a failure.
        Ok(Ok(0) | Err(_)) => return None,
        Ok(Ok(_)) => match Box::pin(tls.accept(stream)).await {
            Ok(stream) => return Some(Box::new(stream)),
            Err(e) => e.to_string(),
        },
        Err(_) => format!("no TLS handshake began within {FIRST_BYTE_LIMIT:?}"),
    };

    metrics.network.tls_failures.inc();
    audit.record(|| {
        Event::new(Kind::Authentication, Actor::at(from, listener), "TLS").ended(Outcome::Failed, &why)
    });
    if let Some(line) =
        FAILURES.admit(|| format!("connection closed: {why} from={from} listener={listener:?}"))
    {
        tracing::info!("{line}");
    }
    None
}

/// Why a client's certificate names no user.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot read the subject of the client certificate: {0}")]
    Unreadable(std::io::Error),
    #[error("ssl.principal.mapping.rules give no name for {0:?}")]
    Unmapped(String),
}

/// Takes the user from the client's certificate, if it has one and the listener has no SASL.
///
/// # Errors
/// If the certificate names no user.
pub fn identify(stream: &TlsStream, broker: &Broker, conn: &ConnectionInfo) -> Result<(), CertificateError> {
    let Some(rules) = broker.config.authentication.certificates.get(&*conn.listener) else { return Ok(()) };
    let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() else { return Ok(()) };
    let subject = chronik_base_tls::subject(certificate).map_err(CertificateError::Unreadable)?;
    let user = rules.user(&subject).ok_or_else(|| CertificateError::Unmapped(subject.clone()))?;
    tracing::debug!(peer = %conn.peer, "authenticated as {user:?} by a certificate");
    let _ = conn.authenticated.set(user);
    Ok(())
}
