//! The topic that a benchmark creates for itself. It is deleted afterwards, also after Ctrl-C or SIGTERM.

use anyhow::Result;
use chronik_server_startup::Signals;

use crate::cli::{Server, note, runtime};

/// The name of the topic for the run with this seed.
pub fn name(seed: u64) -> String {
    format!("bench-{seed:016x}")
}

/// Deletes the topic over a new connection, since the broker may have been restarted during the run.
///
/// # Errors
/// When the broker cannot be reached or returns an error.
pub async fn delete(server: &Server, topic: &str) -> Result<()> {
    Ok(server.connect().await?.delete_topic(topic).await?)
}

/// From now on, SIGINT and SIGTERM delete the topic and then end the program. A second Ctrl-C ends it at once.
///
/// # Errors
/// When the operating system does not provide the necessary resources.
pub fn delete_on_signal(server: &Server, topic: &str) -> Result<()> {
    let server = server.clone();
    let topic = topic.to_owned();
    let runtime = runtime()?;
    let mut signals = {
        let _context = runtime.enter();
        Signals::new()?
    };

    let wait = async move {
        let signal = signals.receive().await;
        note(format_args!("Deleting topic {topic}."));
        tokio::select! {
            deleted = delete(&server, &topic) => {
                if let Err(error) = deleted {
                    note(format_args!("chronik: {error}"));
                }
            }
            () = signals.interrupt() => {}
        }
        // Shells report this exit status for a program that was ended by the signal.
        128 + signal.as_raw_value()
    };
    std::thread::spawn(move || std::process::exit(runtime.block_on(wait)));
    Ok(())
}
