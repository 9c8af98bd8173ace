//! The threads for reading from disk.

use std::io;
use std::sync::OnceLock;

use chronik_base_threads::priority::lower_priority;
use tokio::runtime::{Builder, Runtime};

use crate::partition::ReadError;

const THREADS_MAX: usize = 32;

/// A tokio runtime is used only for its pool of blocking threads, which starts them when they are needed, and ends idle ones.
#[derive(Default)]
pub struct Readers(OnceLock<io::Result<Runtime>>);

impl Readers {
    /// Runs blocking disk I/O on one of the threads.
    pub async fn run<T: Send + 'static>(
        &self,
        io: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ReadError> {
        let runtime = self.0.get_or_init(|| {
            Builder::new_current_thread()
                .max_blocking_threads(THREADS_MAX)
                .thread_name("reader")
                .on_thread_start(lower_priority)
                .build()
        });
        match runtime.as_ref().map_err(|e| ReadError::Storage(e.to_string()))?.spawn_blocking(io).await {
            Ok(done) => done.map_err(|e| ReadError::of_disk(&e)),
            Err(e) => Err(ReadError::Storage(format!("the read was cancelled: {e}"))),
        }
    }
}

impl Drop for Readers {
    /// Does not wait for the threads, since an async task may drop the pool.
    fn drop(&mut self) {
        if let Some(Ok(runtime)) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
