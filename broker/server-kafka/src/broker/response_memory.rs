//! The memory for large responses other than those with records, from the moment they are built until they are sent.
//!
//! A description can be a thousand times as large as its request. So a request that may get one reserves an estimate before its
//! handler runs, and waits for that. The response itself never waits: it is charged with its real size, even beyond the limit.

use std::sync::Arc;

use bytes::Bytes;
use chronik_store_disk::flow::admission::Admission;
use prometheus_client::metrics::counter::Counter;

/// Smaller responses are not counted, since the socket usually takes them at once.
pub const LARGE_RESPONSE_BYTES: usize = 64 << 10;
/// Responses get this part of `chronik.request.memory.bytes`.
const REQUEST_MEMORY_PART: usize = 8;

pub struct ResponseMemory {
    pool: Arc<Admission>,
    limit: usize,
    waits: Counter,
}

/// A part of the memory, released when dropped.
pub struct ResponseCharge {
    pool: Arc<Admission>,
    bytes: u64,
}

impl ResponseMemory {
    pub fn new(request_memory_bytes: usize, waits: Counter) -> ResponseMemory {
        let limit = request_memory_bytes / REQUEST_MEMORY_PART;
        ResponseMemory { pool: Arc::new(Admission::new(u64::MAX / 2, limit as u64)), limit, waits }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn used(&self) -> u64 {
        self.pool.held().1
    }

    pub fn has_waiters(&self) -> bool {
        self.pool.has_waiters()
    }

    /// Waits for the memory of a response that is about to be built.
    pub async fn reserve(&self, estimated_bytes: usize) -> ResponseCharge {
        let bytes = estimated_bytes as u64;
        if !self.pool.try_admit(0, bytes) {
            self.waits.inc();
            self.pool.admit(0, bytes).await;
        }
        ResponseCharge { pool: self.pool.clone(), bytes }
    }

    /// Charges the pieces of a response. It adds an empty piece, which releases the memory when those before it are sent.
    pub fn charge(&self, pieces: &mut Vec<Bytes>) {
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.pool.force(0, bytes);
        pieces.push(Bytes::from_owner(ResponseCharge { pool: self.pool.clone(), bytes }));
    }
}

impl Drop for ResponseCharge {
    fn drop(&mut self) {
        self.pool.release(0, self.bytes);
    }
}

impl AsRef<[u8]> for ResponseCharge {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}
