//! Sends requests, and repeats them while a broker restarts and its work moves to others.
//!
//! A request whose response is lost may have had its effect, and so may one that gets `NOT_CONTROLLER` or a similar error. Each
//! caller therefore chooses: [`Client::call`] if a repetition is harmless, [`Client::change`] if it would be refused, and
//! [`Client::reach`] if it must not happen.

use std::time::Duration;

use chronik_base_protocol::wire::guard;
use kafka_protocol::error::ResponseError;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Client, Target};
use super::connection::{Connection, RequestVersion};
use super::error::{ClientError, Refusal};

pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Most elections are over sooner.
const LONG_WAIT: Duration = Duration::from_secs(3);
/// Further attempts get this time even if the first has used up the limit. It is enough to find a hung broker's successor.
const LAST_CHANCE: Duration = Duration::from_secs(5);
/// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`, `NOT_COORDINATOR`
pub(super) const COORDINATOR_NOT_READY: [i16; 3] = [14, 15, 16];

/// What a program has chosen for all requests of a client.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Policy {
    limit: Duration,
    on_long_wait: Option<fn(&ClientError)>,
}

/// The attempts of one request.
pub(super) struct Retry {
    policy: Policy,
    /// How long to wait for a coordinator, whatever the policy: its first request makes it load.
    coordinator_limit: Duration,
    began: Instant,
    first_failure: Option<Instant>,
}

impl Retry {
    /// Whether there is to be another attempt. If so, it pauses first.
    pub(super) async fn after(&mut self, error: &ClientError) -> bool {
        let limit = match error {
            ClientError::Refused(refusal) if COORDINATOR_NOT_READY.contains(&refusal.code) => {
                self.policy.limit.max(self.coordinator_limit)
            }
            _ if error.is_transient() => self.policy.limit,
            _ => return false,
        };
        let waited = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        if self.time_left(limit).is_zero() {
            return false;
        }
        if let Some(notify) = self.policy.on_long_wait.take_if(|_| waited >= LONG_WAIT) {
            notify(error);
        }
        sleep(PAUSE).await;
        true
    }

    /// What is left of `limit`, which counts from the start of the request.
    fn time_left(&self, limit: Duration) -> Duration {
        let since_failure = self.first_failure.map_or(Duration::ZERO, |at| at.elapsed());
        limit.saturating_sub(self.began.elapsed()).max(limit.min(LAST_CHANCE).saturating_sub(since_failure))
    }

    /// Awaits an attempt. A server that hangs is reported long before the timeout, and cannot extend the limit by another one.
    pub(super) async fn watch<T>(
        &mut self,
        attempt: impl Future<Output = Result<T, ClientError>>,
        target: Target<'_>,
        api_key: i16,
    ) -> Result<T, ClientError> {
        let no_answer = |after| {
            let api = guard::request(api_key).map_or("a request", |api| api.name).to_owned();
            ClientError::Timeout { address: target.to_string(), api, after }
        };
        let is_bounded = self.first_failure.is_some() && !self.policy.limit.is_zero();
        let limit =
            if is_bounded { self.time_left(self.policy.limit).max(LAST_CHANCE) } else { Duration::MAX };

        let mut attempt = std::pin::pin!(timeout(limit, attempt));
        let ended = match timeout(LONG_WAIT, &mut attempt).await {
            Ok(ended) => ended,
            Err(_) => {
                // A caller that has switched retries off reports the failure itself.
                if let Some(notify) = self.policy.on_long_wait.take_if(|_| !self.policy.limit.is_zero()) {
                    notify(&no_answer(LONG_WAIT));
                }
                attempt.await
            }
        };
        ended.unwrap_or_else(|_| Err(no_answer(Duration::from_secs(self.began.elapsed().as_secs()))))
    }

    /// Like [`Retry::after`], for an attempt that may have returned a response with this error code.
    pub(super) async fn after_outcome(&mut self, outcome: Result<i16, &ClientError>) -> bool {
        match outcome {
            Ok(0) => false,
            Ok(code) => {
                let what = "the cluster is not ready".to_owned();
                self.after(&ClientError::Refused(Refusal { what, code, message: None })).await
            }
            Err(error) => self.after(error).await,
        }
    }
}

impl Client {
    /// Repeats each request after a [transient](ClientError::is_transient) failure until `limit` has passed, as a program needs
    /// to survive a rolling restart. A first attempt that has taken nearly as long leaves five more seconds.
    /// Returns the previous limit, which is zero for a new client.
    ///
    /// A change that turns out to be done by an earlier attempt is a success. A batch without a producer id, and the request of
    /// [`Client::call_any`], are never sent twice.
    pub fn set_retry_limit(&mut self, limit: Duration) -> Duration {
        std::mem::replace(&mut self.policy.limit, limit)
    }

    /// Calls `notify` once for each request that is still being repeated, or has no response, after three seconds.
    pub fn on_long_wait(&mut self, notify: fn(&ClientError)) {
        self.policy.on_long_wait = Some(notify);
    }

    pub(super) fn has_retries(&self) -> bool {
        !self.policy.limit.is_zero()
    }

    pub(super) fn retry(&self) -> Retry {
        Retry {
            policy: self.policy,
            coordinator_limit: Duration::ZERO,
            began: Instant::now(),
            first_failure: None,
        }
    }

    pub(super) fn coordinator_retry(&self) -> Retry {
        Retry { coordinator_limit: self.timeout(), ..self.retry() }
    }

    /// The connection for a request that must not be sent twice. Only connecting is repeated.
    pub(super) async fn reach<'a>(
        &'a mut self,
        target: Target<'a>,
    ) -> Result<&'a mut Connection, ClientError> {
        let mut retry = self.retry();
        while self.has_retries() {
            let Err(error) = self.connection(target).await else { break };
            if !retry.after(&error).await {
                return Err(error);
            }
        }
        self.connection(target).await
    }

    /// Sends a request without any retry.
    pub(super) async fn call_once<R: RequestVersion>(
        &mut self,
        target: Target<'_>,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.connection(target).await?.call(request).await
    }

    /// Sends a request that can be repeated without harm. `code` extracts the error code from the response.
    pub(super) async fn call<R: RequestVersion>(
        &mut self,
        target: Target<'_>,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        Ok(self.change(target, request, code).await?.0)
    }

    /// Like [`Client::call`], and tells whether the request was sent more than once. The response may then be the refusal of
    /// what an earlier attempt has done.
    pub(super) async fn change<R: RequestVersion>(
        &mut self,
        target: Target<'_>,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<(R::Response, bool), ClientError> {
        let mut retry = match target {
            Target::Group(_) | Target::Transaction(_) => self.coordinator_retry(),
            _ => self.retry(),
        };

        let mut sent = 0;
        loop {
            let attempt = async {
                let connection = self.connection(target).await?;
                sent += 1;
                connection.call(request).await
            };
            let result = retry.watch(attempt, target, R::KEY).await;

            let mut outcome = result.as_ref().map(&code);
            if let Target::Leader(topic, partition) = target
                && !matches!(outcome, Ok(0))
            {
                self.forget_leader(topic, partition);
                // The leader may not know a new partition yet. If the topic is gone, the next lookup of the leader says so.
                if outcome.is_ok_and(|code| code == ResponseError::UnknownTopicOrPartition.code()) {
                    outcome = Ok(ResponseError::NotLeaderOrFollower.code());
                }
            }

            if !retry.after_outcome(outcome).await {
                return Ok((result?, sent > 1));
            }
        }
    }
}

/// The result of a lookup before a change, which the server may refuse although it allows the change.
pub(super) fn unless_refused<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if matches!(error, ClientError::Refused(_)) && !error.is_transient() => Ok(None),
        result => result.map(Some),
    }
}

/// The first of these codes that is an error, or 0.
pub(super) fn first_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    codes.into_iter().find(|code| *code != 0).unwrap_or(0)
}

#[cfg(test)]
mod tests;
