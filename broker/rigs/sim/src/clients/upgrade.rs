//! After an upgrade, the feature level rises by itself. It must not rise before the wait has passed, while a broker runs the
//! previous release, or while an administrator holds it.

use std::time::Duration;

use chronik_logic_data::feature_level::{FEATURE_LEVEL, FLOOR_LEVEL};
use chronik_logic_data::metadata::config::LEVEL_WAIT;
use reqwest::Method;
use serde_json::Value;
use tokio::time::sleep;

use super::profiles::set_for_brokers;
use super::{Operator, Route};
use crate::cluster::wait_until_ended;
use crate::mix::Feature;
use crate::os::{HostId, now};
use crate::random::{one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

/// Stands for the default of a day, in which a run would send a million heartbeats.
const WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// To be called in a cluster whose brokers all run the previous release, before it has topics.
pub async fn upgrade_brokers(run: &Run) {
    count_feature(Feature::Upgrade);
    let mut route = Route::new(run);
    let wait_ms = WAIT.as_millis().to_string();
    let is_held = one_in(2);
    set_for_brokers(&mut route, LEVEL_WAIT, if is_held { "-1" } else { &wait_ms }).await;

    let last = pick(run.cluster.brokers()).expect("a broker");
    for id in run.cluster.brokers().filter(|id| *id != last) {
        restart(run, id, Release::Current).await;
    }
    expect_floor_for(run, 2 * WAIT, "a broker is not upgraded yet").await;

    let mut upgraded_at = now();
    restart(run, last, Release::Current).await;
    if is_held {
        expect_floor_for(run, 2 * WAIT, "it is held").await;
        if one_in(2) {
            let returning = pick(run.cluster.brokers()).expect("a broker");
            restart(run, returning, Release::Previous).await;
            set_for_brokers(&mut route, LEVEL_WAIT, &wait_ms).await;
            expect_floor_for(run, 2 * WAIT, "a broker has gone back").await;
            upgraded_at = now();
            restart(run, returning, Release::Current).await;
        }
        set_for_brokers(&mut route, LEVEL_WAIT, &wait_ms).await;
    }

    while level(run).await != FEATURE_LEVEL {
        sleep(POLL_INTERVAL).await;
    }
    ensure!(
        now() >= upgraded_at + WAIT,
        "feature level",
        "it rose {:?} after the upgrade",
        now() - upgraded_at
    );
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Previous,
    Current,
}

async fn restart(run: &Run, id: HostId, release: Release) {
    let broker = run.cluster.broker(id);
    broker.stays_down.set(true);
    broker.is_previous_release.set(release == Release::Previous);
    run.cluster.stop(id);
    wait_until_ended(id).await;
    pause(0..=2000).await;
    broker.stays_down.set(false);
    run.cluster.wait_until_well().await;
}

async fn expect_floor_for(run: &Run, time: Duration, reason: &str) {
    sleep(time).await;
    let level = level(run).await;
    ensure!(level == FLOOR_LEVEL, "feature level", "it is {level}, although {reason}");
}

/// The cluster's feature level, according to any broker.
async fn level(run: &Run) -> u16 {
    let operator = Operator::new(run);
    loop {
        if let Some((_, Some(cluster))) = operator.attempt(Method::GET, "cluster", &Value::Null).await
            && let Ok(level) = serde_json::from_value(cluster["featureLevel"].clone())
        {
            return level;
        }
        sleep(POLL_INTERVAL).await;
    }
}
