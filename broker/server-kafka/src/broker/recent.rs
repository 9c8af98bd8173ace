//! Caches a measurement, so that all callers within a few seconds share it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long a result is reused.
const FRESH: Duration = Duration::from_secs(3);

/// The last result, and when it was finished.
type Last<T> = Option<(Instant, Arc<T>)>;

/// A cached measurement. It is locked while measuring, so that at most one measurement runs, even if it hangs.
pub struct Recent<T>(Arc<Mutex<Last<T>>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(Arc::default())
    }
}

impl<T: Send + Sync + 'static> Recent<T> {
    /// A fresh result, or `None` if there is none within `limit`. `measure` gets the previous one.
    pub async fn get<F>(&self, limit: Duration, measure: impl FnOnce(Option<Arc<T>>) -> F) -> Option<Arc<T>>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let fresh = async {
            let mut last = self.0.clone().lock_owned().await;
            if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
                return Some(result.clone());
            }
            let measuring = measure(last.as_ref().map(|(_, result)| result.clone()));
            let task = tokio::spawn(async move {
                let result = Arc::new(measuring.await);
                *last = Some((Instant::now(), result.clone()));
                result
            });
            task.await.ok()
        };
        timeout(limit, fresh).await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_measurement_that_hangs_is_neither_waited_for_nor_repeated() {
        let (recent, short) = (Recent::<u32>::default(), Duration::from_millis(1));
        let (finish, finished) = tokio::sync::oneshot::channel();
        assert_eq!(recent.get(short, |_| async { finished.await.unwrap() }).await, None);
        assert_eq!(recent.get(short, |_| async { 2 }).await, None);
        finish.send(1).unwrap();
        assert_eq!(recent.get(Duration::from_secs(60), |_| async { 3 }).await, Some(Arc::new(1)));
    }
}
