//! Tests of a quorum of several voters, which talk to each other over the loopback device.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, TopicId, TopicIdPartition, Uuid};
use chronik_cluster_peer::{Introduction, PeerRequest, PeerResponse};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, ControllerError, DiskDelay, Join, VoterChange};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};

use crate::testing::{
    Node, SESSION_MS, cluster, cluster_with, three_with_one_voter, until, until_voters_are,
};
use crate::*;

impl Node {
    fn image(&self) -> Arc<MetadataImage> {
        self.store().image()
    }
}

/// Three brokers that all vote.
async fn three() -> [Node; 3] {
    three_with(SESSION_MS).await
}

async fn three_with(session_ms: i64) -> [Node; 3] {
    let nodes = cluster_with(session_ms).await;
    until_voters_are(3, &nodes).await;
    nodes
}

/// The index of the active controller, which all that run agree on.
async fn leader(nodes: &[Node]) -> usize {
    let found = || {
        let mut running = nodes.iter().filter(|n| n.running.is_some()).map(|n| n.store().leader());
        let first = running.next()??;
        running.all(|leader| leader == Some(first)).then_some(first)
    };
    until("there is one active controller", || found().is_some()).await;
    let leader = found().unwrap_or(BrokerId(nodes[0].id));
    nodes.iter().position(|n| n.id == leader.0).unwrap()
}

/// Makes a change as brokers do: it defines a WAL profile.
async fn define(node: &Node, profile: &str) {
    let fields = [(format!("chronik.wal.profile.{profile}.max.delay.us"), "7".to_string())];
    let defined = node.store().request(BrokerRequest::SetWalProfiles { fields: fields.into() }).await;
    assert_eq!(defined, Ok(BrokerAnswer::Done));
    assert!(node.image().wal_profile(profile).is_some(), "the answer is true here, too");
}

async fn agree(nodes: &[Node]) {
    let same = || {
        let images: Vec<_> = nodes.iter().map(|n| n.image().to_records()).collect();
        images.windows(2).all(|two| two[0] == two[1])
    };
    until("all have the same metadata", same).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_survives_the_loss_of_its_controller() {
    let mut nodes = three().await;
    let lost = leader(&nodes).await;
    define(&nodes[(lost + 1) % 3], "one").await;
    nodes[lost].stop().await;
    define(&nodes[(lost + 1) % 3], "two").await;
    let next = leader(&nodes).await;
    assert_ne!(next, lost);
    // It is found at its new address, and gets what it has missed.
    nodes[lost].start(None).await;
    assert!(nodes[lost].image().wal_profile("two").is_some());
    agree(&nodes).await;

    // A broker whose disk was lost takes its place with another one, but not while it still runs.
    let replaced = (next + 1) % 3;
    let join = Join {
        is_restored: false,
        feature_level: FEATURE_LEVEL,
        cluster_id: None,
        broker_id: BrokerId(nodes[replaced].id),
        disk_uuid: DiskUuid(Uuid::from_u128(40)),
        address: "127.0.0.1:1".to_string(),
    };
    let refused = nodes[next].store().request(BrokerRequest::Join(join)).await.unwrap_err();
    assert!(refused.message.contains("already runs at"), "{refused}");
    nodes[replaced].stop().await;
    let seed = (replaced + 1) % 3;
    let mut new = Node::new(&nodes[replaced].cluster_id, nodes[replaced].id, 40);
    new.start(Some(&nodes[seed])).await;
    let old = std::mem::replace(&mut nodes[replaced], new);
    let disks = |node: &Node| {
        let state = node.store().quorum_state()?;
        Some(state.voters.iter().map(|v| v.disk_uuid.0.as_u128()).any(|disk| disk == 40))
    };
    until("the new disk votes", || nodes.iter().any(|n| disks(n) == Some(true))).await;
    agree(&nodes).await;
    let returning = Introduction {
        disk_uuid: DiskUuid(Uuid::from_u128(old.disk)),
        ..Introduction::clone(&nodes[replaced].peers().me())
    };
    let why = nodes[seed].store().why_excluded(&returning).unwrap();
    assert!(why.contains("Start the broker with an empty data directory"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_decision_of_an_isolated_controller_does_not_count() {
    let nodes = three().await;
    let old = leader(&nodes).await;
    nodes[old].peers().isolated.store(true, Ordering::SeqCst);
    let store = nodes[old].store().clone();
    // Others may have decided since: an answer without a change could be outdated, too.
    let nothing: Result<(), _> = store.change(|_| Ok((Vec::new(), ()))).await;
    assert_eq!(nothing.unwrap_err().code, ResponseError::NotController);
    let written = || nodes[old].store().raft.metrics().borrow_watched().last_log_index;
    let before = written();
    let lonely = MetadataRecord::Topic { name: "lonely".to_string(), topic_id: TopicId::default() };
    let change = tokio::spawn(async move {
        let changed: Result<(), ControllerError> = store.change(|_| Ok((vec![lonely.clone()], ()))).await;
        changed
    });
    until("the change is under way", || change.is_finished() || written() > before).await;
    define(&nodes[(old + 1) % 3], "one").await;
    until("it no longer claims to lead", || nodes[old].store().leader().is_none()).await;
    assert!(nodes[old].store().quorum_state().is_none());
    nodes[old].peers().isolated.store(false, Ordering::SeqCst);
    assert_eq!(change.await.unwrap().unwrap_err().code, ResponseError::NotController);
    agree(&nodes).await;
    let image = nodes[old].image();
    assert!(image.wal_profile("one").is_some() && image.topic("lonely").is_none());
}

/// The voters may only be pausing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_waits_for_the_voters_as_long_as_the_controller_leads() {
    let nodes = three().await;
    let first = leader(&nodes).await;
    let store = nodes[first].store();
    define(&nodes[first], "earlier").await;
    agree(&nodes).await;
    // Stopped brokers would be fenced, and that change would hold up this one.
    for node in &nodes {
        node.peers().isolated.store(true, Ordering::SeqCst);
    }
    let is_lease_over = || {
        let answered = store.raft.metrics().borrow_watched().last_quorum_acked;
        answered.is_some_and(|at| at.elapsed() > Duration::from_millis(election::LEASE_MS))
    };
    until("the lease is over", is_lease_over).await;

    let topic = MetadataRecord::Topic { name: "late".to_string(), topic_id: TopicId::default() };
    let change = store.change(|_| Ok((vec![topic.clone()], ())));
    let refused = tokio::time::timeout(Duration::from_secs(60), change).await.unwrap().unwrap_err();
    assert_eq!(refused.code, ResponseError::NotController);
    assert!(!store.leads());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_away_for_long_gets_a_snapshot() {
    let mut nodes = three().await;
    let away = (leader(&nodes).await + 1) % 3;
    nodes[away].stop().await;
    let others = [(away + 1) % 3, (away + 2) % 3];
    for n in 0..100 {
        define(&nodes[others[n % 2]], &format!("p{n}")).await;
    }
    let first = |node: &Node| node.wal.replay().iter().map(|r| r.entry.index).filter(|i| *i > 0).min();
    let are_gone = || others.iter().all(|other| first(&nodes[*other]) > Some(60));
    until("the entries that it lacks are gone", are_gone).await;
    nodes[away].start(None).await;
    assert!(nodes[away].image().wal_profile("p99").is_some());
    agree(&nodes).await;
}

/// An earlier version has purged the log, and was stopped before it had written the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_snapshot_is_missing_fetches_one() {
    let mut nodes = three().await;
    let broken = (leader(&nodes).await + 1) % 3;
    let has_purged = |node: &Node| node.wal.replay().iter().any(|r| r.entry.kind == MetaEntryKind::Purge);
    for n in 0..30 {
        define(&nodes[broken], &format!("p{n}")).await;
    }
    until("it has purged its log", || has_purged(&nodes[broken])).await;
    nodes[broken].stop().await;
    std::fs::remove_dir_all(nodes[broken].dir.path().join("snapshots")).unwrap();
    nodes[broken].seeds = vec![nodes[(broken + 1) % 3].peers().me().address.clone()];
    nodes[broken].start(None).await;
    assert!(nodes[broken].image().wal_profile("p0").is_some());
    agree(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_nobody_reaches_resigns() {
    let nodes = three_with(2_000).await;
    let old = leader(&nodes).await;
    nodes[old].peers().unreachable.store(true, Ordering::SeqCst);
    until("another one leads", || (1..3).any(|n| nodes[(old + n) % 3].store().leads())).await;
    until("it knows that it lacks changes", || nodes[old].controller().is_outdated()).await;
}

/// With too many such voters, nothing could be changed any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_disk_hangs_gets_no_vote() {
    let nodes = cluster::<2>().await;
    nodes[1].controller().report_disk(DiskDelay { write_age_ms: 1, limit_ms: 1 });
    let is_impaired = || nodes[0].image().broker(BrokerId(2)).is_some_and(|b| b.impairment.is_some());
    until("it is impaired", is_impaired).await;
    let change =
        VoterChange { broker_id: BrokerId(2), disk_uuid: nodes[1].peers().me().disk_uuid, votes: true };
    let refused = nodes[0].store().change_voter(change, Duration::from_secs(60)).await.unwrap_err();
    assert!(refused.message.contains("Broker 2 cannot vote"), "{refused}");
}

/// Its start counter is current, so it returns as the same member, with fewer entries than it has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_restored_from_a_snapshot_of_its_running_disk_gets_its_entries_again() {
    let mut nodes = three().await;
    let first = leader(&nodes).await;
    let restored = (first + 1) % 3;
    let copy = MemoryWal::default();
    for replayed in nodes[restored].wal.replay() {
        copy.submit(replayed.entry, Box::new(drop));
    }
    let dir = tempfile::tempdir().unwrap();
    // After the log, so that the snapshots cover all that it has purged.
    std::fs::create_dir(dir.path().join("snapshots")).unwrap();
    for file in std::fs::read_dir(nodes[restored].dir.path().join("snapshots")).unwrap().flatten() {
        // A file that is being written may be gone.
        let _ = std::fs::copy(file.path(), dir.path().join("snapshots").join(file.file_name()));
    }
    define(&nodes[restored], "forgotten").await;
    let is_acknowledged = || nodes.iter().any(|node| node.store().known_quorum().caught_up.len() == 3);
    until("the controller knows that all have it", is_acknowledged).await;
    nodes[restored].stop().await;
    (nodes[restored].wal, nodes[restored].dir) = (copy, dir);
    tokio::time::timeout(Duration::from_secs(60), nodes[restored].start(None)).await.expect("it catches up");
    assert!(nodes[restored].image().wal_profile("forgotten").is_some());
    for node in &nodes {
        node.store().raft.with_raft_state(|_| ()).await.expect("the controller goes on");
    }
    // It is needed for a majority now.
    nodes[first].stop().await;
    define(&nodes[restored], "later").await;
    assert!(nodes[restored].image().wal_profile("forgotten").is_some());
}

/// Both have voted for themselves, and go on with that: each time, one of them must win after all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_survivors_do_not_tie_for_ever() {
    let mut nodes = three().await;
    let lost = leader(&nodes).await;
    nodes[lost].stop().await;
    let survivors = [(lost + 1) % 3, (lost + 2) % 3];
    for round in 0..5 {
        for survivor in survivors {
            nodes[survivor].store().raft.trigger().elect(false).await.unwrap();
        }
        define(&nodes[survivors[round % 2]], &format!("after-{round}")).await;
    }
}

/// Makes `wanted` the active controller, by isolating those that are before.
async fn elect(nodes: &[Node], wanted: usize) {
    let start = Instant::now();
    loop {
        let leads = leader(nodes).await;
        if leads == wanted {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "it is never elected");
        nodes[leads].peers().isolated.store(true, Ordering::SeqCst);
        let id = BrokerId(nodes[leads].id);
        let follows = |node: &Node| node.store().leader().is_some_and(|now| now != id);
        until("another one leads", || {
            nodes.iter().enumerate().all(|(at, node)| at == leads || follows(node))
        })
        .await;
        nodes[leads].peers().isolated.store(false, Ordering::SeqCst);
    }
}

/// The batch that it writes then was decided on metadata that others have changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_controller_that_is_deposed_while_it_decides_decides_again() {
    let nodes = three().await;
    let old = leader(&nodes).await;
    let topic =
        |id: u128| MetadataRecord::Topic { name: "t".to_string(), topic_id: TopicId(Uuid::from_u128(id)) };
    let mut decisions = 0;
    let decide = |image: &MetadataImage| {
        decisions += 1;
        if image.topic("t").is_some() {
            return Ok((Vec::new(), "it exists"));
        }
        tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(async {
                nodes[old].peers().isolated.store(true, Ordering::SeqCst);
                let others = [(old + 1) % 3, (old + 2) % 3];
                let next = || others.into_iter().find(|other| nodes[*other].store().leads());
                let create = |image: &MetadataImage| {
                    Ok((if image.topic("t").is_some() { Vec::new() } else { vec![topic(1)] }, ()))
                };
                let started = Instant::now();
                loop {
                    if let Some(next) = next()
                        && nodes[next].store().change(create).await.is_ok()
                    {
                        break;
                    }
                    assert!(started.elapsed() < Duration::from_secs(60), "no other one leads");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                nodes[old].peers().isolated.store(false, Ordering::SeqCst);
                elect(&nodes, old).await;
            });
        });
        Ok((vec![topic(2)], "created"))
    };
    assert_eq!(nodes[old].store().change(decide).await, Ok("it exists"));
    assert_eq!(decisions, 2);
    agree(&nodes).await;
    for node in &nodes {
        assert_eq!(node.image().topic("t").unwrap().id, TopicId(Uuid::from_u128(1)));
    }
}

/// It could lose its disk's identity until then, and found another cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_takes_nobody_until_it_is_sure_to_continue() {
    let [founder] = cluster().await;
    let join = Join {
        is_restored: false,
        feature_level: FEATURE_LEVEL,
        cluster_id: None,
        broker_id: BrokerId(2),
        disk_uuid: DiskUuid(Uuid::from_u128(2)),
        address: "127.0.0.1:1".to_string(),
    };
    let join = BrokerRequest::Join(join);
    founder.peers().introduce(|me| me.cluster_id = None);
    let early = founder.store().answer_broker(&join).await.unwrap_err();
    assert_eq!(early.code, ResponseError::NotController, "{early}");
    founder.peers().introduce(|me| me.cluster_id = Some(founder.cluster_id.clone()));
    founder.store().answer_broker(&join).await.unwrap();
}

/// It still has its connections, and would never know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_was_replaced_while_it_was_away_ends() {
    let nodes = three().await;
    let away = (leader(&nodes).await + 1) % 3;
    nodes[away].peers().isolated.store(true, Ordering::SeqCst);
    let mut new = Node::new(&nodes[away].cluster_id, nodes[away].id, 40);
    new.start(Some(&nodes[(away + 1) % 3])).await;
    nodes[away].peers().isolated.store(false, Ordering::SeqCst);
    let why = tokio::time::timeout(Duration::from_secs(60), nodes[away].store().excluded()).await;
    assert!(why.as_ref().is_ok_and(|why| why.contains("was replaced")), "{why:?}");
}

/// A message is repeated if it is not answered within a heartbeat, and would take as long again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_slow_with_each_message_catches_up() {
    let nodes = cluster::<2>().await;
    nodes[1].peers().entries_delay_ms.store(600, Ordering::SeqCst);
    define(&nodes[0], "one").await;
    let is_known = || {
        let state = nodes[0].store().quorum_state();
        state.is_some_and(|state| {
            state.observers.iter().all(|other| other.end.is_some_and(|end| end >= state.high_watermark))
        })
    };
    until("the leader knows that it has all entries", is_known).await;
}

/// The entries take longer than openraft waits for their answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_broker_on_a_slow_link_gets_its_metadata_once() {
    const ENTRIES: usize = 30;
    const ENTRY_BYTES: usize = 10_000;
    let cluster_id = Uuid::new_v4().to_string();
    let node = |id| Node { snapshot_every: 10_000, ..Node::new(&cluster_id, id, id as u128) };
    let mut first = node(1);
    first.start(None).await;
    for _ in 0..ENTRIES {
        let resource = ConfigResource::Broker(BrokerId(9));
        let large = MetadataRecord::Config { resource, name: "x".repeat(ENTRY_BYTES), value: None };
        first.store().change(|_| Ok((vec![large.clone()], ()))).await.unwrap();
    }

    let mut second = Node { link_bytes_per_second: Some(250_000), ..node(2) };
    let started = tokio::time::timeout(Duration::from_secs(30), second.start(Some(&first))).await;
    let carried_bytes = second.link.unwrap().carried_bytes();
    assert!(
        started.is_ok() && carried_bytes < 2 * ENTRIES * ENTRY_BYTES,
        "{started:?}, {carried_bytes} bytes"
    );
}

/// Until the change is complete, the quorum stops without its old voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_voters_count_only_when_their_change_is_complete() {
    let nodes = cluster::<2>().await;
    let store = nodes[0].store().clone();
    let both = store.raft.metrics().borrow_watched().membership_config.nodes().map(|(id, _)| *id).collect();
    let voters = || store.quorum_state().map(|state| state.voters.len());
    assert_eq!((voters(), store.known_quorum().caught_up), (Some(1), vec![BrokerId(1)]));

    nodes[1].peers().isolated.store(true, Ordering::SeqCst);
    let raft = store.raft.clone();
    tokio::spawn(async move { raft.change_membership(ChangeMembers::ReplaceAllVoters(both), true).await });
    until("the change has begun", || store.known_quorum().voters.len() == 2).await;
    assert_eq!(store.known_quorum().caught_up, []);
    // It has no state to show once it has noticed that it lacks a majority.
    assert!(matches!(voters(), Some(1) | None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_a_moment_behind_counts_as_caught_up() {
    let mut nodes = three().await;
    let slow = (leader(&nodes).await + 1) % 3;
    let asked = (slow + 2) % 3;
    nodes[slow].peers().entries_delay_ms.store(100, Ordering::SeqCst);
    // On a busy machine, it may really be too slow at times.
    for attempt in 0.. {
        assert!(attempt < 10, "it never counts as caught up just after a change");
        define(&nodes[asked], &format!("p{attempt}")).await;
        if nodes[asked].store().quorum().await.caught_up.len() == 3 {
            break;
        }
    }
    nodes[slow].stop().await;
    // The metrics of the quorum may be one change behind.
    for profile in ["missed", "too"] {
        define(&nodes[asked], profile).await;
    }
    assert!(!nodes[asked].store().quorum().await.caught_up.contains(&BrokerId(nodes[slow].id)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_tells_no_leader_epoch_until_it_has_caught_up() {
    let [controller, asking, mut restarted] = three_with_one_voter().await;
    let create = BrokerRequest::CreateInternalTopic { name: OFFSETS_TOPIC.to_owned() };
    restarted.store().request(create).await.unwrap();
    // Its log must have the topic as committed, or it would not know an epoch anyway.
    for n in 0..2 * restarted.snapshot_every {
        define(&restarted, &format!("p{n}")).await;
    }
    restarted.store().maybe_snapshot().await;
    let id = TopicIdPartition { topic_id: restarted.image().topic(OFFSETS_TOPIC).unwrap().id, partition: 0 };

    let known_epoch = async || {
        let began = Instant::now();
        loop {
            match asking.peers().call(BrokerId(3), PeerRequest::LeaderEpoch(id)).await {
                Ok(PeerResponse::LeaderEpoch(epoch)) => return epoch,
                other => assert!(began.elapsed() < Duration::from_secs(60), "{other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };

    restarted.stop().await;
    restarted.seeds = vec![asking.peers().me().address.clone()];
    controller.peers().isolated.store(true, Ordering::SeqCst);
    tokio::join!(restarted.start(None), async {
        assert_eq!(known_epoch().await, None);
        controller.peers().isolated.store(false, Ordering::SeqCst);
    });

    // It has risen if the restarted broker was the leader.
    let current = controller.image().partition(id).unwrap().leader_epoch;
    assert_eq!(known_epoch().await, Some(current));
}

/// The new disk hangs, so the vote stays with the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_with_a_new_disk_does_not_count_as_the_voter_that_it_was() {
    let mut nodes = three().await;
    let controller = leader(&nodes).await;
    let replaced = (controller + 1) % 3;
    nodes[replaced].stop().await;
    let id = BrokerId(nodes[replaced].id);
    let mut new = Node::new(&nodes[replaced].cluster_id, id.0, 40);
    new.disk_delay = DiskDelay { write_age_ms: 1, limit_ms: 1 };
    let store = nodes[controller].store();

    let check = async {
        let has_new_disk = || store.image().broker(id).is_some_and(|b| b.disk_uuid.0.as_u128() == 40);
        until("it has registered", has_new_disk).await;
        until("a controller confirms the voters", || !store.known_quorum().is_uncertain).await;
        let size = store.known_quorum().size(&store.image());
        assert_eq!(size.problem().unwrap().message, "the metadata quorum has 2 of 3 voters");
        let voters = store.voter_sets().0.concat();
        assert!(voters.len() == 3 && !voters.contains(&Some(id)), "{voters:?}");
    };
    tokio::select! {
        () = new.start(Some(&nodes[controller])) => panic!("a broker whose disk hangs stays fenced"),
        () = check => {}
    }
}

/// Its heartbeats still arrive, but their answers come too late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_with_slow_links_lets_the_others_elect() {
    let nodes = three().await;
    let slow = leader(&nodes).await;
    nodes[slow].peers().answers_delay_ms.store(600, Ordering::SeqCst);
    until("another one leads", || (1..3).any(|n| nodes[(slow + n) % 3].store().leads())).await;
    define(&nodes[(slow + 1) % 3], "one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_no_other_can_replace_continues_when_its_links_are_fast_again() {
    let nodes = three().await;
    let first = leader(&nodes).await;
    for node in &nodes {
        node.peers().answers_delay_ms.store(600, Ordering::SeqCst);
    }
    until("it no longer leads", || !nodes[first].store().leads()).await;
    let has_stopped_sending = async || {
        let raft = &nodes[(first + 1) % 3].store().raft;
        let heard = raft.with_raft_state(|state| state.vote_last_modified()).await.unwrap();
        heard.is_some_and(|at| at.elapsed() > Duration::from_millis(election::LEASE_MS))
    };
    let began = Instant::now();
    while !has_stopped_sending().await {
        assert!(began.elapsed() < Duration::from_secs(60), "its heartbeats do not end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    // The others still get no answers in time, so they cannot elect.
    nodes[first].peers().answers_delay_ms.store(0, Ordering::SeqCst);
    until("it leads again", || nodes[first].store().leads()).await;
    define(&nodes[first], "one").await;
}
