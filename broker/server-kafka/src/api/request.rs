//! Requests as handlers receive them, and the ways to respond.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};
use thiserror::Error;
use tokio::task::JoinHandle;

use super::ApiKey;
use super::quota::Account;
use crate::broker::response_memory::LARGE_RESPONSE_BYTES;
use crate::broker::{Broker, ConnectionInfo};

/// The request header, of any version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHead {
    pub api_key: i16,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<StrBytes>,
}

/// The memory for which a request is charged, released when dropped. Holding it while waiting for a disk or a replica blocks no
/// other client (`net/budget`). A handler drops it if clients decide how long it waits.
#[derive(Default)]
pub struct RequestPermit(Option<Box<dyn Any + Send>>);

impl RequestPermit {
    /// Holds `guard` until dropped.
    pub fn new(guard: impl Any + Send) -> RequestPermit {
        RequestPermit(Some(Box::new(guard)))
    }

    /// For requests without a reservation.
    pub fn none() -> RequestPermit {
        RequestPermit(None)
    }
}

impl fmt::Debug for RequestPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "RequestPermit(held)" } else { "RequestPermit(none)" })
    }
}

/// One request. Its header is decoded; its body is validated by the guard, but not decoded yet.
pub struct Request {
    pub broker: Arc<Broker>,
    pub conn: Arc<ConnectionInfo>,
    pub head: RequestHead,
    pub body: Bytes,
    pub permit: RequestPermit,
    /// When the last byte was read.
    pub received: Instant,
}

/// The result of a handler.
pub enum Reply {
    /// The client expects no response.
    None,
    Now(Frame),
    Later(BoxFuture<'static, Result<Frame, Close>>),
}

impl Reply {
    /// The response that a spawned task computes. If the task fails, the connection is closed.
    pub(super) fn of_task(work: JoinHandle<Result<Frame, Close>>) -> Reply {
        let failed = |e| Err(Close(format!("the request handler failed: {e}")));
        Reply::Later(Box::pin(async move { work.await.unwrap_or_else(failed) }))
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::None => f.write_str("None"),
            Reply::Now(frame) => write!(f, "Now({} bytes)", frame.len()),
            Reply::Later(_) => f.write_str("Later"),
        }
    }
}

/// The connection is closed for this reason, without a response.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct Close(pub String);

/// An encoded response (size, header and body), in several buffers to avoid copying.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    pub pieces: Vec<Bytes>,
}

impl Frame {
    /// The number of bytes, including the size field.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.pieces.iter().all(Bytes::is_empty)
    }
}

/// Why a response could not be built.
#[derive(Debug, Error)]
pub enum FrameError {
    #[error("response cannot be encoded: {0}")]
    Encode(String),
    #[error("response of {0} bytes exceeds the maximum frame size")]
    TooLarge(usize),
}

impl RequestHead {
    /// Encodes a response to this request.
    pub fn frame<T: Encodable + HeaderVersion>(&self, body: &T) -> Result<Frame, FrameError> {
        self.frame_of_version(body, self.version)
    }

    /// Encodes a response in another version than the request's. Only ApiVersions needs this.
    pub fn frame_of_version<T: Encodable + HeaderVersion>(
        &self,
        body: &T,
        version: i16,
    ) -> Result<Frame, FrameError> {
        let failed = |e: anyhow::Error| FrameError::Encode(e.to_string());
        let header = ResponseHeader::default().with_correlation_id(self.correlation_id);
        let header_version = T::header_version(version);
        let size = header.compute_size(header_version).map_err(failed)?
            + body.compute_size(version).map_err(failed)?;
        let prefix = i32::try_from(size).map_err(|_| FrameError::TooLarge(size))?;

        let mut buffer = BytesMut::with_capacity(4 + size);
        buffer.put_i32(prefix);
        header.encode(&mut buffer, header_version).map_err(failed)?;
        body.encode(&mut buffer, version).map_err(failed)?;

        // With a wrong size, the client could not find the next response.
        if buffer.len() != 4 + size {
            return Err(FrameError::Encode(format!("computed {size} bytes, wrote {}", buffer.len() - 4)));
        }
        Ok(Frame { pieces: vec![buffer.freeze()] })
    }
}

/// The parts of a request that are needed to build its response.
pub struct Responder {
    pub head: RequestHead,
    pub broker: Arc<Broker>,
    pub received: Instant,
}

impl Responder {
    pub fn respond<T: Encodable + HeaderVersion>(&self, body: &T) -> Result<Frame, Close> {
        self.finish(self.head.frame(body))
    }

    /// Every response passes through here. Records the request's duration, charges the memory of a large
    /// response, and closes the connection if the response cannot be encoded.
    pub fn finish(&self, encoded: Result<Frame, FrameError>) -> Result<Frame, Close> {
        self.finish_after(self.received.elapsed().as_micros() as u64, encoded)
    }

    /// Like [`Responder::finish`], for a caller that has already measured the duration.
    pub fn finish_after(&self, took_us: u64, encoded: Result<Frame, FrameError>) -> Result<Frame, Close> {
        let RequestHead { api_key, version, .. } = self.head;
        if let Some(metrics) = self.broker.metrics.api(api_key) {
            metrics.time.observe(took_us);
        }
        let mut frame = encoded
            .map_err(|e| Close(format!("cannot respond to API key {api_key} version {version}: {e}")))?;

        // Records have a budget of their own.
        let has_records = [ApiKey::Fetch, ApiKey::ShareFetch].iter().any(|api| *api as i16 == api_key);
        if !has_records && frame.len() >= LARGE_RESPONSE_BYTES {
            self.broker.response_memory.charge(&mut frame.pieces);
        }
        Ok(frame)
    }
}

impl Request {
    /// The broker that the client has sent the request to.
    pub fn addressee(&self) -> BrokerId {
        self.conn.via.unwrap_or(self.broker.config.broker_id)
    }

    /// Separates the permit, which is released when the caller drops it.
    pub fn into_responder(self) -> (Responder, RequestPermit) {
        (Responder { head: self.head, broker: self.broker, received: self.received }, self.permit)
    }

    /// Responds immediately.
    pub fn reply<T: Encodable + HeaderVersion>(self, body: &T) -> Result<Reply, Close> {
        let (responder, _permit) = self.into_responder();
        responder.respond(body).map(Reply::Now)
    }

    /// Computes `response` in a task of its own, and releases the permit when it is ready. The task does not
    /// wait for earlier requests of this connection: behind a long poll, it would hold its permit for too
    /// long.
    pub fn later<T, F>(self, response: F) -> Result<Reply, Close>
    where
        T: Encodable + HeaderVersion + Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let account = Account::of(&self);
        let (responder, permit) = self.into_responder();
        // Boxed, so that the code for spawning is compiled only once, not for each API.
        let work: BoxFuture<'_, _> = Box::pin(async move {
            let response = responder.respond(&response.await);
            drop(permit);
            response
        });
        let work = tokio::spawn(match account {
            Some(account) => account.timed(work),
            None => work,
        });
        Ok(Reply::of_task(work))
    }

    /// Releases the permit now, and responds when `response` is ready, however long that takes. For requests
    /// that are limited elsewhere, such as those of group members that wait for a rebalance.
    pub fn later_without_permit<T, F>(self, response: F) -> Result<Reply, Close>
    where
        T: Encodable + HeaderVersion + Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (responder, permit) = self.into_responder();
        drop(permit);
        Ok(Reply::Later(Box::pin(async move { responder.respond(&response.await) })))
    }
}
