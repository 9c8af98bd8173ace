//! A broker does not go on without one of its threads or tasks.

use anyhow::{Result, ensure};

use crate::common::cluster::eventually;
use crate::common::{self, CLOCK};

#[tokio::test]
async fn a_panic_of_a_thread_or_a_task_stops_the_broker() -> Result<()> {
    // Both read the clock regularly.
    for thread in ["segment-writer", "chronik"] {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join(CLOCK), "0")?;
        let mut broker = common::start(dir.path(), "log.retention.check.interval.ms: 100")?;
        broker.wait_for("/readyz", "\"ready\":true")?;
        std::fs::write(dir.path().join(CLOCK), format!("panic {thread}"))?;
        eventually(async || {
            ensure!(broker.child.try_wait()?.is_some(), "the broker goes on without {thread}");
            Ok(())
        })
        .await?;
        let output = broker.wait_exit()?;
        let log = String::from_utf8(output.stderr)?;
        let last = log.lines().last().unwrap_or_default();
        assert_eq!(output.status.code(), Some(1), "{log}");
        assert!(last.starts_with(&format!("chronik: the thread {thread} panicked at ")), "{log}");
        assert!(last.ends_with("a test asked for it"), "{log}");
    }
    Ok(())
}
