//! Uses the admin servers. Restarts brokers as the operator does: it takes the disruption lease, drains one, stops it, and takes the drain back.

use std::ops::RangeInclusive;
use std::time::Duration;

use chronik_base_net::http_client;
use chronik_server_admin::TierStatus;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::cluster::{ADMIN_PORT, TOKEN};
use crate::faults::STORM;
use crate::mix::Feature;
use crate::os::{HostId, address_of, now};
use crate::random::{pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

const LEASE: &str = "disruption-lease";

pub struct Operator<'a> {
    run: &'a Run,
    http: Client,
    /// Those whose admin servers are used.
    pub hosts: RangeInclusive<HostId>,
}

pub async fn restart_brokers(run: &Run) {
    let (operator, until) = (Operator::new(run), now() + STORM / 2);
    while let Some(broker) = pick(run.cluster.brokers()).filter(|_| now() < until) {
        operator.restart(broker).await;
    }
}

pub async fn decommission_brokers(run: &Run) {
    let (operator, until) = (Operator::new(run), now() + STORM / 2);
    while let Some(broker) = pick(run.cluster.brokers()).filter(|_| now() < until) {
        let operation = Uuid::new_v4();
        let lease = operator.lease(operation).await;
        let path = format!("brokers/{broker}/decommission?lease={lease}");
        if operator
            .attempt(Method::PUT, &path, &Value::Null)
            .await
            .is_some_and(|(status, _)| status.is_success())
        {
            count_feature(Feature::Decommissions);
        }
        pause(500..=8000).await;
        operator.undo_decommission(broker, operation, lease).await;
    }
}

/// Metadata that is recovered from an old disk may have a decommission that was undone since.
pub async fn undo_all_decommissions(run: &Run) {
    let operator = Operator::new(run);
    for broker in run.cluster.brokers() {
        let operation = Uuid::new_v4();
        operator.undo_decommission(broker, operation, operator.lease(operation).await).await;
    }
}

pub fn admin_client() -> Client {
    http_client::internal(None).timeout(Duration::from_secs(3)).build().expect("an HTTP client")
}

/// The metrics of those brokers that answer.
pub async fn metrics_of(http: &Client, brokers: RangeInclusive<HostId>) -> Vec<String> {
    let mut pages = Vec::new();
    for broker in brokers {
        let request =
            http.get(format!("http://{}:{ADMIN_PORT}/metrics", address_of(broker))).bearer_auth(TOKEN);
        let response = http_client::send(request, 16 << 20).await;
        pages.extend(response.map(|(_, page)| String::from_utf8_lossy(&page).into_owned()));
    }
    pages
}

impl Operator<'_> {
    pub fn new(run: &Run) -> Operator<'_> {
        Operator { run, http: admin_client(), hosts: run.cluster.brokers() }
    }

    /// One call of any broker. `None` if there is no answer.
    pub async fn attempt(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Option<(StatusCode, Option<Value>)> {
        let url = format!("http://{}:{ADMIN_PORT}/v1/{path}", address_of(pick(self.hosts.clone())?));
        let request = self.http.request(method.clone(), url).bearer_auth(TOKEN).body(body.to_string());
        let response = http_client::send(request, 1 << 20).await;
        tracing::trace!("{method} {path}: {response:?}");
        response.ok().map(|(status, body)| (status, serde_json::from_slice(&body).ok()))
    }

    /// Calls any broker, until one accepts the request or says that it conflicts with the lease.
    async fn call(&self, method: Method, path: &str, body: &Value) -> Option<Value> {
        loop {
            match self.attempt(method.clone(), path, body).await {
                Some((status, body)) if status.is_success() => return body,
                Some((StatusCode::CONFLICT, _)) => return None,
                _ => pause(50..=300).await,
            }
        }
    }

    pub async fn tier_status(&self) -> TierStatus {
        serde_json::from_value(self.call(Method::GET, "tier", &Value::Null).await.unwrap_or_default())
            .expect("a status")
    }

    pub async fn metrics(&self) -> Vec<String> {
        metrics_of(&self.http, self.hosts.clone()).await
    }

    /// Takes or renews the lease, and returns its number.
    pub async fn lease(&self, operation: Uuid) -> u64 {
        loop {
            let lease = self.call(Method::POST, LEASE, &json!({ "operationId": operation, "ttl": 10 })).await;
            if let Some(number) = lease.and_then(|lease| lease["number"].as_u64()) {
                return number;
            }
            pause(100..=500).await;
        }
    }

    /// Takes a broker back into service, and releases the operation's lease, which may have expired.
    pub async fn undo_decommission(&self, broker: HostId, operation: Uuid, mut lease: u64) {
        for what in ["decommission", "cordon"] {
            let path = |lease: u64| format!("brokers/{broker}/{what}?lease={lease}");
            while self.call(Method::DELETE, &path(lease), &Value::Null).await.is_none() {
                lease = self.lease(operation).await;
            }
        }
        self.call(Method::DELETE, &format!("{LEASE}?lease={lease}"), &Value::Null).await;
    }

    async fn drain(&self, method: Method, broker: HostId, lease: u64) -> Option<Value> {
        self.call(method, &format!("brokers/{broker}/drain?lease={lease}"), &Value::Null).await
    }

    async fn restart(&self, broker: HostId) {
        let operation = Uuid::new_v4();
        let mut lease = self.lease(operation).await;
        self.drain(Method::PUT, broker, lease).await;
        pause(100..=2000).await;
        if self.drain(Method::GET, broker, lease).await.is_some_and(|progress| progress["done"] == true) {
            tracing::info!("broker {broker} is drained, and is restarted");
            self.run.cluster.stop(broker);
            count_feature(Feature::Drains);
            pause(100..=2000).await;
        }
        while self.drain(Method::DELETE, broker, lease).await.is_none() {
            lease = self.lease(operation).await;
        }
        self.call(Method::DELETE, &format!("{LEASE}?lease={lease}"), &Value::Null).await;
        // Meanwhile the other operator gets the lease.
        pause(100..=1000).await;
        let late = self.drain(Method::PUT, broker, lease).await;
        ensure!(
            late.is_none(),
            "fencing",
            "broker {broker} is drained with the lease {lease}, which has ended"
        );
    }
}

/// The value of a series on a page of [`Operator::metrics`]. `series` is its name with its labels.
pub fn metric(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
