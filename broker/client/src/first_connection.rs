//! Connects to the first of several servers that responds.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::connection::Connection;
use super::error::ClientError;
use super::transport::Transport;

/// How long a server may take before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_secs(3);

/// Tries the addresses in their order. One that is slow may still succeed until `timeout`, but does not hold up the others.
///
/// # Errors
/// The error of the attempt that has failed last.
pub async fn connect_to_first(
    addresses: &[String],
    timeout: Duration,
    transport: &dyn Transport,
) -> Result<Connection, ClientError> {
    let mut untried = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = ClientError::Connect {
        address: "the bootstrap servers".to_owned(),
        source: std::io::Error::other("no address was given"),
    };

    loop {
        if let Some(address) = untried.next() {
            attempts.push(Connection::connect_with(address, timeout, transport));
        }
        match tokio::time::timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            // The other servers would refuse the password, too, and one that is down would hide that.
            Ok(Some(Err(error @ ClientError::Refused(_)))) => return Err(error),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}
