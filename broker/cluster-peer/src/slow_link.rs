//! A slow link in front of a listener, for tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const PACKET_BYTES: usize = 4 << 10;

/// Passes connections on to a listener, until the runtime ends. Each direction of each connection has the whole rate.
pub struct SlowLink {
    pub address: SocketAddr,
    carried_bytes: Arc<AtomicUsize>,
}

impl SlowLink {
    pub async fn to(target: SocketAddr, bytes_per_second: usize) -> SlowLink {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = SlowLink { address: listener.local_addr().unwrap(), carried_bytes: Arc::default() };

        let carried_bytes = link.carried_bytes.clone();
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                let Ok(callee) = TcpStream::connect(target).await else { continue };
                let (from_caller, to_caller) = caller.into_split();
                let (from_callee, to_callee) = callee.into_split();
                tokio::spawn(carry(from_caller, to_callee, bytes_per_second, carried_bytes.clone()));
                tokio::spawn(carry(from_callee, to_caller, bytes_per_second, carried_bytes.clone()));
            }
        });
        link
    }

    /// In both directions together.
    pub fn carried_bytes(&self) -> usize {
        self.carried_bytes.load(Ordering::Relaxed)
    }
}

async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bytes_per_second: usize,
    carried_bytes: Arc<AtomicUsize>,
) {
    let mut packet = [0; PACKET_BYTES];
    while let Ok(bytes @ 1..) = from.read(&mut packet).await {
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64)).await;
        carried_bytes.fetch_add(bytes, Ordering::Relaxed);
        if to.write_all(&packet[..bytes]).await.is_err() {
            return;
        }
    }
}
