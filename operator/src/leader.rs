//! Leader election with a Lease of `coordination.k8s.io`, like that of Kubernetes' own components.
//!
//! Clocks of different machines are never compared. A lease counts as expired when this process has seen it unchanged for
//! its whole duration. The leader steps down earlier than that, so that there are never two.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::{Client, Error};
use thiserror::Error;
use tokio::time::Instant;

/// The duration of the lease: others may take it if it has not been renewed for this long.
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// The leader steps down if it could not renew the lease for this long.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of one request, so that there is time for another one if it hangs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Why this process is no longer the leader.
#[derive(Debug, Error)]
pub enum Lost {
    #[error("the lease is now held by {0}")]
    Taken(String),
    #[error("the lease could not be renewed for {time} s: {0}", time = RENEW_DEADLINE.as_secs())]
    NotRenewed(String),
}

/// Why an attempt to take or renew the lease failed.
#[derive(Debug, Error)]
enum AttemptError {
    #[error(transparent)]
    Api(Box<Error>),
    #[error("no response within {time} s", time = REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("held by {0}")]
    Held(String),
}

impl From<Error> for AttemptError {
    fn from(e: Error) -> AttemptError {
        AttemptError::Api(Box::new(e))
    }
}

/// A candidate for the leadership, or the leader.
pub struct Leader {
    api: Api<Lease>,
    name: String,
    identity: String,
    observed: Option<Observed>,
}

/// The last observed version of the lease, and when this process first saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Observed {
    version: Option<String>,
    since: Instant,
}

/// What to do with the lease.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// Take or renew it: it is held by this process, free or expired.
    Write,
    /// Another process holds it.
    Wait(String),
}

/// Decides depending on the lease and on how long it has been unchanged.
fn next_step(lease: Option<&Lease>, identity: &str, unchanged_for: Duration) -> Step {
    let Some(lease) = lease else { return Step::Create };
    let spec = lease.spec.as_ref();
    let holder = spec.and_then(|s| s.holder_identity.as_deref()).unwrap_or_default();
    let duration = spec.and_then(|s| s.lease_duration_seconds).and_then(|s| u64::try_from(s).ok());
    let duration = duration.map_or(LEASE_DURATION, Duration::from_secs);
    if holder.is_empty() || holder == identity || unchanged_for > duration {
        Step::Write
    } else {
        Step::Wait(holder.to_string())
    }
}

/// Calls `renew` at intervals, until the deadline after the last success. That counts from when the attempt began, since others may
/// have seen the renewal from then on.
async fn renew_until_lost(
    mut renewed: Instant,
    mut renew: impl AsyncFnMut() -> Result<(), AttemptError>,
) -> Lost {
    let mut last_error = "the operator itself was too slow".to_string();
    loop {
        let attempt = async {
            tokio::time::sleep(RENEW_INTERVAL).await;
            (Instant::now(), renew().await)
        };
        match tokio::time::timeout_at(renewed + RENEW_DEADLINE, attempt).await {
            Ok((began, Ok(()))) => renewed = began,
            Ok((_, Err(AttemptError::Held(by)))) => return Lost::Taken(by),
            Ok((_, Err(e))) => {
                tracing::warn!("cannot renew the lease, retrying: {e}");
                last_error = e.to_string();
            }
            Err(_) => return Lost::NotRenewed(last_error),
        }
    }
}

impl Leader {
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Leader {
        let api = Api::namespaced(client, namespace);
        Leader { api, name: name.to_string(), identity: identity.to_string(), observed: None }
    }

    /// Waits until this process holds the lease. Returns since when, for [`Leader::keep`].
    pub async fn acquire(&mut self) -> Instant {
        let mut logged = None;
        loop {
            let began = Instant::now();
            match self.attempt().await {
                Ok(()) => {
                    tracing::info!(lease = self.name, "this process is the leader now");
                    return began;
                }
                Err(e) => {
                    let why = e.to_string();
                    if logged.as_ref() != Some(&why) {
                        tracing::info!(lease = self.name, "waiting for the lease: {why}");
                        logged = Some(why);
                    }
                }
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }

    /// Renews the lease until it is lost, and returns why.
    pub async fn keep(&mut self, acquired: Instant) -> Lost {
        renew_until_lost(acquired, async || self.attempt().await).await
    }

    /// Releases the lease, so that another process can take it at once.
    pub async fn release(&mut self) {
        let released = tokio::time::timeout(REQUEST_TIMEOUT, async {
            let mut lease = self.api.get(&self.name).await?;
            let spec = lease.spec.get_or_insert_default();
            if spec.holder_identity.as_deref() == Some(&self.identity) {
                spec.holder_identity = Some(String::new());
                spec.lease_duration_seconds = Some(1);
                self.api.replace(&self.name, &PostParams::default(), &lease).await?;
            }
            Ok::<_, Error>(())
        });
        match released.await {
            Ok(Ok(())) => tracing::info!(lease = self.name, "the lease has been released"),
            Ok(Err(e)) => tracing::warn!(lease = self.name, "cannot release the lease: {e}"),
            Err(_) => tracing::warn!(lease = self.name, "cannot release the lease: no response"),
        }
    }

    /// Takes or renews the lease.
    async fn attempt(&mut self) -> Result<(), AttemptError> {
        tokio::time::timeout(REQUEST_TIMEOUT, self.take_or_renew())
            .await
            .unwrap_or(Err(AttemptError::Timeout))
    }

    async fn take_or_renew(&mut self) -> Result<(), AttemptError> {
        let lease = self.api.get_opt(&self.name).await?;

        // The age of a lease is measured on this clock, since that of its holder may differ.
        let version = lease.as_ref().and_then(|l| l.metadata.resource_version.clone());
        let observed = match self.observed.take() {
            Some(observed) if observed.version == version => observed,
            _ => Observed { version, since: Instant::now() },
        };
        let unchanged_for = observed.since.elapsed();
        self.observed = Some(observed);

        match (next_step(lease.as_ref(), &self.identity, unchanged_for), lease) {
            (Step::Wait(holder), _) => Err(AttemptError::Held(holder)),
            (Step::Write, Some(mut lease)) => {
                self.update(lease.spec.get_or_insert_default());
                // The resourceVersion makes this fail if another process has changed the lease.
                self.api.replace(&self.name, &PostParams::default(), &lease).await?;
                Ok(())
            }
            (Step::Create | Step::Write, _) => {
                let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
                let mut spec = LeaseSpec::default();
                self.update(&mut spec);
                let lease = Lease { metadata, spec: Some(spec) };
                self.api.create(&PostParams::default(), &lease).await?;
                Ok(())
            }
        }
    }

    /// Sets this process as the holder, and the time of the renewal.
    fn update(&self, spec: &mut LeaseSpec) {
        let now = MicroTime(Timestamp::now());
        if spec.holder_identity.as_deref() != Some(&self.identity) {
            spec.holder_identity = Some(self.identity.clone());
            spec.acquire_time = Some(now.clone());
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0).saturating_add(1));
        }
        spec.lease_duration_seconds = i32::try_from(LEASE_DURATION.as_secs()).ok();
        spec.renew_time = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held_by(holder: &str, seconds: i32) -> Lease {
        let spec = LeaseSpec {
            holder_identity: Some(holder.to_string()),
            lease_duration_seconds: Some(seconds),
            ..LeaseSpec::default()
        };
        Lease { spec: Some(spec), ..Lease::default() }
    }

    #[test]
    fn a_lease_is_only_taken_if_it_is_free_or_expired() {
        let s = Duration::from_secs;
        assert_eq!(next_step(None, "a", s(0)), Step::Create);
        assert_eq!(next_step(Some(&Lease::default()), "a", s(0)), Step::Write);
        assert_eq!(next_step(Some(&held_by("", 1)), "a", s(0)), Step::Write);
        assert_eq!(next_step(Some(&held_by("a", 15)), "a", s(0)), Step::Write);
        assert_eq!(next_step(Some(&held_by("b", 15)), "a", s(15)), Step::Wait("b".to_string()));
        assert_eq!(next_step(Some(&held_by("b", 15)), "a", s(16)), Step::Write);
        assert_eq!(next_step(Some(&held_by("b", -5)), "a", s(14)), Step::Wait("b".to_string()));
    }

    /// When the lease is lost if the API server does not respond in this part of the first minute.
    async fn lost_after(paused: std::ops::Range<Duration>) -> Option<Duration> {
        let began = Instant::now();
        let renew = async || {
            let responds = async {
                if paused.contains(&began.elapsed()) {
                    tokio::time::sleep_until(began + paused.end).await;
                }
            };
            tokio::time::timeout(REQUEST_TIMEOUT, responds).await.map_err(|_| AttemptError::Timeout)
        };
        let lost = tokio::time::timeout(Duration::from_secs(60), renew_until_lost(began, renew)).await;
        lost.ok().map(|_| began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_pause_of_the_api_server_does_not_cost_the_lease() {
        for start_ms in (0..4_000).step_by(250) {
            let [start, end] = [start_ms, start_ms + 6_500].map(Duration::from_millis);
            assert_eq!(lost_after(start..end).await, None, "from {start:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_leader_gives_up_before_others_can_take_the_lease() {
        let lost = lost_after(RENEW_INTERVAL + Duration::from_secs(1)..Duration::from_secs(59)).await;
        assert_eq!(lost, Some(RENEW_INTERVAL + RENEW_DEADLINE));
        assert!(RENEW_DEADLINE < LEASE_DURATION);
    }
}
