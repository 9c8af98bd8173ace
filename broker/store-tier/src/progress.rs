//! A request fails when it makes no progress, however long it takes. When uploads stall, fewer of them run at once.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chronik_base_threads::lock;
use futures::future::BoxFuture;
use futures::stream;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

const STALL_LIMIT: Duration = Duration::from_secs(20);
/// Network buffers can hide the progress of this many bytes. The stall limit is extended by their time at the rate below.
const HIDDEN_BYTES_MAX: u64 = 4 << 20;
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
const PIECE_BYTES: usize = 64 << 10;
/// The maximum number of concurrent uploads. Each takes a connection.
pub const UPLOADS_MAX: u32 = 32;

tokio::task_local! {
    /// The progress of the request that the task is polling. The library may send many HTTP requests for it, as for a listing.
    static WATCHED: Progress;
}

/// When a request has last advanced, and the longest time for which it had not.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    state: Arc<Mutex<Stalls>>,
    pub limit: Duration,
}

#[derive(Debug)]
struct Stalls {
    advanced_at: Instant,
    longest: Duration,
}

impl Progress {
    /// For a request that may transfer this many bytes unnoticed.
    pub fn new(bytes: u64) -> Progress {
        let limit = STALL_LIMIT + Duration::from_secs(bytes.min(HIDDEN_BYTES_MAX) / BYTES_PER_SECOND_MIN);
        Progress {
            state: Arc::new(Mutex::new(Stalls { advanced_at: Instant::now(), longest: Duration::ZERO })),
            limit,
        }
    }

    /// Returns the longest stall so far.
    pub fn advance(&self) -> Duration {
        let mut state = lock(&self.state);
        *state =
            Stalls { advanced_at: Instant::now(), longest: state.longest.max(state.advanced_at.elapsed()) };
        state.longest
    }

    /// `None` if the request stalls.
    pub async fn watch<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let mut request = std::pin::pin!(WATCHED.scope(self.clone(), request));
        let deadline = || lock(&self.state).advanced_at + self.limit;
        while Instant::now() < deadline() {
            if let Ok(result) = timeout_at(deadline(), &mut request).await {
                return Some(result);
            }
        }
        None
    }
}

/// Limits the uploads that share the network.
pub(crate) struct UploadWindow {
    permits: Semaphore,
    /// The permits that one upload takes.
    cost: AtomicU32,
    /// Only the next upload reads the cost, which may change while others wait.
    turn: Semaphore,
}

impl UploadWindow {
    pub fn new() -> UploadWindow {
        UploadWindow {
            permits: Semaphore::new(UPLOADS_MAX as usize),
            cost: AtomicU32::new(1),
            turn: Semaphore::new(1),
        }
    }

    pub async fn run<F: Future>(&self, bytes: u64, upload: impl FnOnce(Progress) -> F) -> F::Output {
        let turn = self.turn.acquire().await;
        let paid = self.cost.load(Ordering::Relaxed);
        let _permits = self.permits.acquire_many(paid).await;
        drop(turn);

        let progress = Progress::new(bytes);
        let result = upload(progress.clone()).await;

        // The longer the upload has stalled, the more the next ones cost, and the fewer run at once.
        let cost = match (progress.advance(), self.cost.load(Ordering::Relaxed)) {
            (stall, _) if stall >= progress.limit => UPLOADS_MAX,
            (stall, cost) if stall >= progress.limit / 2 => cost.max(paid * 2),
            (stall, cost) if stall >= progress.limit / 4 || paid != cost => cost,
            (_, cost) => cost * 3 / 4,
        };
        self.cost.store(cost.clamp(1, UPLOADS_MAX), Ordering::Relaxed);
        result
    }
}

/// A request extension with the body of an upload, and the [`Progress`] to advance while it is sent.
#[derive(Clone)]
pub(crate) struct WatchedBody(pub Vec<Bytes>, pub Progress);

/// An HTTP client that knows [`WatchedBody`].
#[derive(Clone, Debug)]
pub(crate) struct Transport(pub reqwest::Client);

impl Transport {
    /// Each successful response counts as progress, even the empty page of a listing.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = HttpService::call(&self.0, request).await?;
        if response.status().is_success() {
            let _ = WATCHED.try_with(Progress::advance);
        }
        Ok(response)
    }

    async fn upload(
        &self,
        request: HttpRequest,
        WatchedBody(parts, progress): WatchedBody,
    ) -> reqwest::Result<HttpResponse> {
        let pieces = parts.into_iter().flat_map(|mut part| {
            std::iter::from_fn(move || (!part.is_empty()).then(|| part.split_to(part.len().min(PIECE_BYTES))))
        });
        let body = stream::iter(pieces.inspect(move |_| _ = progress.advance()).map(Ok::<_, !>));

        let (head, _) = request.into_parts();
        let request = self.0.request(head.method, head.uri.to_string()).headers(head.headers);
        let received = request.body(reqwest::Body::wrap_stream(body)).send().await?;

        let head = (received.status(), received.headers().clone());
        let mut response = HttpResponse::new(received.bytes().await?.into());
        (*response.status_mut(), *response.headers_mut()) = head;
        Ok(response)
    }
}

impl HttpService for Transport {
    fn call<'a: 'future, 'future>(
        &'a self,
        mut request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        Self: 'future,
    {
        let Some(body) = request.extensions_mut().remove() else {
            return Box::pin(self.send(request));
        };
        // An upload can always be repeated.
        let retriable = |e: reqwest::Error| HttpError::new(HttpErrorKind::Request, e.without_url());
        Box::pin(async move { self.upload(request, body).await.map_err(retriable) })
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stall_ends_a_request() {
        for (pause, expected) in [(19, Some(())), (21, None)] {
            let progress = Progress::new(0);
            let request = async {
                for _ in 0..100 {
                    sleep(Duration::from_secs(pause)).await;
                    progress.advance();
                }
            };
            assert_eq!(progress.watch(request).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_that_share_a_slow_link_use_its_rate() {
        // Each takes the link for a second, in turns, and shows no progress before its end.
        let (window, link, began) = (UploadWindow::new(), Semaphore::new(1), Instant::now());
        let send = async || {
            for _ in 0..10 {
                let _turn = link.acquire().await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        let partition = async |_| {
            for _ in 0..10 {
                while window.run(0, async |progress| progress.watch(send()).await).await.is_none() {
                    assert!(began.elapsed().as_secs() < 400, "no progress");
                }
            }
        };
        join_all((0..UPLOADS_MAX).map(partition)).await;
        assert!(began.elapsed().as_secs() < 400, "{:?} instead of 320 s", began.elapsed());
    }
}
