//! Measures the lag of groups: their coordinator sends each leader one request, which it answers from its logs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_cluster_monitoring::metrics::Lags;
use chronik_cluster_peer::message::monitoring::UnreadRequest;
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_coordinators::group::Shard;
use chronik_logic_coordinators::group::lag::{
    Activity, FirstEnds, GroupLag, Oldest, PartitionLag, SeriesBudget, Unread, first_ends,
};
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use chronik_store_disk::handle::{Offsets, PartitionHandle};
use futures::future::join_all;
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, timeout, timeout_at};

use crate::broker::Broker;

/// How long a leader is waited for.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// How long the share coordinator is waited for.
const PROGRESS_LIMIT: Duration = Duration::from_millis(400);
/// How long a leader reads batches for their timestamps. The remaining partitions come first in the next request.
const READ_LIMIT: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 4096;
/// The maximum number of reads in one partition, to get past markers and aborted records.
const READS_MAX: usize = 16;

/// The offset from which a group has to read.
type Position = (TopicIdPartition, Offset);
type RequestsByLeader = BTreeMap<BrokerId, Vec<UnreadRequest>>;

/// Measures the lag of the groups that this broker coordinates. `last` is the previous measurement.
pub(super) async fn measure(broker: Arc<Broker>, last: Option<Arc<Lags>>) -> Lags {
    let image = broker.metadata.image();
    let ends = last.as_ref().map(|last| first_ends(&last.groups, &last.image)).unwrap_or_default();
    let (mut groups, omitted) = loaded_groups(&broker, &image, ends).await;

    let known = last.as_ref().map(|last| last_answers(last, &image)).unwrap_or_default();
    add_unread(&broker, &image, &mut groups, &known).await;
    Lags { at_ms: chronik_base_clock::now_ms(), image, groups, omitted }
}

/// Measures a group that has not fitted into the limit of series. `None` unless this broker has it.
pub(super) async fn measure_one(broker: &Broker, id: &StrBytes) -> Option<GroupLag> {
    let image = broker.metadata.image();
    let key = id.clone();
    let mut group = [broker.groups.inspect_at(id, move |shard| shard.lag_of_one(&key)).await??];
    add_share_progress(broker, &image, &mut group, &mut SeriesBudget::unlimited()).await;
    add_unread(broker, &image, &mut group, &HashMap::new()).await;
    group.into_iter().next()
}

/// Asks the leaders what the groups have not read. `known` are their last answers.
async fn add_unread(
    broker: &Broker,
    image: &MetadataImage,
    groups: &mut [GroupLag],
    known: &HashMap<Position, Oldest>,
) {
    let by_leader = requests_by_leader(image, groups, known);
    let unread: HashMap<Position, Unread> = ask_all(broker, &by_leader).await.into_iter().collect();

    for topic in groups.iter_mut().flat_map(|group| &mut group.topics) {
        for partition in &mut topic.partitions {
            if let Some((position, _)) = locate(image, &topic.name, partition)
                && let Some(answer) = unread.get(&position)
            {
                partition.answered(*answer);
            }
        }
    }
}

/// The oldest unread batches that the last measurement has found, so that the leaders need not read them again.
fn last_answers(last: &Lags, image: &MetadataImage) -> HashMap<Position, Oldest> {
    let mut known = HashMap::new();
    for topic in last.groups.iter().flat_map(|group| &group.topics) {
        // The name may be that of a new topic now.
        let id_in = |image: &MetadataImage| image.topic(&topic.name).map(|topic| topic.id);
        if id_in(&last.image) != id_in(image) {
            continue;
        }
        for partition in &topic.partitions {
            if let Some((position, _)) = locate(image, &topic.name, partition)
                && let Some(unread) = partition.unread
            {
                known.insert(position, unread.oldest);
            }
        }
    }
    known
}

/// What to ask each leader: the positions of all groups in its partitions, each once.
fn requests_by_leader(
    image: &MetadataImage,
    groups: &[GroupLag],
    known: &HashMap<Position, Oldest>,
) -> RequestsByLeader {
    let mut by_leader = RequestsByLeader::new();
    for topic in groups.iter().flat_map(|group| &group.topics) {
        for (position, leader) in topic.partitions.iter().filter_map(|p| locate(image, &topic.name, p)) {
            let request = UnreadRequest { position, last: known.get(&position).copied() };
            by_leader.entry(leader).or_default().push(request);
        }
    }

    for requests in by_leader.values_mut() {
        // Positions for which the leader had no time in the last measurement come first.
        requests.sort_by_key(|request| (request.last != Some(Oldest::Unknown), request.position));
        requests.dedup_by_key(|request| request.position);
    }
    by_leader
}

/// Asks all leaders at the same time. Positions without an answer are left out.
async fn ask_all(broker: &Broker, by_leader: &RequestsByLeader) -> Vec<(Position, Unread)> {
    let answers = join_all(by_leader.iter().map(|(leader, requests)| ask(broker, *leader, requests))).await;
    let all = by_leader.values().zip(answers).flat_map(|(requests, answers)| requests.iter().zip(answers));
    all.filter_map(|(request, unread)| Some((request.position, unread?))).collect()
}

/// The groups that have been found so far, and what the shards need to find more.
struct Collected {
    groups: Vec<GroupLag>,
    budget: SeriesBudget,
    ends: FirstEnds,
    activity: Activity,
    now_ms: i64,
}

/// The groups of all partitions that have been loaded, and the number of those beyond the limit.
async fn loaded_groups(broker: &Broker, image: &MetadataImage, ends: FirstEnds) -> (Vec<GroupLag>, usize) {
    let budget = SeriesBudget { left: settings::METRICS_LAG_SERIES_MAX.get(image), omitted: 0 };
    let now_ms = broker.logs.clock().now().clock_ms;
    let mut collected = Collected { groups: Vec::new(), budget, ends, activity: Activity::Members, now_ms };

    for activity in Activity::DESCENDING {
        let earlier = collected.groups.len();
        let add_groups = |shard: &Shard, all: &mut Collected| {
            all.groups.extend(shard.lags((all.activity, all.now_ms), &mut all.budget, &all.ends));
        };
        collected = broker.groups.fold(Collected { activity, ..collected }, add_groups).await;
        add_share_progress(broker, image, &mut collected.groups[earlier..], &mut collected.budget).await;
    }
    (collected.groups, collected.budget.omitted)
}

/// The offsets of share groups are with the share coordinator.
async fn add_share_progress(
    broker: &Broker,
    image: &MetadataImage,
    groups: &mut [GroupLag],
    budget: &mut SeriesBudget,
) {
    let share_groups = groups.iter().filter(|group| group.is_share_group);
    let lists: Vec<_> =
        share_groups.map(|group| timeout(PROGRESS_LIMIT, broker.shares.store.list(&group.id))).collect();
    let progress = join_all(lists).await;
    for (group, progress) in groups.iter_mut().filter(|group| group.is_share_group).zip(progress) {
        group.add_progress(image, progress.ok().and_then(Result::ok).unwrap_or_default(), budget);
    }
}

/// The offsets of those partitions whose leaders answer.
pub async fn offsets(
    broker: &Broker,
    partitions: Vec<TopicIdPartition>,
) -> HashMap<TopicIdPartition, Unread> {
    let image = broker.metadata.image();
    let mut by_leader = RequestsByLeader::new();
    for id in partitions {
        if let Some(partition) = image.partition(id) {
            // No record has to be read for this position.
            let request = UnreadRequest { position: (id, Offset::MAX), last: None };
            by_leader.entry(partition.leader).or_default().push(request);
        }
    }

    let unread = ask_all(broker, &by_leader).await;
    unread.into_iter().map(|((id, _), unread)| (id, unread)).collect()
}

/// The position, and its partition's leader.
fn locate(image: &MetadataImage, topic: &str, p: &PartitionLag) -> Option<(Position, BrokerId)> {
    let topic = image.topic(topic)?;
    let id = TopicIdPartition { topic_id: topic.id, partition: p.index };
    Some(((id, p.position()), topic.partition(p.index)?.leader))
}

async fn ask(broker: &Broker, leader: BrokerId, requests: &[UnreadRequest]) -> Vec<Option<Unread>> {
    if leader == broker.config.broker_id {
        return answer(broker, requests).await;
    }
    match super::ask(broker, leader, PeerRequest::Unread(requests.to_vec()), ANSWER_LIMIT).await {
        Some(PeerResponse::Unread(answers)) => answers,
        _ => Vec::new(),
    }
}

/// What is unread after each position. `None` for partitions that this broker does not serve as their leader.
pub async fn answer(broker: &Broker, requests: &[UnreadRequest]) -> Vec<Option<Unread>> {
    let image = broker.metadata.image();
    let deadline = Instant::now() + READ_LIMIT;
    let mut answers = Vec::new();
    for UnreadRequest { position: (id, offset), last } in requests {
        let led =
            image.topic_by_id(id.topic_id).and_then(|topic| broker.led_partition(topic, id.partition).ok());
        let Some(log) = led.and_then(|led| led.log().ok()).filter(|log| log.is_whole()) else {
            answers.push(None);
            continue;
        };

        let offsets = log.offsets();
        let from = offsets.log_start.max(*offset);
        let oldest = match *last {
            _ if from >= offsets.high_watermark => Oldest::Nothing,
            Some(last @ Oldest::Decided { last_offset, .. }) if last_offset >= from => last,
            _ if Instant::now() >= deadline => Oldest::Unknown,
            _ => timeout_at(deadline, read_oldest(&*log, from, offsets)).await.unwrap_or(Oldest::Unknown),
        };
        let bounds = (offsets.log_start, offsets.log_end);
        answers.push(Some(Unread { high_watermark: offsets.high_watermark, oldest, bounds }));
        // Reads from memory never wait, and this worker also serves clients.
        tokio::task::consume_budget().await;
    }
    answers
}

/// Finds the first batch from this offset on that a consumer would be given.
async fn read_oldest(log: &dyn PartitionHandle, mut from: Offset, offsets: Offsets) -> Oldest {
    let Offsets { last_stable, high_watermark, .. } = offsets;
    for _ in 0..READS_MAX {
        let (to, read) = if from < last_stable {
            (last_stable, log.read_committed(from, last_stable, READ_BYTES, FirstBatch::Always))
        } else {
            (high_watermark, log.read(from, high_watermark, READ_BYTES, FirstBatch::Always))
        };
        let Ok(read) = read.await else { break };

        // Without any batch, compaction has removed all of them.
        from = to;
        for (batch, _) in read.pieces.iter().flat_map(|piece| Batches::new(piece, Crc::Skip).flatten()) {
            match Oldest::of(&batch, last_stable, &read.aborted) {
                Some(oldest) => return oldest,
                None => from = batch.next_offset(),
            }
        }
        if from >= high_watermark {
            return Oldest::Nothing;
        }
    }
    Oldest::Unknown
}
