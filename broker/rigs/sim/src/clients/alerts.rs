//! Silence is a failure, and so is a false alarm: the status and the metrics say whether the tier keeps its promises.

use std::time::Duration;

use chronik_server_admin::TierStatus;
use tokio::time::sleep;

use super::operator::{Operator, metric};
use crate::os::now;
use crate::report::ensure;
use crate::run::{PATIENCE, Run};

/// The conditions of the chart's alerts, for the metrics of one broker.
fn is_alert_firing(page: &str) -> bool {
    let value = |name: &str| metric(page, &format!("chronik_tier_{name}")).expect("a metric of the tier");
    let interval = value("upload_interval_seconds");
    value("failing") + value("waiting_partitions") > 0.0
        || value("upload_lag_seconds") - 2.0 * interval > 60.0
        || value("recovery_point_age_seconds") - 3.0 * interval > 120.0
}

/// Waits until both the status and an alert show a problem, or neither does.
pub async fn expect(run: &Run, has_problem: bool) {
    let (operator, deadline) = (Operator::new(run), now() + PATIENCE);
    loop {
        let TierStatus { brokers, .. } = operator.tier_status().await;
        let is_shown = brokers
            .values()
            .flatten()
            .any(|it| it.error.is_some() || it.is_behind || it.waiting_partitions > 0);
        if is_shown == has_problem
            && operator.metrics().await.iter().any(|page| is_alert_firing(page)) == has_problem
        {
            return;
        }
        ensure!(
            now() < deadline,
            if has_problem { "no silent failure" } else { "no false alarm" },
            "{brokers:?}"
        );
        sleep(Duration::from_secs(3)).await;
    }
}
