//! Ends the process when any thread or task panics.
//!
//! Otherwise only that thread would end, and the process would look healthy without it. A request handler is no exception: it may
//! hold a lock on state that it has half changed. So the process ends before the stack unwinds and releases that lock.
//! Optimised builds rely on that, and have no code for unwinding.

use std::io::Write;
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::runtime::Runtime;

/// How long the report may take. Standard error may be a pipe that nobody reads.
const REPORT_LIMIT: Duration = Duration::from_secs(5);

/// A task that still blocks must not keep the process from ending.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

/// The thread that has the program's result, and is about to exit with it.
static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// From now on, a panic ends the process with status 1. The last line on standard error will begin with the name of the
/// `program`.
pub fn exit_on_panic(program: &'static str) {
    let print_backtrace = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let is_result_known = EXITING_THREAD.get().is_some_and(|id| *id != thread::current().id());
        if is_result_known {
            print_backtrace(info);
            loop {
                thread::park();
            }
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
}

/// Shuts down the runtime of a program that has finished. The caller must end the process next.
///
/// Tasks elsewhere that use the runtime's timers panic now. That must not change the exit status, so their threads only stop.
pub fn shut_down(runtime: Runtime) {
    let _ = EXITING_THREAD.set(thread::current().id());
    runtime.shutdown_timeout(SHUTDOWN_LIMIT);
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let place = info.location().map(|place| format!(" at {place}")).unwrap_or_default();
    let message = info.payload_as_str().unwrap_or("no message").replace('\n', " ");
    format!("the thread {} panicked{place}: {message}", thread::current().name().unwrap_or("without a name"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::mpsc;

    use super::*;

    /// Set in the process that really panics, since the hook is that of the whole process.
    const IS_CHILD: &str = "CHRONIK_TEST_PANIC_CHILD";

    struct OnUnwind;

    impl Drop for OnUnwind {
        fn drop(&mut self) {
            std::process::exit(3);
        }
    }

    fn panic_after_the_shutdown() -> ! {
        let (reporting, reported) = mpsc::channel();
        panic::set_hook(Box::new(move |_| reporting.send(()).unwrap()));
        exit_on_panic("test");
        shut_down(Runtime::new().unwrap());

        let late = thread::spawn(|| {
            let _unwinding = OnUnwind;
            panic!("too late");
        });
        reported.recv().unwrap();
        // Nothing shows that a thread stays parked, so it gets some time to do anything else.
        late.thread().unpark();
        thread::sleep(Duration::from_millis(100));
        std::process::exit(42)
    }

    #[test]
    fn a_panic_after_the_shutdown_neither_unwinds_nor_changes_the_status() {
        if std::env::var_os(IS_CHILD).is_some() {
            panic_after_the_shutdown();
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", thread::current().name().unwrap()]).env(IS_CHILD, "1");
        assert_eq!(child.output().unwrap().status.code(), Some(42));
    }
}
