//! Waits until a condition is met.

use std::fmt::Display;
use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

/// The delay between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls `check` until it succeeds, and returns its result.
///
/// # Errors
/// If it has not succeeded within `limit`: the last error of `check`.
pub async fn until<T, F, Fut>(what: impl Display, limit: Duration, mut check: F) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T>>,
{
    let begun = Instant::now();
    loop {
        let why = match check().await {
            Ok(found) => return Ok(found),
            Err(why) => why,
        };
        if begun.elapsed() >= limit {
            return Err(anyhow!("{what}: not within {} s: {why:#}", limit.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Seconds, for limits.
pub const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn until_returns_the_first_success_or_the_last_error() {
        let mut looks = 0;
        let found = until("three", s(20), || {
            looks += 1;
            let looks = looks;
            async move { if looks == 3 { Ok(looks) } else { Err(anyhow!("{looks}")) } }
        });
        assert_eq!(found.await.unwrap(), 3);
        let never = until("this", Duration::ZERO, || async { Err::<(), _>(anyhow!("no such thing")) });
        assert_eq!(never.await.unwrap_err().to_string(), "this: not within 0 s: no such thing");
    }
}
