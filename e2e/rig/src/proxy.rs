//! Forwards connections like a slow network.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// It accepts connections until it is dropped.
pub struct Proxy {
    pub address: String,
    _is_used: Arc<()>,
}

impl Proxy {
    /// Delays each HTTP request.
    pub fn start(listener: TcpListener, server: &str, delay: Duration) -> io::Result<Proxy> {
        listener.set_nonblocking(true)?;
        let (address, server, is_used) =
            (listener.local_addr()?.to_string(), server.to_owned(), Arc::new(()));
        let watched = Arc::downgrade(&is_used);
        thread::spawn(move || {
            while watched.strong_count() > 0 {
                match listener.accept() {
                    Ok((client, _)) => _ = forward(client, &server, delay),
                    Err(_) => thread::sleep(Duration::from_millis(5)),
                }
            }
        });
        Ok(Proxy { address, _is_used: is_used })
    }
}

fn forward(client: TcpStream, server: &str, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (to_client, to_server) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || (copy_requests(&client, &to_server, delay), to_server.shutdown(Shutdown::Both)));
    thread::spawn(move || (io::copy(&mut &server, &mut &to_client), to_client.shutdown(Shutdown::Both)));
    Ok(())
}

fn copy_requests(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    while let len @ 1.. = from.read(&mut buffer)? {
        if ["GET /", "PUT /", "POST /"].iter().any(|start| buffer[..len].starts_with(start.as_bytes())) {
            thread::sleep(delay);
        }
        to.write_all(&buffer[..len])?;
    }
    Ok(())
}
