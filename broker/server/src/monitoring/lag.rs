//! Measures the lag of groups: their coordinator sends each leader one request, which it answers from its logs.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chronik_common::metrics::Lags;
use chronik_coordinators::group::lag::{
    FirstEnds, GroupLag, Oldest, PartitionLag, SeriesBudget, Unread, first_ends,
};
use chronik_core::metadata::MetadataImage;
use chronik_core::setting;
use chronik_peer::message::monitoring::UnreadRequest;
use chronik_peer::{PeerRequest, PeerResponse};
use chronik_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_protocol::record_batch::{Batches, Crc};
use chronik_storage::handle::{Offsets, PartitionHandle};
use futures::future::join_all;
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

pub(super) async fn measure(broker: Arc<Broker>, last: Option<Arc<Lags>>) -> Lags {
    let image = broker.metadata.image();
    let ends = last.as_ref().map(|last| first_ends(&last.groups, &last.image)).unwrap_or_default();
    let (mut groups, omitted) = loaded_groups(&broker, &image, &ends).await;
    let mut known = HashMap::new();
    for topic in last.iter().flat_map(|last| &last.groups).flat_map(|group| &group.topics) {
        // The name may be that of a new topic now.
        let is_same = last.as_ref().and_then(|last| last.image.topic(&topic.name)).map(|topic| topic.id)
            == image.topic(&topic.name).map(|topic| topic.id);
        let answers = topic.partitions.iter().filter(|_| is_same);
        known.extend(answers.filter_map(|p| Some((locate(&image, &topic.name, p)?.0, p.unread?.oldest))));
    }
    let mut by_leader: BTreeMap<BrokerId, Vec<UnreadRequest>> = BTreeMap::new();
    for topic in groups.iter().flat_map(|group| &group.topics) {
        for (position, leader) in topic.partitions.iter().filter_map(|p| locate(&image, &topic.name, p)) {
            by_leader
                .entry(leader)
                .or_default()
                .push(UnreadRequest { position, last: known.get(&position).copied() });
        }
    }
    for requests in by_leader.values_mut() {
        requests.sort_by_key(|request| (request.last != Some(Oldest::Unknown), request.position));
        requests.dedup_by_key(|request| request.position);
    }
    let answers = join_all(by_leader.iter().map(|(leader, requests)| ask(&broker, *leader, requests))).await;
    let mut unread = HashMap::new();
    for (requests, answers) in by_leader.values().zip(answers) {
        unread.extend(requests.iter().map(|request| request.position).zip(answers));
    }
    for topic in groups.iter_mut().flat_map(|group| &mut group.topics) {
        for p in &mut topic.partitions {
            let answer = locate(&image, &topic.name, p).and_then(|(position, _)| *unread.get(&position)?);
            if let Some(answer) = answer {
                p.answered(answer);
            }
        }
    }
    Lags { at_ms: chronik_storage::clock::now_ms(), image, groups, omitted }
}

/// The groups of all partitions that have been loaded, and the number of those beyond the limit.
async fn loaded_groups(broker: &Broker, image: &MetadataImage, ends: &FirstEnds) -> (Vec<GroupLag>, usize) {
    // The value was validated when it was set.
    let left = setting!("chronik.metrics.lag.series.max").value(image).parse().unwrap_or(0);
    let (mut groups, mut budget) = {
        let budget = RefCell::new(SeriesBudget { left, omitted: 0 });
        let groups = broker.groups.inspect(|shard| shard.lags(&mut budget.borrow_mut(), ends));
        (Vec::from_iter(groups.into_iter().flatten()), budget.into_inner())
    };
    let shared = groups.iter().filter(|group| group.is_share_group);
    let progress = join_all(Vec::from_iter(
        shared.map(|group| timeout(PROGRESS_LIMIT, broker.shares.store.list(&group.id))),
    ))
    .await;
    for (group, progress) in groups.iter_mut().filter(|group| group.is_share_group).zip(progress) {
        group.add_progress(image, progress.ok().and_then(Result::ok).unwrap_or_default(), &mut budget);
    }
    (groups, budget.omitted)
}

/// The high watermarks of those partitions whose leaders answer.
pub async fn high_watermarks(
    broker: &Broker,
    partitions: Vec<TopicIdPartition>,
) -> HashMap<TopicIdPartition, Offset> {
    let (image, mut by_leader) = (broker.metadata.image(), BTreeMap::<BrokerId, Vec<UnreadRequest>>::new());
    for id in partitions {
        if let Some(partition) =
            image.topic_by_id(id.topic_id).and_then(|topic| topic.partition(id.partition))
        {
            // No record has to be read for this position.
            by_leader
                .entry(partition.leader)
                .or_default()
                .push(UnreadRequest { position: (id, Offset::MAX), last: None });
        }
    }
    let answers = join_all(by_leader.iter().map(|(leader, requests)| ask(broker, *leader, requests))).await;
    let all = by_leader.values().zip(answers).flat_map(|(requests, answers)| requests.iter().zip(answers));
    all.filter_map(|(request, unread)| Some((request.position.0, unread?.high_watermark))).collect()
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
    let (image, deadline) = (broker.metadata.image(), Instant::now() + READ_LIMIT);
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
        let bounds = Some((offsets.log_start, offsets.log_end));
        answers.push(Some(Unread { high_watermark: offsets.high_watermark, oldest, bounds }));
        // Reads from memory never wait, and this worker also serves clients.
        tokio::task::consume_budget().await;
    }
    answers
}

async fn read_oldest(log: &dyn PartitionHandle, mut from: Offset, offsets: Offsets) -> Oldest {
    let Offsets { last_stable, high_watermark, .. } = offsets;
    for _ in 0..READS_MAX {
        let (to, read) = match from < last_stable {
            true => (last_stable, log.read_committed(from, last_stable, READ_BYTES, true)),
            false => (high_watermark, log.read(from, high_watermark, READ_BYTES, true)),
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
