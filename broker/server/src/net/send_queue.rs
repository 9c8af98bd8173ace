//! Limits the bytes that wait in the kernel for a client to read.
//!
//! By default that is megabytes for each socket, which count for the memory limit, and hide the progress of a slow client. But with a
//! short queue, a worker is woken many times for one large response. So a few clients that read quickly get a long one.

use std::os::fd::BorrowedFd;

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
}

impl<'a> SendQueue<'a> {
    pub fn new(socket: BorrowedFd<'a>, long_queues: &'a Semaphore) -> SendQueue<'a> {
        SendQueue { socket, long_queues, permit: None }
    }

    /// Raises the limit, unless too many other sockets have a long queue.
    pub fn lengthen(&mut self) {
        if self.permit.is_none()
            && let Ok(permit) = self.long_queues.try_acquire()
        {
            self.permit = Some(permit);
            self.set_limit(LONG_BYTES);
        }
    }

    /// Lowers the limit. The caller keeps the permit until its next write has ended: only then is the queue short.
    pub fn shorten(&mut self) -> Option<SemaphorePermit<'a>> {
        let permit = self.permit.take()?;
        self.set_limit(SHORT_BYTES);
        Some(permit)
    }

    fn set_limit(&self, bytes: u32) {
        if let Err(e) = SockRef::from(&self.socket).set_tcp_notsent_lowat(bytes) {
            tracing::debug!("cannot limit the send queue of a socket: {e}");
        }
    }
}
