//! A majority of the voters that works must elect a controller: beside a broker with slow links, and after a change of the
//! voters was interrupted, with its entries on any subset of the members.

use std::time::Duration;

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use reqwest::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::admin::{create_topic, delete_topic};
use super::{Operator, Route, text};
use crate::cluster::wait_until_ended;
use crate::os::{Cut, HostId, Trap, now, world};
use crate::random::{one_in, pause, pick};
use crate::report::ensure;
use crate::run::Run;

/// Until a change is committed, including the requests that go to the broker which is down.
const ELECTION_LIMIT: Duration = Duration::from_secs(60);
/// A controller whose links are slow, but fast enough to stay elected, takes a round trip for each change that waits. Kafka's
/// admin client would wait for 30 s.
const ADMIN_PATIENCE: Duration = Duration::from_secs(10);
/// The controller looks at the voters each second.
const CHANGE_BEGINS_WITHIN: Duration = Duration::from_secs(5);

/// The two entries of a change.
#[derive(Clone, Copy, Debug)]
enum Step {
    OldAndNewVoters,
    NewVoters,
}

impl Step {
    fn is_in(self) -> fn(&[u8]) -> bool {
        match self {
            Step::OldAndNewVoters => |message| after_first_voters(message) == Some(b','),
            Step::NewVoters => |message| after_first_voters(message) == Some(b']'),
        }
    }
}

/// The byte that follows the first set of voters in a message.
fn after_first_voters(message: &[u8]) -> Option<u8> {
    const KEY: &[u8] = br#""configs":[["#;
    let sets = &message[message.windows(KEY.len()).position(|bytes| bytes == KEY)?..];
    sets.get(sets.iter().position(|byte| *byte == b']')? + 1).copied()
}

/// Checks that the metadata can be changed while the links of one broker are slow.
pub async fn expect_controller_without(run: &Run, slow: HostId) {
    let topic = CreatableTopic::default()
        .with_name(TopicName(text("beside-slow-links")))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let change = async {
        let mut route = Route::new(run);
        route.patience = ADMIN_PATIENCE;
        let id = create_topic(&mut route, topic).await;
        delete_topic(&mut route, id).await;
    };
    ensure!(
        timeout(ELECTION_LIMIT, change).await.is_ok(),
        "a majority elects",
        "no topic can be created and deleted while the links of broker {slow} are slow"
    );
}

/// To be called in a cluster of four brokers, before it has topics.
pub async fn interrupt_changes(run: &Run) {
    for subset in 0..8 {
        interrupt_change(run, subset).await;
    }
}

/// Decommissions a voter. The controller loses its power when the followers that are chosen by the bits of `subset` have an entry.
async fn interrupt_change(run: &Run, subset: u8) {
    let (operator, operation) = (Operator::new(run), Uuid::new_v4());
    let mut lease = operator.lease(operation).await;
    let (leader, voters) = run.cluster.wait_for_voters().await;
    let departing = pick(voters).expect("three voters");
    let step = if one_in(3) { Step::OldAndNewVoters } else { Step::NewVoters };

    // The controller hears no answers either, so it commits nothing.
    let followers = run.cluster.brokers().filter(|id| *id != leader);
    let mut cuts = Vec::new();
    for (bit, follower) in followers.enumerate() {
        cuts.push(Cut::Packets(follower, leader));
        if subset >> bit & 1 == 0 {
            cuts.push(Cut::Packets(leader, follower));
        }
    }
    tracing::info!("broker {departing} gives up its vote. At {step:?}: {cuts:?}");
    world(|world| {
        world.set_trap(Some(Trap { sender: leader, is_sprung_by: step.is_in(), cuts: cuts.clone() }))
    });
    operator
        .attempt(Method::PUT, &format!("brokers/{departing}/decommission?lease={lease}"), &Value::Null)
        .await;

    if wait_for_trap().await {
        pause(150..=400).await;
        // Either the controller stays away, or it returns and another broker does.
        let down = if one_in(3) { pick(run.cluster.brokers()).expect("a broker") } else { leader };
        run.cluster.broker(down).stays_down.set(true);
        for id in [leader, down] {
            world(|world| world.cut_power(id));
            wait_until_ended(id).await;
        }
        cuts.iter().for_each(|cut| world(|world| world.mend(*cut)));

        let elected = timeout(ELECTION_LIMIT, operator.lease(operation)).await;
        ensure!(
            elected.is_ok(),
            "a majority elects",
            "no controller without broker {down}, after {leader} has sent {step:?} without {departing} despite {cuts:?}"
        );
        lease = elected.unwrap_or(lease);
        run.cluster.broker(down).stays_down.set(false);
    }

    operator.undo_decommission(departing, operation, lease).await;
    run.cluster.wait_until_well().await;
    // With racks, the vote may return.
    sleep(Duration::from_secs(2)).await;
}

/// False if the entry is not sent, as when the controller has changed.
async fn wait_for_trap() -> bool {
    let deadline = now() + CHANGE_BEGINS_WITHIN;
    while world(|world| world.has_trap()) && now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
    world(|world| world.set_trap(None)).is_none()
}
