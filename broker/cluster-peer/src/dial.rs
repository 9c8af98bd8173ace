//! From an address to a TCP connection. A name server may be slow or away, and a lookup takes a thread and cannot be
//! cancelled. So there is one lookup of a name at a time, and not on the threads that the disks need.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::lock;

type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>;

pub struct Dialer {
    /// Its threads for blocking work look up the names.
    runtime: Handle,
    /// The lookups whose result nobody has received yet. If one takes longer than its caller waits, the next caller gets it.
    lookups: Mutex<HashMap<String, Lookup>>,
}

impl Dialer {
    pub fn new(runtime: Handle) -> Dialer {
        Dialer { runtime, lookups: Mutex::default() }
    }

    /// Connects to `HOST:PORT`.
    pub async fn connect(&self, address: &str, limit: Duration) -> io::Result<TcpStream> {
        let connecting = async { TcpStream::connect(&self.resolve(address).await?[..]).await };
        timeout(limit, connecting).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Ok(vec![numeric]);
        }
        let start = || {
            let address = address.to_string();
            let found = self
                .runtime
                .spawn_blocking(move || address.to_socket_addrs().map(Iterator::collect::<Vec<_>>));
            async { found.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string()) }.boxed().shared()
        };
        let lookup = lock(&self.lookups).entry(address.to_string()).or_insert_with(start).clone();
        let found = lookup.await;
        lock(&self.lookups).retain(|_, lookup| lookup.peek().is_none());
        found.map_err(io::Error::other)
    }

    /// Decides the next lookup of an address. With `None`, it never ends.
    #[cfg(test)]
    pub fn answer(&self, address: &str, found: Option<SocketAddr>) {
        let lookup = match found {
            Some(found) => std::future::ready(Ok(vec![found])).boxed(),
            None => std::future::pending().boxed(),
        };
        lock(&self.lookups).insert(address.to_string(), lookup.shared());
    }
}
