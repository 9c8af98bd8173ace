//! Asks the brokers what only some operations need to know. Each query depends on what was found before.

use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::feature_level::SAFE_DEFAULTS_LEVEL;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
use futures::future::join_all;

use super::copy;
use super::desired::floor;
use super::desired::tier::guard;
use super::interface::{Brokers, Endpoint, Servers};
use super::observed::facts::Answer;
use super::plan::BelowFloor;
use super::plan::{Broker, ConfigVerdict, Input, Lease, Space, Spread};
use super::snapshot::Snapshot;
use crate::broker::admin::Maintenance;
use crate::broker::kafka::KafkaError;
use crate::context::REPORTER;
use crate::crd::cluster::{DiskCopy, OperationKind};

pub const NO_BROKER: &str = "no broker responds to the operator";
pub const NO_READY_BROKER: &str = "no broker is ready";

/// The internal topics, and the settings with their replication factors.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("__consumer_offsets", "offsets.topic.replication.factor"),
    ("__transaction_state", "transaction.state.log.replication.factor"),
    ("__share_group_state", "share.coordinator.state.topic.replication.factor"),
];

/// What both the planner and the disruption budget decide on.
pub struct Survey {
    pub brokers: Vec<Broker>,
    pub lease: Lease,
    /// The copy to a new disk, as far as it has come. `None` if nothing new is known about it.
    pub disk_copy: Option<DiskCopy>,
}

/// Completes the description of the brokers with their progress and the safety of their disks, and reads the lease.
pub async fn survey(api: &impl Brokers, snapshot: &Snapshot, mut brokers: Vec<Broker>) -> Survey {
    let complete = async {
        if let Some(endpoint) = snapshot.endpoint() {
            join_all(brokers.iter_mut().map(|broker| add_progress_and_safety(api, &endpoint, broker))).await;
        }
    };
    let ((), lease) = futures::future::join(complete, lease(api, snapshot)).await;

    let disk_copy = disk_copy(api, snapshot, &brokers).await;
    if let Some(disk_copy) = &disk_copy
        && let Some(broker) = brokers.iter_mut().find(|broker| broker.id == disk_copy.broker_id)
    {
        broker.copy_progress = Some(copy::describe(disk_copy));
    }
    Survey { brokers, lease, disk_copy }
}

pub async fn planner_input<'a>(
    api: &impl Brokers,
    snapshot: &'a Snapshot,
    Survey { brokers, lease, .. }: &'a Survey,
    config_verdict: &'a ConfigVerdict,
) -> Input<'a> {
    let Snapshot { cluster, facts, .. } = snapshot;
    let spec = &cluster.spec;
    let mut input = Input {
        now: snapshot.now,
        brokers,
        restart: spec.restart.as_ref(),
        unavoidable: spec.rollout.unavoidable,
        config_verdict,
        last: cluster.status.as_ref().and_then(|status| status.operation.as_ref()),
        windows: &spec.rollout.maintenance_windows,
        on_node_lost: &spec.on_node_lost,
        lease: lease.clone(),
        has_view: facts.view().is_some(),
        floor: below_floor(api, snapshot).await,
        has_quorum: facts.has_quorum(),
        under_min_isr: facts.view().map_or(0, |view| view.partitions.under_min_isr),
        widest_topic: widest_topic(api, snapshot, brokers).await,
        spread: spread(api, snapshot, brokers).await,
        space: None,
    };
    if !spec.paused && input.needs_space_check() {
        input.space = Some(space(api, snapshot, brokers).await);
    }
    input
}

/// The users' topics that have records in the tier. Only queried if the brokers would lose their store, or have lost it.
pub async fn topics_in_tier(api: &impl Brokers, snapshot: &Snapshot) -> Answer<Vec<String>> {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    if guard::store_at_stake(cluster, names, facts).is_none() && !guard::has_lost_store(&cluster.spec, facts)
    {
        return None;
    }
    Some(api.topics_in_tier(&snapshot.endpoint()?).await.map_err(|e| e.to_string()))
}

fn servers(snapshot: &Snapshot) -> Result<Servers, KafkaError> {
    snapshot.servers().ok_or_else(|| KafkaError::Unreachable(NO_READY_BROKER.to_string()))
}

async fn add_progress_and_safety(api: &impl Brokers, at: &Endpoint, broker: &mut Broker) {
    let decommission = broker.is_decommissioning().then_some(Maintenance::Decommission);
    if let Some(what) = decommission.or(broker.is_draining().then_some(Maintenance::Drain)) {
        broker.progress = Some(api.progress(at, broker.id, what).await.map_err(|e| e.to_string()));
    }
    if (broker.lost.is_some() || broker.is_disposable) && broker.member.is_some() {
        broker.disk_loss = Some(api.disk_loss_safe(at, broker.id).await.map_err(|e| e.to_string()));
    }
}

async fn lease(api: &impl Brokers, snapshot: &Snapshot) -> Lease {
    let (Some(view), Some(endpoint)) = (snapshot.facts.view(), snapshot.endpoint()) else {
        let is_serving = snapshot.facts.answers.values().any(|answers| answers.identity.is_some());
        return if is_serving {
            Lease::Unknown("no broker describes the cluster".to_string())
        } else {
            Lease::NotNeeded
        };
    };
    if matches!(&view.brokers[..], [only] if !only.draining) {
        return Lease::NotNeeded;
    }
    match api.lease(&endpoint).await.map(|lease| lease.number.zip(lease.holder)) {
        Ok(None) => Lease::Free,
        Ok(Some((number, holder)))
            if holder.operation_id == REPORTER
                && Some(&holder.cluster_uid) == snapshot.cluster.metadata.uid.as_ref() =>
        {
            Lease::Ours(number)
        }
        Ok(Some((_, holder))) => Lease::Taken(holder.operation_id),
        Err(e) => Lease::Unknown(e.to_string()),
    }
}

/// Only queried while a broker catches up after a replacement.
async fn disk_copy(api: &impl Brokers, snapshot: &Snapshot, brokers: &[Broker]) -> Option<DiskCopy> {
    let (status, now) = (snapshot.cluster.status.as_ref()?, snapshot.now);
    let operation = status.operation.as_ref().filter(|last| last.kind == OperationKind::ReplaceDisk)?;
    let broker = brokers.iter().find(|b| b.id == operation.broker_id && b.is_ready() && b.lost.is_none())?;
    let running = copy::running(status.disk_copy.as_ref(), operation);
    if broker.has_caught_up() {
        return Some(copy::finished(running?, now));
    }
    if running.is_some_and(|running| !copy::is_check_due(running, now)) {
        return running.cloned();
    }

    let bytes_left = match snapshot.servers() {
        Some(servers) => api.left_to_catch_up(&servers, broker.id).await,
        None => None,
    };
    Some(match running {
        Some(running) => copy::advanced(running, bytes_left, now),
        None => copy::begun(broker.id, bytes_left?, now),
    })
}

/// What keeps a cluster below the floor of feature levels; `None` if it is not.
async fn below_floor(api: &impl Brokers, snapshot: &Snapshot) -> Option<BelowFloor> {
    let level = floor::level_below_floor(&snapshot.facts)?;
    let obstacle = match floor::obstacle(&snapshot.cluster, &snapshot.facts) {
        None if level < SAFE_DEFAULTS_LEVEL => unclean_topics(api, snapshot).await.map_err(|e| e.to_string()),
        obstacle => Ok(obstacle),
    };
    Some(BelowFloor { keeps_image: snapshot.kept_image().is_some(), obstacle })
}

/// Names the topics whose unclean elections would begin to have an effect with a higher feature level.
async fn unclean_topics(api: &impl Brokers, snapshot: &Snapshot) -> Result<Option<String>, KafkaError> {
    let topics = api.topics_with_unclean_elections(&servers(snapshot)?).await?;
    Ok((!topics.is_empty()).then(|| {
        format!(
            "{UNCLEAN_ELECTION}=true would then let these topics lose acknowledged records: {}. Set it to false, or \
             accept that by running `chronik cluster upgrade`",
            some_of(topics.iter().map(String::as_str))
        )
    }))
}

/// The topic with the highest replication factor. Only queried before a decommission.
async fn widest_topic(
    api: &impl Brokers,
    snapshot: &Snapshot,
    brokers: &[Broker],
) -> Answer<Option<(String, usize)>> {
    brokers.iter().find(|b| b.leaving && b.member.is_some() && !b.is_decommissioning())?;
    Some(async { api.widest_topic(&servers(snapshot)?).await }.await.map_err(|e| e.to_string()))
}

/// The reassignments that give new brokers their share. Only queried if they can begin now.
async fn spread(api: &impl Brokers, snapshot: &Snapshot, brokers: &[Broker]) -> Answer<Spread> {
    let are_in_service = brokers.iter().all(|b| b.is_ready() && b.member.is_some() && !b.leaving);
    brokers.iter().find(|b| b.needs_share && are_in_service)?;
    let spec = &snapshot.cluster.spec;
    let factor = |setting: &str| spec.config.get(setting)?.trim().parse::<usize>().ok();
    let factors = INTERNAL_TOPICS.map(|(topic, setting)| (topic, factor(setting).unwrap_or(3)));
    let read = async {
        let servers = servers(snapshot)?;
        let (moving, bytes_left) = api.moving(&servers).await?;
        if moving > 0 || spec.paused {
            let plan = if moving > 0 { plan_for_stalls(api, snapshot).await } else { None };
            return Ok(Spread { moving: moving as u64, bytes_left, plan, ..Spread::default() });
        }
        let plan = Some(balance(api, snapshot).await);
        Ok(Spread { moves: api.plan_growth(&servers, &factors).await?, plan, ..Spread::default() })
    };
    Some(read.await.map_err(|e: KafkaError| e.to_string()))
}

/// The brokers' own plan.
async fn balance(api: &impl Brokers, snapshot: &Snapshot) -> Result<BalancePlan, String> {
    api.balance(&snapshot.endpoint().ok_or(NO_BROKER)?).await.map_err(|e| e.to_string())
}

/// The brokers' plan if moves are stalled, since it names and withdraws them. Otherwise, planning would only take time.
async fn plan_for_stalls(api: &impl Brokers, snapshot: &Snapshot) -> Answer<BalancePlan> {
    match api.has_stalled_moves(&snapshot.endpoint()?).await {
        Ok(true) => Some(balance(api, snapshot).await),
        Ok(false) | Err(_) => None,
    }
}

/// Whether the replicas of the leaving brokers fit on the others. Once a decommission has begun, only the next one is checked.
async fn space(api: &impl Brokers, snapshot: &Snapshot, brokers: &[Broker]) -> Result<Space, String> {
    let mut space = Space::default();
    let endpoint = snapshot.endpoint().ok_or(NO_BROKER)?;

    let mut next: Vec<&Broker> = brokers.iter().rev().filter(|b| b.leaving && b.member.is_some()).collect();
    let has_begun = next.iter().any(|b| b.is_decommissioning());
    next.retain(|b| !b.is_decommissioning());
    if has_begun {
        next.truncate(1);
    }

    let checks: Vec<_> =
        next.iter().map(|b| api.progress(&endpoint, b.id, Maintenance::Decommission)).collect();
    for progress in join_all(checks).await {
        space.shortage = space.shortage.or(progress.map_err(|e| e.to_string())?.shortage);
    }
    if next.len() > 1 && space.shortage.is_none() {
        space.loads = balance(api, snapshot).await?.brokers;
    }
    Ok(space)
}
