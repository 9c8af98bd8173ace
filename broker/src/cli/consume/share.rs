//! `chronik consume --share-group`: prints and accepts records as a member of a share group.

use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::{Acquired, Client, ClientError, ShareMember, Verdict};
use chronik_server_startup::Signals;
use tokio::time::timeout;

use super::ConsumeArgs;
use super::cursor::Position;
use super::format::FormatPrinter;
use super::output::Output;
use super::partitions::ensure_none_failed;
use crate::cli::retry::SHORT_RETRY_LIMIT;
use crate::cli::{note_without_blocking, offsets_of};

const RECORDS_PER_FETCH_MAX: u64 = 5_000;
/// Even a reader that takes a second for each record finishes these before their locks expire.
const RECORDS_OF_FIRST_FETCH: u64 = 20;
/// A fetch takes as many records as the output takes in this time, which is far below the time of their locks.
const PRINT_TIME: Duration = Duration::from_secs(2);
const WAIT: Duration = Duration::from_millis(300);
/// How often a member that waits for its output checks whether a heartbeat is due.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct ShareConsumer<'a> {
    pub client: Client,
    pub member: ShareMember,
    pub topic: &'a str,
    pub printer: &'a FormatPrinter,
    pub output: &'a Output,
}

impl ShareConsumer<'_> {
    /// Reads until a limit is reached or a signal arrives, and then leaves the group.
    pub async fn run(mut self, args: &ConsumeArgs) -> Result<()> {
        let mut signals = Signals::new()?;
        let read = signals.run_until_signal(self.read(args)).await;

        // Each further signal cuts one of these waits short.
        let closed = signals.run_until_signal(self.output.close()).await;
        let left = signals.run_until_signal(self.leave()).await;
        read.and(closed.map_err(Into::into)).and(left)
    }

    /// Without leaving, the member's partitions would get no other member until its session expires.
    async fn leave(mut self) -> Result<()> {
        let left = timeout(SHORT_RETRY_LIMIT, self.member.leave(&mut self.client)).await;
        if !matches!(left, Ok(Ok(()))) {
            note_without_blocking("The group keeps this member until its session expires.");
        }
        Ok(())
    }

    async fn read(&mut self, args: &ConsumeArgs) -> Result<()> {
        let max = args.max.unwrap_or(u64::MAX);
        let timeout = args.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        let mut last_record = Instant::now();
        let mut was_assigned = false;
        let mut records_per_fetch = RECORDS_OF_FIRST_FETCH;

        while self.output.records() < max && !(was_assigned && last_record.elapsed() > timeout) {
            if !was_assigned {
                // The timeout begins only when the member has partitions.
                last_record = Instant::now();
                was_assigned = self.member.is_assigned();
            }

            let before = self.output.records();
            let wanted = records_per_fetch.min(max - before) as i32;
            let fetched = self.member.fetch(&mut self.client, wanted, WAIT).await?;
            let began = Instant::now();
            self.print(&fetched).await?;
            for acquired in &fetched {
                self.accept(acquired).await?;
                last_record = Instant::now();
            }

            if !fetched.is_empty() {
                records_per_fetch =
                    next_size(records_per_fetch, self.output.records() - before, began.elapsed());
            }
        }
        if self.output.records() < max { self.check_partitions().await } else { Ok(()) }
    }

    /// A member skips the partitions that are unavailable, so a timeout does not mean that they have no records.
    async fn check_partitions(&mut self) -> Result<()> {
        let topic = self.client.topic(self.topic).await?;
        let mut all: Vec<_> =
            topic.partitions.iter().map(|partition| (topic.name.clone(), partition.index)).collect();
        let ends = offsets_of(&mut self.client, all.clone(), chronik_client::Position::Latest).await;
        all.retain(|at| !ends.contains_key(at));
        ensure_none_failed(&all)
    }

    /// Waits until the records are delivered, and stays in the group meanwhile. Fails if the reader is gone.
    async fn print(&mut self, fetched: &[Acquired]) -> Result<()> {
        let mut printing = std::pin::pin!(async {
            let mut formatted = Vec::new();
            for acquired in fetched {
                let at = (self.topic.to_owned(), acquired.partition);
                for record in &acquired.records()? {
                    formatted.clear();
                    self.printer.write(&mut formatted, (self.topic, acquired.partition), record)?;
                    self.output.print(&formatted, &at, Position::default()).await?;
                }
            }
            anyhow::Ok(self.output.deliver_all().await?)
        });

        loop {
            match timeout(CHECK_EVERY, &mut printing).await {
                Ok(printed) => return printed,
                Err(_) => self.member.keep_alive(&mut self.client).await?,
            }
        }
    }

    async fn accept(&mut self, acquired: &Acquired) -> Result<()> {
        match self.member.acknowledge(&mut self.client, acquired, |_| Verdict::Accept).await {
            // It cannot be repeated: the locks end with the connection, and with the leadership.
            Err(error) if error.is_transient() || matches!(error, ClientError::Refused(_)) => {
                note_without_blocking(format_args!("These records may be delivered again: {error}"));
                Ok(())
            }
            result => Ok(result?),
        }
    }
}

/// The size of the next fetch, after `printed` records have taken this long. It at most doubles, since a reader with a
/// buffer takes its first records at once, however slow it is.
fn next_size(size: u64, printed: u64, took: Duration) -> u64 {
    let at_this_pace = printed as f64 * PRINT_TIME.as_secs_f64() / took.as_secs_f64().max(0.001);
    (at_this_pace as u64).clamp(1, (2 * size).min(RECORDS_PER_FETCH_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_follow_the_pace_of_the_output() {
        let seconds = Duration::from_secs;
        assert_eq!(next_size(5_000, 5_000, Duration::ZERO), 5_000);
        assert_eq!(next_size(500, 500, seconds(50)), 20);
        assert_eq!(next_size(20, 1, seconds(50)), 1);
        assert_eq!([1, 20].map(|size| next_size(size, size, Duration::ZERO)), [2, 40]);
    }
}
