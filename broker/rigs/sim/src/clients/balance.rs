//! Gives `chronik.balance=auto` something to do, and checks it: the moves end, keep replicas in their racks and in sync, relieve a
//! full disk or say why not, and fill no other.

mod disks;
mod load;
mod view;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use chronik_logic_data::balance::{DISK_LIMIT_PERCENT, DISK_TARGET_PERCENT};
use tokio::time::sleep;

pub use self::load::Load;
use self::load::{Sizes, TOPIC};
use self::view::{Key, View, host, look, racks_of, target_of};
use super::{Route, consumer};
use crate::cluster::LEADER_RACK;
use crate::mix::Feature;
use crate::oracle::Topic;
use crate::os::{HostId, now};
use crate::random::pause;
use crate::report::ensure;
use crate::run::Run;

/// A broker whose disk has stalled again and again gets no replicas for up to five minutes.
const PATIENCE: Duration = Duration::from_secs(360);
/// The moves have ended when there was none for this long.
const QUIET: Duration = Duration::from_secs(10);
/// The same without a load, when no average has to follow a change.
const QUIET_WHEN_IDLE: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A disk that needs relief, and one that neither needs it nor takes more.
const FULL_PERCENT: u64 = 90;
const CROWDED_PERCENT: u64 = 76;

/// To be called just before the faults begin.
pub async fn start(run: &Rc<Run>) -> Load {
    let load = Load::start(run).await;
    run.start_client("small disks".to_string(), disks::shrink_in_turn);
    // A decommission may leave a rack without a broker.
    if !run.mix.has(Feature::Decommissions) {
        run.start_client("racks".to_string(), watch_racks);
    }
    load
}

/// Whether nobody reassigns this partition by hand.
fn is_left_to_balancing(run: &Run, (topic, _): &Key) -> bool {
    topic == TOPIC
        || !run.mix.has(Feature::Moves)
            && [Topic::Plain.name(), Topic::Mixed.name()].contains(&topic.as_str())
}

async fn watch_racks(run: &Run) {
    let (mut route, mut first) = (Route::new(run), View::new());
    while !run.is_ending.get() {
        let view = look(&mut route).await;
        check_racks(run, &first, &view);
        for (key, p) in view {
            first.entry(key).or_insert(p);
        }
        pause(200..=1000).await;
    }
}

fn check_racks(run: &Run, before: &View, view: &View) {
    for (key, p) in view.iter().filter(|(key, _)| is_left_to_balancing(run, key)) {
        let racks = before.get(key).map_or(0, |before| racks_of(run, before));
        ensure!(
            racks_of(run, p) >= racks,
            "racks hold",
            "{key:?} was in {racks} racks, and moves to {:?}",
            p.replica_nodes
        );
    }
}

/// To be called after the last checks of the other clients.
pub async fn check(run: &Run, load: Load) {
    let settled = settle(run, QUIET, |view| why_not_in_place(run, view)).await;
    let (topic_id, sizes) = load.stop();
    tokio::select! {
        biased;
        () = relieve_a_disk(run, &settled, &sizes) => {}
        () = watch_moves(run, &settled) => {}
    }
    // It is not in the tier, which is all that a restore or a recovery can rely on.
    super::admin::delete_topic(&mut Route::new(run), topic_id).await;
    for partition in Topic::Plain.partitions() {
        consumer::check_replicas(run, partition).await;
    }
}

/// Waits until no replicas have moved or changed their order for the time `quiet`, and nothing is `unfinished`.
async fn settle(run: &Run, quiet: Duration, unfinished: impl Fn(&View) -> Option<String>) -> View {
    let (mut route, deadline) = (Route::new(run), now() + PATIENCE);
    let (mut last, mut since) = (View::new(), now());
    loop {
        let view = look(&mut route).await;
        let change = view.iter().find_map(|(key, p)| {
            let is_same = last.get(key).is_some_and(|before| before.replica_nodes == p.replica_nodes);
            (!is_same).then(|| format!("{key:?} has changed to {:?}", p.replica_nodes))
        });
        match unfinished(&view).or(change) {
            Some(why) => {
                ensure!(now() < deadline, "the moves end", "{why}");
                since = now();
            }
            None if now() >= since + quiet => return view,
            None => {}
        }
        last = view;
        sleep(LOOK_EVERY).await;
    }
}

fn why_not_in_place(run: &Run, view: &View) -> Option<String> {
    let racks = view::racks_among(run, run.cluster.brokers());
    view.iter().find_map(|(key, p)| {
        let is_near = |id: HostId| run.cluster.rack(id) == Some(LEADER_RACK);
        let why = if p.isr_nodes.len() < p.replica_nodes.len() || p.replica_nodes.len() > view::REPLICAS {
            "is moving or catching up"
        } else if is_left_to_balancing(run, key) && racks_of(run, p) < racks {
            "leaves out a rack"
        } else if key.0 == Topic::Plain.name() && !(p.leader_id.0 > 0 && is_near(host(&p.leader_id))) {
            "is not led from its leader rack"
        } else {
            return None;
        };
        Some(format!("{key:?} {why}: {p:?}"))
    })
}

/// Without faults, no move lowers the number of in-sync replicas. Never returns.
async fn watch_moves(run: &Run, settled: &View) {
    // Hidden damage may show at any time.
    let (mut route, damaged) = (Route::new(run), usize::from(run.mix.destroys_data()));
    loop {
        let view = look(&mut route).await;
        check_racks(run, settled, &view);
        for (key, p) in &view {
            let in_sync = settled.get(key).map_or(0, |before| before.isr_nodes.len());
            ensure!(p.isr_nodes.len() + damaged >= in_sync, "moves keep the ISR", "{key:?}: {p:?}");
        }
        sleep(LOOK_EVERY / 4).await;
    }
}

/// Makes one disk too full: first while no other has room, then while all have.
async fn relieve_a_disk(run: &Run, settled: &View, sizes: &Sizes) {
    // The leader rack has two brokers, so each can take over from the other.
    let largest = &settled[&(TOPIC.to_string(), sizes.len() as i32 - 1)];
    let full = target_of(largest).find(|id| run.cluster.rack(*id) == Some(LEADER_RACK));
    let full = full.expect("a replica in each rack");
    let mut crowded = BTreeMap::new();
    for id in run.cluster.brokers().filter(|id| *id != full) {
        crowded.insert(id, disks::shrink(run, id, CROWDED_PERCENT).await);
    }
    // By then, all moves that were planned for the larger disks have begun.
    let before = settle(run, QUIET_WHEN_IDLE, |_| None).await;
    let capacity = disks::shrink(run, full, FULL_PERCENT).await;
    let within_limits = |view: &View| {
        crowded.iter().for_each(|(id, capacity)| check_limit(&before, view, sizes, *id, *capacity));
        None
    };
    settle(run, QUIET_WHEN_IDLE, within_limits).await;
    disks::expect_alert_while_full(run, full).await;

    crowded.into_keys().for_each(disks::enlarge);
    let (mut route, deadline) = (Route::new(run), now() + PATIENCE);
    loop {
        let used = disks::report(run, full).await.1;
        // What is left may have been assigned by hand.
        if used * 100 <= capacity * DISK_LIMIT_PERCENT || skewed_on(&look(&mut route).await, full).is_empty()
        {
            break;
        }
        ensure!(now() < deadline, "relief", "broker {full} keeps {used} bytes on a disk for {capacity}");
        sleep(LOOK_EVERY).await;
    }
    settle(run, QUIET_WHEN_IDLE, |_| None).await;
    disks::enlarge(full);
}

/// The partitions of the load that are on a broker, or are moving to it.
fn skewed_on(view: &View, id: HostId) -> Vec<usize> {
    let there = view.iter().filter(|((topic, _), p)| topic == TOPIC && target_of(p).any(|other| other == id));
    there.map(|((_, index), _)| *index as usize).collect()
}

/// A broker's replicas are at least as large as what was acknowledged, and they all count when it gets another one.
fn check_limit(before: &View, view: &View, sizes: &Sizes, id: HostId, capacity: u64) {
    let (had, has) = (skewed_on(before, id), skewed_on(view, id));
    let used: u64 = has.iter().map(|index| sizes[*index]).sum();
    ensure!(
        has.iter().all(|index| had.contains(index)) || used * 100 <= capacity * DISK_TARGET_PERCENT,
        "targets have room",
        "broker {id} had {had:?} of {TOPIC}, and gets {has:?}: {used} bytes on a disk for {capacity}"
    );
}
