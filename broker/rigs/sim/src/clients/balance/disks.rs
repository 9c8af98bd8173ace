//! Makes disks small for a while. Their real size is far beyond what a run writes.

use chronik_logic_data::balance::{BalancePlan, DISK_LIMIT_PERCENT};
use reqwest::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{LOOK_EVERY, PATIENCE};
use crate::clients::Operator;
use crate::cluster::RESERVE_BYTES;
use crate::faults::STORM;
use crate::mix::Feature;
use crate::os::{HostId, now, world};
use crate::random::{number, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

/// Even a disk with hardly any replicas has this much room left when it is made small.
const SPARE_BYTES: u64 = 64 << 10;

/// A broker's capacity and the size of its replicas, once the active controller knows them.
pub async fn report(run: &Run, id: HostId) -> (u64, u64) {
    let operator = Operator::new(run);
    loop {
        let answer = operator.attempt(Method::GET, "balance", &Value::Null).await;
        if let Some((_, Some(body))) = answer.filter(|(status, _)| status.is_success()) {
            let plan: BalancePlan = serde_json::from_value(body).expect("a plan");
            let broker = plan.brokers.iter().find(|broker| broker.id == id as i32);
            if let Some(known) = broker.and_then(|it| Some((it.capacity_bytes?, it.now.disk_bytes))) {
                return known;
            }
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Gives a broker a disk that its replicas fill to `percent`, and waits until the active controller knows. Returns the capacity.
pub async fn shrink(run: &Run, id: HostId, percent: u64) -> u64 {
    let used = report(run, id).await.1;
    let capacity = (used * 100 / percent).max(used + SPARE_BYTES);
    let reserve: u64 = RESERVE_BYTES.parse().expect("a number");
    tracing::info!("broker {id} has {used} bytes, and a disk for {capacity}");
    world(|world| world.hosts[id].segment_space_bytes = Some(capacity + reserve));
    while report(run, id).await.0 > capacity {
        sleep(LOOK_EVERY).await;
    }
    capacity
}

/// Waits until the status names this disk and the metric of the alert is raised, unless the disk is relieved.
pub async fn expect_alert_while_full(run: &Run, id: HostId) {
    let (operator, deadline) = (Operator::new(run), now() + PATIENCE);
    loop {
        let (capacity, used) = report(run, id).await;
        if used * 100 <= capacity * DISK_LIMIT_PERCENT {
            return;
        }

        let status = operator.attempt(Method::GET, "status", &Value::Null).await;
        let advice = status.and_then(|(_, body)| body).unwrap_or_default()["balance"].take();
        let is_named = advice["obstacles"].to_string().contains(&format!("The disk of broker {id} stays"));
        let is_raised = |page: &String| page.contains("chronik_balance_unmet_goals{goal=\"disk\"} 1");
        if is_named && operator.metrics().await.iter().any(is_raised) {
            return;
        }
        ensure!(
            now() < deadline,
            "no silent failure",
            "broker {id} keeps {used} of {capacity} bytes: {advice}"
        );
        sleep(LOOK_EVERY).await;
    }
}

pub fn enlarge(id: HostId) {
    tracing::info!("broker {id} has a large disk");
    world(|world| world.hosts[id].segment_space_bytes = None);
}

/// A small disk may fill up, so this ends before the fault that must be the only one.
pub async fn shrink_in_turn(run: &Run) {
    let turns = async {
        while let Some(id) = pick(run.cluster.brokers()) {
            pause(200..=2000).await;
            shrink(run, id, number(82..=100)).await;
            pause(1000..=5000).await;
            enlarge(id);
            if Operator::new(run).metrics().await.iter().any(|page| has_moved(page)) {
                count_feature(Feature::Balancing);
            }
        }
    };
    let _ = timeout(STORM, turns).await;
    run.cluster.brokers().for_each(enlarge);
}

fn has_moved(page: &str) -> bool {
    let moves = page.lines().find_map(|line| line.strip_prefix("chronik_balance_moves_total "));
    moves.is_some_and(|count| count != "0")
}
