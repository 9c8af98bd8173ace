//! Opens the sockets on which the broker listens: for clients, for other brokers, and for the admin server.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use chronik_node_config::HostPort;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

/// The most bytes that wait in the kernel for a client to read. By default that is megabytes, which count for the
/// memory limit but for no budget, and hide the progress of a slow client.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Sets the options of a client's connection.
pub fn configure_client(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Binds a listener. The error names the listener and its address.
pub async fn bind(name: &str, address: &HostPort, backlog: u32) -> io::Result<TcpListener> {
    let bound = listen(address, backlog).await;
    bound.map_err(|e| io::Error::new(e.kind(), format!("listener {name} cannot bind {address}: {e}")))
}

/// As in Kafka, an address without a host accepts both IPv4 and IPv6, if the machine has IPv6. `backlog` connections
/// may wait to be accepted.
pub async fn listen(address: &HostPort, backlog: u32) -> io::Result<TcpListener> {
    if address.host.is_empty()
        && let Ok(socket) = TcpSocket::new_v6()
    {
        SockRef::from(&socket).set_only_v6(false)?;
        match listen_at(socket, (Ipv6Addr::UNSPECIFIED, address.port).into(), backlog) {
            Err(e) if e.kind() == io::ErrorKind::AddrNotAvailable => {}
            bound => return bound,
        }
    }
    listen_at_one_of(lookup_host(address.to_string()).await?.collect(), backlog)
}

/// Binds one of the addresses of a name. IPv4 comes first, since Java's clients try no others if a name has both.
fn listen_at_one_of(mut addresses: Vec<SocketAddr>, backlog: u32) -> io::Result<TcpListener> {
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut error = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    for address in addresses {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        match socket.and_then(|socket| listen_at(socket, address, backlog)) {
            // If the port is taken, clients would reach that other program, so the next address is no way out.
            Err(e) if e.kind() != io::ErrorKind::AddrInUse => error = e,
            bound => return bound,
        }
    }
    Err(error)
}

fn listen_at(socket: TcpSocket, address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit it. Load balancers forget connections on which nothing is sent.
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_listener_without_a_host_accepts_both_families() {
        let listener = listen(&HostPort::parse(":0").unwrap(), 10).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let has_ipv6 = TcpListener::bind("[::1]:0").await.is_ok();
        assert_eq!(TcpStream::connect(("::1", port)).await.is_ok(), has_ipv6);
    }

    #[tokio::test]
    async fn a_name_with_both_families_is_bound_with_ipv4() {
        let both = |port: u16| vec![(Ipv6Addr::LOCALHOST, port).into(), ([127, 0, 0, 1], port).into()];
        let listener = listen_at_one_of(both(0), 10).unwrap();
        let address = listener.local_addr().unwrap();
        assert!(address.is_ipv4());
        assert_eq!(listen_at_one_of(both(address.port()), 10).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn a_listener_with_a_host_has_the_backlog_and_keepalive() {
        let listener = listen(&HostPort::parse("127.0.0.1:0").unwrap(), 200).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_secs(20)).unwrap();
        let _queued: Vec<_> = (0..150).map(connect).collect();

        let (accepted, _) = listener.accept().await.unwrap();
        assert!(SockRef::from(&accepted).keepalive().unwrap());
    }

    #[tokio::test]
    async fn the_kernel_keeps_little_for_a_client_that_does_not_read() {
        let listener = listen(&HostPort::parse("127.0.0.1:0").unwrap(), 10).await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(64 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        configure_client(&accepted).unwrap();

        accepted.writable().await.unwrap();
        let written: usize = std::iter::from_fn(|| accepted.try_write(&[0; 16 << 10]).ok()).sum();
        assert!(written < 3 * UNSENT_BYTES_MAX as usize, "{written}");
    }
}
