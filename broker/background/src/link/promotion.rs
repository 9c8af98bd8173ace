//! Completes a promotion once the source has stopped receiving writes, and the copy has all of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use chronik_controller::finish_promotion;
use chronik_core::link::status::{State, some_of};
use chronik_peer::message::link::{ControllerReport, GroupOffset};
use chronik_protocol::ids::{Offset, TopicIdPartition};
use chronik_storage::clock::now_ms;
use tokio::time::Instant;

use super::LinkService;
use super::source::{Leader, Position, SourceClient, SourceOffsets, TopicError, Topology};
use super::status::Progress;

/// For this long, neither the ends of the source's partitions nor its groups' offsets may change.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The quiet period if consumers may still read on the source. By default, they commit every 5 s.
const QUIET_PERIOD_WITH_MEMBERS: Duration = Duration::from_secs(6);
/// The maximum number of reported reasons to wait.
const REASONS_MAX: usize = 20;

/// What a round of the controller has read and done.
pub(super) struct Round<'a> {
    pub name: &'a str,
    pub topology: &'a Topology,
    pub progress: &'a Progress,
    pub progress_requested: Instant,
    pub offsets: &'a SourceOffsets,
    pub report: &'a ControllerReport,
}

/// The state of the source's topics that are being promoted.
#[derive(Default, PartialEq)]
struct Snapshot {
    ends: BTreeMap<(String, i32), Offset>,
    leaders: Vec<Leader>,
    offsets: BTreeMap<String, Vec<GroupOffset>>,
}

#[derive(Default)]
pub(super) struct Promotion {
    /// The source as it was last seen, and since when it has been unchanged.
    seen: Option<(Snapshot, Instant)>,
    /// Describes the last change that was seen on the source.
    activity: Vec<String>,
}

impl Promotion {
    /// Promotes the topics, or returns what the promotion waits for.
    pub async fn advance(
        &mut self,
        service: &LinkService,
        source: &mut SourceClient,
        round: Round<'_>,
    ) -> Result<Vec<String>> {
        let Round { name, topology, progress, progress_requested, offsets, report } = round;
        let (image, began) = (service.metadata.image(), Instant::now());
        let (topics, others): (Vec<_>, Vec<_>) =
            image.topics_of_link(name).partition(|(_, it)| it.state == State::Promoting);
        let names: Vec<&str> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let is_promoted = |topic: &str| names.binary_search(&topic).is_ok();
        let is_whole_link = report.link.state == State::Promoting;

        let mut waiting = report.problems.clone();
        let problems = report.topic_problems.iter().filter(|(topic, _)| is_whole_link || is_promoted(topic));
        waiting.extend(problems.map(|(topic, why)| format!("Topic {topic}: {why}")));
        let left_behind = others.iter().filter(|(topic, _)| is_whole_link && topic.active_link().is_some());
        waiting.extend(left_behind.map(|(topic, it)| {
            format!("Topic {} is {}, and has to be promoted with the others.", topic.name, it.state.name())
        }));
        let unstable = offsets.unstable.iter().find(|(_, topic)| is_promoted(topic));
        waiting
            .extend(unstable.map(|(group, _)| {
                format!("Group {group} has offsets in an open transaction on the source.")
            }));

        // The end is read last, so that a record in between shows.
        let stable_ends = source.offsets(topology, &names, Position::StableEnd).await?;
        let ends = source.offsets(topology, &names, Position::End).await?;
        let (mut now, mut complete) = (Snapshot::default(), BTreeMap::new());
        for (topic, linked) in &topics {
            let mut reason = None;
            for (partition, _) in (0..).zip(&topic.partitions) {
                let (key, id) =
                    ((topic.name.to_string(), partition), TopicIdPartition { topic_id: topic.id, partition });
                let leader = topology.leader(&topic.name, linked.source_id, partition);
                let checked = leader.map_err(|e| e.to_string()).and_then(|leader| {
                    let [stable_end, end] = [&stable_ends, &ends].map(|all| all.get(&key).cloned().unwrap_or(Err(TopicError::UnknownEnd)));
                    let (stable_end, end) = (stable_end.map_err(|e| e.to_string())?, end.map_err(|e| e.to_string())?);
                    now.leaders.push(leader);
                    now.ends.insert(key, end);
                    match progress.partitions.get(&id) {
                        _ if stable_end < end => Err(format!("Partition {partition} has an open transaction on the source.")),
                        None => Err(format!("Partition {partition} has no leader here.")),
                        Some(copy) if !copy.is_verified || (copy.high_watermark, copy.end) != (end, end) => Err(copy.problem.clone().unwrap_or_else(|| {
                            format!("Partition {partition} is copied up to offset {} of {end}.", copy.high_watermark)
                        })),
                        Some(copy) if copy.open_transactions > 0 => Err(format!(
                            "Partition {partition} lacks the end of a transaction. Delete the topic here to copy it again, or promote by force to abort the transaction."
                        )),
                        Some(copy) => Ok((copy.leader_epoch, end)),
                    }
                });
                match checked {
                    Ok(found) => _ = complete.insert(id, found),
                    Err(why) => _ = reason.get_or_insert(why),
                }
            }
            waiting.extend(reason.map(|why| format!("Topic {}: {why}", topic.name)));
        }
        for (group, offsets) in &offsets.committed {
            let offsets: Vec<_> =
                offsets.iter().filter(|offset| is_promoted(&offset.topic)).cloned().collect();
            now.offsets.extend((!offsets.is_empty()).then(|| (group.clone(), offsets)));
        }

        let is_unread = |it: &GroupOffset| now.ends.get(&(it.topic.clone(), it.partition)) > Some(&it.offset);
        let reading = now
            .offsets
            .iter()
            .filter(|(group, of_group)| offsets.in_use.contains(*group) && of_group.iter().any(is_unread));
        let reading = some_of(reading.map(|(group, _)| group.as_str()));
        let (time, check) = match reading.is_empty() {
            true => (QUIET_PERIOD, "Checking that the source has stopped receiving writes.".to_owned()),
            false => (
                QUIET_PERIOD_WITH_MEMBERS,
                format!("Checking that the members of {reading} on the source have stopped."),
            ),
        };
        // Each copy must have had a response since the source last changed. One that waits on a dead connection
        // has not seen a truncation, after which the source may have grown to the same end.
        let lag_ms = complete.keys().filter_map(|id| Some(progress.partitions.get(id)?.lag.ms)).max();
        let response_age = Duration::from_millis(lag_ms.unwrap_or(0)) + (began - progress_requested);
        if !self.is_quiet(now, began, time.max(response_age)) {
            waiting.splice(0..0, self.activity.clone());
            waiting.extend(waiting.is_empty().then_some(check));
        }
        if waiting.is_empty() {
            let decide = |image: &_| {
                finish_promotion(image, name, &complete, now_ms())
                    .map(|records| (records.clone(), !records.is_empty()))
            };
            match service.metadata.change(decide).await {
                Ok(true) => tracing::info!(link = name, "promoted: {}", some_of(names)),
                Ok(false) => waiting.push("The topics have changed here, and are checked again.".to_owned()),
                Err(e) => waiting.push(e.message),
            }
        }
        waiting.truncate(REASONS_MAX);
        Ok(waiting)
    }

    /// Whether the source had been unchanged for `time` when the reading of `now` `began`.
    fn is_quiet(&mut self, now: Snapshot, began: Instant, time: Duration) -> bool {
        match &self.seen {
            Some((before, since)) if *before == now => {
                return began.saturating_duration_since(*since) >= time;
            }
            Some((before, _)) => {
                let grown =
                    now.ends.iter().filter(|(key, end)| before.ends.get(*key).is_some_and(|old| old != *end));
                let topics = some_of(BTreeSet::from_iter(grown.map(|((topic, _), _)| topic.as_str())));
                let moved = now
                    .offsets
                    .iter()
                    .filter(|(group, offsets)| before.offsets.get(*group) != Some(*offsets));
                let groups = some_of(moved.map(|(group, _)| group.as_str()));
                self.activity = Vec::from_iter(
                    [
                        (!topics.is_empty())
                            .then(|| format!("Producers still write to {topics} on the source. Stop them.")),
                        (!groups.is_empty())
                            .then(|| format!("Consumers of {groups} still commit on the source. Stop them.")),
                    ]
                    .into_iter()
                    .flatten(),
                );
            }
            None => {}
        }
        self.seen = Some((now, Instant::now()));
        false
    }
}
