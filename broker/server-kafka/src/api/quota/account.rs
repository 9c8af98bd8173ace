//! Measures the requests of a client that has quotas, and throttles it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use chronik_base_threads::BoxFuture;
use chronik_logic_data::security::quota::{Kind, Limit, PAUSE_MAX};

use super::throttle_time;
use crate::api::{ApiKey, Close, Frame, Reply, Request, RequestHead, dispatch};
use crate::broker::throttler::ClientLimits;
use crate::broker::{Broker, ConnectionInfo};

/// The quotas of a request's client, as they were at its arrival.
#[derive(Clone)]
pub struct Account {
    pub(super) broker: Arc<Broker>,
    conn: Arc<ConnectionInfo>,
    client: Arc<ClientLimits>,
}

impl Account {
    /// `None` if no quota applies.
    pub fn of(Request { broker, conn, head, .. }: &Request) -> Option<Account> {
        let client = broker.throttler.limits(conn, head.client_id.as_deref().unwrap_or_default())?;
        Some(Account { broker: broker.clone(), conn: conn.clone(), client })
    }

    /// Like [`dispatch`], but charges the request, which has `bytes` bytes, and throttles the client.
    pub async fn dispatch(self, request: Request, bytes: usize) -> Result<Reply, Close> {
        let head = request.head.clone();
        let mut pause = Duration::ZERO;
        // Mutes now; otherwise all pipelined requests would begin before the first of them has ended.
        self.broker.throttler.mute(&self.conn, self.charge(Kind::RequestPercentage, 0));
        if head.api_key == ApiKey::Produce as i16 {
            // Charged before the response, which may be late or missing while further requests have already arrived.
            pause = self.throttle(Kind::ProducerByteRate, bytes);
        }

        Ok(match self.timed(Box::pin(dispatch(request))).await? {
            Reply::None => Reply::None,
            Reply::Now(frame) => Reply::Now(self.finish(&head, frame, pause)?),
            Reply::Later(response) => {
                let response = self.timed(response);
                Reply::Later(Box::pin(async move { self.finish(&head, response.await?, pause) }))
            }
        })
    }

    /// Charges the time for which `work` occupies a thread, and not the time that it waits.
    pub fn timed<T: 'static>(&self, mut work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let Some(limit) = self.limit(Kind::RequestPercentage) else { return work };
        let broker = self.broker.clone();
        Box::pin(poll_fn(move |context| {
            let began = Instant::now();
            let polled = work.as_mut().poll(context);
            broker.throttler.charge(limit, began.elapsed().as_secs_f64() * 100.0);
            polled
        }))
    }

    /// The most bytes of records in a Fetch response: the quota of one window, which keeps pauses short.
    pub fn fetch_bytes_max(&self) -> Option<i64> {
        let window = f64::from(self.broker.config.quota_windows.seconds);
        Some((self.limit(Kind::ConsumerByteRate)?.per_second * window) as i64)
    }

    /// Whether a Fetch must be answered without records, so that neither new connections nor pipelining get around the
    /// quota. A connection that has paused for this quota may fetch once even if others with the same quota were
    /// faster, unless the pause is so long that its usage might never be charged in full.
    pub fn withholds_records(&self) -> bool {
        let pause = self.charge(Kind::ConsumerByteRate, 0);
        let has_turn = self.broker.throttler.take_fetch_turn(&self.conn) && pause < PAUSE_MAX / 2;
        !has_turn && !pause.is_zero()
    }

    pub(super) fn limit(&self, kind: Kind) -> Option<Limit> {
        self.client.limits.iter().copied().find(|limit| limit.kind == kind)
    }

    fn charge(&self, kind: Kind, amount: usize) -> Duration {
        self.limit(kind).map_or(Duration::ZERO, |limit| self.broker.throttler.charge(limit, amount as f64))
    }

    fn throttle(&self, kind: Kind, amount: usize) -> Duration {
        self.impose(kind, self.charge(kind, amount))
    }

    fn impose(&self, kind: Kind, pause: Duration) -> Duration {
        let Account { broker, conn, client } = self;
        if !pause.is_zero() {
            if broker.throttler.is_log_due() {
                let user = conn.user();
                let id = format!("{:.100}", client.client_id);
                let quota = kind.key();
                tracing::info!(peer = %conn.peer, "user {user:?} with client id {id:?} is throttled by {quota}");
            }
            broker.throttler.mute(conn, pause);
            conn.quotas.has_fetch_turn.fetch_or(kind == Kind::ConsumerByteRate, Ordering::Relaxed);
            broker.metrics.quotas.throttled(kind, pause);
        }
        pause
    }

    /// Tells the client the longest pause that one of its quotas demands.
    fn finish(&self, head: &RequestHead, frame: Frame, for_request: Duration) -> Result<Frame, Close> {
        let Ok(api) = ApiKey::try_from(head.api_key) else { return Ok(frame) };
        let pause = match api {
            ApiKey::Fetch | ApiKey::ShareFetch => self.throttle(Kind::ConsumerByteRate, frame.len()),
            // The active controller, which may be another broker, has set this throttle time.
            ApiKey::CreateTopics | ApiKey::CreatePartitions | ApiKey::DeleteTopics => {
                let decided = throttle_time::read(api, head.version, &frame);
                self.impose(Kind::ControllerMutationRate, decided.unwrap_or_default())
            }
            _ => for_request,
        };

        let pause = pause.max(self.throttle(Kind::RequestPercentage, 0));
        if pause.is_zero() {
            return Ok(frame);
        }
        throttle_time::write(api, head, frame, pause)
            .ok_or_else(|| Close(format!("cannot set the throttle time of {api:?}")))
    }
}
