//! A broker does not continue without one of its threads or tasks.

use anyhow::Result;

use crate::common::{self, CLOCK};

#[tokio::test]
async fn a_panic_of_a_thread_or_a_task_stops_the_broker() -> Result<()> {
    // Both read the clock regularly.
    for thread in ["segment-writer", "chronik"] {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join(CLOCK), "0")?;
        let mut broker = common::start(dir.path(), "log.retention.check.interval.ms: 100")?;
        broker.wait_ready()?;
        std::fs::write(dir.path().join(CLOCK), format!("panic {thread}"))?;
        let (status, log) = (broker.wait_exit()?, broker.output());
        let last = log.lines().last().unwrap_or_default();
        assert_eq!(status.code(), Some(1), "{log}");
        assert!(last.starts_with(&format!("chronik: the thread {thread} panicked at ")), "{log}");
        assert!(last.ends_with("a test asked for it"), "{log}");
    }
    Ok(())
}
