//! The thread for cluster control: the metadata quorum with its elections, heartbeats, changes of the in-sync replicas, and the
//! connections on which they travel. Clients can keep all workers busy. They must not delay this, or a broker under load would
//! seem dead. Nothing here may take long. A broker without a peer listener has no such thread, since
//! nobody waits for it.

use std::io;

use tokio::runtime::{Builder, Handle};

use crate::priority::request_short_slices;

/// Starts the thread, which lasts as long as the process.
///
/// # Errors
/// When the system has no more threads or files.
pub fn start() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().thread_name("control").enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("control".to_string()).spawn(move || {
        request_short_slices();
        crate::blocking::forbid();
        runtime.block_on(std::future::pending::<()>())
    })?;
    Ok(handle)
}
