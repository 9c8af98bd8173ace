//! Counts the bytes that the broker allocates, for the test of growth. This is a test switch (ADR 0006).

use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static BYTES: AtomicU64 = AtomicU64::new(0);

#[inline(always)]
pub fn add(bytes: usize) {
    if cfg!(debug_assertions) && IS_COUNTING.load(Ordering::Relaxed) {
        BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// If `CHRONIK_TEST_ALLOCATED` is an address, begins to count, and sends the count to each connection there. The admin server
/// would not do, since its responses allocate memory for each topic.
pub fn report_if_requested() -> io::Result<()> {
    let Some(address) = std::env::var("CHRONIK_TEST_ALLOCATED").ok().filter(|_| cfg!(debug_assertions))
    else {
        return Ok(());
    };
    let listener = TcpListener::bind(address)?;
    IS_COUNTING.store(true, Ordering::Relaxed);
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            // The test reports a count that does not arrive.
            let _ = connection.write_all(&BYTES.load(Ordering::Relaxed).to_be_bytes());
        }
    });
    Ok(())
}
