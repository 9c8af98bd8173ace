//! What the listener knows about an open connection, and how it closes one.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// Why a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CloseReason {
    /// The connection stays open.
    None = 0,
    Idle = 1,
    /// The rest of a request did not arrive in time.
    Stalled = 2,
    /// The broker is shutting down: requests that are being processed still get their responses.
    Stopping = 3,
    /// Writing to the peer failed.
    PeerGone = 4,
}

/// State that the listener's sweep checks, and its request to close the connection.
pub struct Activity {
    /// When the last byte arrived, in milliseconds since the listener started.
    last_ms: AtomicU64,
    /// Whether the broker is waiting for the rest of a request.
    partial: AtomicBool,
    close_reason: AtomicU8,
    pub(super) close_requested: Notify,
    started: Instant,
}

impl Activity {
    pub fn new(started: Instant) -> Activity {
        Activity {
            last_ms: AtomicU64::new(started.elapsed().as_millis() as u64),
            partial: AtomicBool::new(false),
            close_reason: AtomicU8::new(CloseReason::None as u8),
            close_requested: Notify::new(),
            started,
        }
    }

    /// Notes that the broker waits for the rest of a request from now on. The time for which it did not read is not the
    /// client's fault. Returns the current time.
    pub(super) fn expect_rest(&self) -> Instant {
        let now = Instant::now();
        self.arrived(now);
        self.partial.store(true, Ordering::Relaxed);
        now
    }

    /// Notes that bytes have arrived.
    pub(super) fn arrived(&self, now: Instant) {
        self.partial.store(false, Ordering::Relaxed);
        self.last_ms.store((now - self.started).as_millis() as u64, Ordering::Relaxed);
    }

    /// The time since the last byte arrived, and whether a frame is incomplete.
    pub fn idle_time(&self) -> (Duration, bool) {
        let now_ms = self.started.elapsed().as_millis() as u64;
        let idle_ms = now_ms.saturating_sub(self.last_ms.load(Ordering::Relaxed));
        (Duration::from_millis(idle_ms), self.partial.load(Ordering::Relaxed))
    }

    pub fn request_close(&self, reason: CloseReason) {
        self.close_reason.store(reason as u8, Ordering::Relaxed);
        self.close_requested.notify_one();
    }

    pub(super) fn close_reason(&self) -> CloseReason {
        match self.close_reason.load(Ordering::Relaxed) {
            1 => CloseReason::Idle,
            2 => CloseReason::Stalled,
            3 => CloseReason::Stopping,
            4 => CloseReason::PeerGone,
            _ => CloseReason::None,
        }
    }
}
