//! Fetches records that are known to exist.

use std::time::Duration;

use tokio::time::Instant;

use crate::{ClientError, Fetched};

/// How long a broker may take to provide records that it has.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Repeats `fetch` until it returns records. After 30 seconds, returns its empty response.
///
/// One empty response does not show a loss: the broker may be downloading the records from the tier, or repairing them.
/// `fetch` must let the broker wait, since there is no pause between the attempts.
///
/// # Errors
/// The first error of `fetch`.
pub async fn fetch_until_records(
    mut fetch: impl AsyncFnMut() -> Result<Fetched, ClientError>,
) -> Result<Fetched, ClientError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let fetched = fetch().await?;
        if !fetched.records.is_empty() || Instant::now() >= deadline {
            return Ok(fetched);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// The records from a broker that takes this long to provide them, and the time until the reader has finished.
    async fn read_with_delay(delay: Duration) -> (Bytes, Duration) {
        let begun = Instant::now();
        let fetch = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let records = if begun.elapsed() >= delay { "batch" } else { "" };
            Ok(Fetched { records: records.into(), high_watermark: 1, log_start_offset: 0 })
        };
        (fetch_until_records(fetch).await.unwrap().records, begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_may_take_longer_than_one_fetch() {
        let delay = Duration::from_secs(5);
        assert_eq!(read_with_delay(delay).await, ("batch".into(), delay));
    }

    #[tokio::test(start_paused = true)]
    async fn records_that_never_come_are_still_missing() {
        assert_eq!(read_with_delay(Duration::MAX).await, (Bytes::new(), TIMEOUT));
    }
}
