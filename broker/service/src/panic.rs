//! Ends the process when any thread or task panics.
//!
//! Otherwise only that thread would end, and the process would look healthy without it. A request handler is no exception: it may
//! hold a lock on state that it has half changed. So the process ends before the stack unwinds and releases that lock.

use std::io::Write;
use std::panic::{self, PanicHookInfo};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// How long the report may take. Standard error may be a pipe that nobody reads.
const REPORT_LIMIT: Duration = Duration::from_secs(5);

static IS_ARMED: AtomicBool = AtomicBool::new(false);

/// While this exists, a panic ends the process with status 1. Drop it before the runtime: tasks elsewhere that use the timers
/// of a runtime panic when that shuts down.
#[must_use]
pub struct ExitOnPanic(());

impl ExitOnPanic {
    /// The last line on standard error will begin with the name of the `program`.
    pub fn install(program: &'static str) -> ExitOnPanic {
        IS_ARMED.store(true, Ordering::SeqCst);
        let print_backtrace = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_ARMED.load(Ordering::SeqCst) {
                return print_backtrace(info);
            }
            let _ = thread::Builder::new().spawn(|| {
                thread::sleep(REPORT_LIMIT);
                std::process::exit(1);
            });
            print_backtrace(info);
            let why = describe(info);
            tracing::error!("stopping because {why}");
            // The lock is kept, so that this line is the last.
            let mut stderr = std::io::stderr().lock();
            let _ = writeln!(stderr, "{program}: {why}");
            std::process::exit(1);
        }));
        ExitOnPanic(())
    }
}

impl Drop for ExitOnPanic {
    fn drop(&mut self) {
        IS_ARMED.store(false, Ordering::SeqCst);
    }
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let place = info.location().map(|place| format!(" at {place}")).unwrap_or_default();
    let message = info.payload_as_str().unwrap_or("no message").replace('\n', " ");
    format!("the thread {} panicked{place}: {message}", thread::current().name().unwrap_or("without a name"))
}
