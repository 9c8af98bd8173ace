//! Requests to the coordinators of groups and transactional ids, which are retried until the coordinator is
//! available.

use std::time::Duration;

use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, sleep};

use super::admin::first;
use super::cluster::Client;
use super::connection::RequestVersion;
use super::error::{ClientError, check};

/// The delay before a retry while a coordinator is not available.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`, `NOT_COORDINATOR`
const COORDINATOR_NOT_READY: [i16; 3] = [14, 15, 16];

/// The type of a coordinator, with its number in FindCoordinator.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Group = 0,
    Transaction = 1,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Transaction => "transactional id",
        }
    }
}

impl Client {
    /// Sends a request to the coordinator of `id`, and retries while that is not available. `code` extracts the error
    /// code from the response.
    pub(super) async fn call_coordinator<R: RequestVersion>(
        &mut self,
        kind: Kind,
        id: &str,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let deadline = Instant::now() + self.timeout();
        loop {
            let broker = self.coordinator(kind, id, deadline).await?;
            let response = self.broker(broker).await?.call(request).await?;
            if !COORDINATOR_NOT_READY.contains(&code(&response)) || Instant::now() >= deadline {
                return Ok(response);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request to every broker, for requests that cover all groups or transactional ids that a broker
    /// coordinates.
    pub(super) async fn call_every_coordinator<R: RequestVersion>(
        &mut self,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<Vec<(i32, R::Response)>, ClientError> {
        let brokers: Vec<i32> = self.cluster(Some(&[])).await?.brokers.into_keys().collect();
        let mut responses = Vec::with_capacity(brokers.len());
        for id in brokers {
            let deadline = Instant::now() + self.timeout();
            let response = loop {
                let response = self.broker(id).await?.call(request).await?;
                if !COORDINATOR_NOT_READY.contains(&code(&response)) || Instant::now() >= deadline {
                    break response;
                }
                sleep(RETRY_DELAY).await;
            };
            responses.push((id, response));
        }
        Ok(responses)
    }

    /// The id of the broker that coordinates `id`.
    pub(super) async fn coordinator(
        &mut self,
        kind: Kind,
        id: &str,
        deadline: Instant,
    ) -> Result<i32, ClientError> {
        let key = StrBytes::from_string(id.to_owned());
        let request =
            FindCoordinatorRequest::default().with_key_type(kind as i8).with_coordinator_keys(vec![key]);
        let what = || format!("find the coordinator of {} {id}", kind.name());
        let found = loop {
            let response = self.call_any(&request).await?;
            let found = first(response.coordinators, what)?;
            if !COORDINATOR_NOT_READY.contains(&found.error_code) || Instant::now() >= deadline {
                break found;
            }
            sleep(RETRY_DELAY).await;
        };
        check(found.error_code, found.error_message.as_deref(), what)?;
        // Updates the addresses of the brokers.
        self.cluster(Some(&[])).await?;
        Ok(found.node_id.0)
    }
}
