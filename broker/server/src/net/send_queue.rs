//! Limits the bytes that wait in the kernel for a client to read.
//!
//! By default that is megabytes for each socket, which count for the memory limit, and hide the progress of a slow client. But with a
//! short queue, a worker is woken many times for one large response. So a few clients that read quickly get a long one.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The limit with which a connection begins.
pub const SHORT_BYTES: u32 = 256 << 10;
/// The kernel's default for the largest send buffer.
pub const LONG_BYTES: u32 = 4 << 20;

/// The limit of one socket.
pub struct SendQueue<'a> {
    socket: BorrowedFd<'a>,
    /// A permit for each socket that may have a long queue.
    long_queues: &'a Semaphore,
    permit: Option<SemaphorePermit<'a>>,
    limit_bytes: u32,
}

impl<'a> SendQueue<'a> {
    pub fn new(socket: BorrowedFd<'a>, long_queues: &'a Semaphore) -> SendQueue<'a> {
        SendQueue { socket, long_queues, permit: None, limit_bytes: SHORT_BYTES }
    }

    /// Whether the socket may have more than [`SHORT_BYTES`].
    pub fn is_long(&self) -> bool {
        self.permit.is_some()
    }

    /// Raises the limit, unless too many other sockets have a long queue.
    pub fn lengthen(&mut self) {
        self.permit = self.permit.take().or_else(|| self.long_queues.try_acquire().ok());
        if self.is_long() {
            self.set_limit(LONG_BYTES);
        }
    }

    /// Lowers the limit. The queue counts as long until a call finds that the client has read the excess.
    pub fn shorten(&mut self) {
        if !self.is_long() {
            return;
        }
        self.set_limit(SHORT_BYTES);
        let writable = poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], Some(&Timespec::default()));
        if writable == Ok(1) {
            self.permit = None;
        }
    }

    fn set_limit(&mut self, bytes: u32) {
        if std::mem::replace(&mut self.limit_bytes, bytes) == bytes {
            return;
        }
        if let Err(e) = SockRef::from(&self.socket).set_tcp_notsent_lowat(bytes) {
            tracing::debug!("cannot limit the send queue of a socket: {e}");
        }
    }
}

impl Drop for SendQueue<'_> {
    /// The kernel would keep a long queue after the socket is closed, so that connection is reset instead.
    fn drop(&mut self) {
        self.shorten();
        if self.is_long() {
            let _ = SockRef::from(&self.socket).set_linger(Some(Duration::ZERO));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_queue_is_long_until_it_is_read_or_discarded() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, long_queues) = (listener.accept().unwrap().0, Semaphore::new(1));
        let mut queue = SendQueue::new(socket.as_fd(), &long_queues);
        queue.lengthen();
        assert_eq!(SockRef::from(&socket).tcp_notsent_lowat().unwrap(), LONG_BYTES);
        queue.shorten();
        assert!(!queue.is_long());

        queue.lengthen();
        socket.set_nonblocking(true).unwrap();
        while (&socket).write(&[0; 1 << 16]).is_ok() {}
        queue.shorten();
        assert!(queue.is_long());
        drop(queue);
        assert_eq!(SockRef::from(&socket).linger().unwrap(), Some(Duration::ZERO));
    }
}
