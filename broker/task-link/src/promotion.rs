//! Completes a promotion once the source has stopped receiving writes, and the copy has all of its records.
//!
//! A *link* copies topics from another cluster, its *source*. A *promotion* ends that for some or all of them, and lets clients
//! write to the copies. The active controller checks it in *rounds*, each of which reads the source anew. A copy is *complete*
//! if it is committed up to the source's end, and has no open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_cluster_peer::message::link::{ControllerReport, GroupOffset, PartitionProgress};
use chronik_logic_controller::finish_promotion;
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::metadata::link::LinkedTopic;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use tokio::time::Instant;

use super::LinkService;
use super::pause::{PAUSE_MAX, Pause};
use super::source::{Leader, Offsets, Position, SourceClient, SourceOffsets, TopicError, Topology};
use super::status::Progress;

/// For this long, neither the ends of the source's partitions nor its groups' offsets may change.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The quiet period if consumers may still read on the source. By default, they commit every 5 s.
const QUIET_PERIOD_WITH_MEMBERS: Duration = Duration::from_secs(6);
/// The maximum number of reported reasons to wait.
const REASONS_MAX: usize = 20;

/// The partitions whose copies have all records, with their leader epochs here and their ends.
type Complete = BTreeMap<TopicIdPartition, (LeaderEpoch, Offset)>;

/// What a round of the controller has read and done.
pub(super) struct Round<'a> {
    pub name: &'a str,
    pub topology: &'a Topology,
    pub progress: &'a Progress,
    pub progress_requested: Instant,
    pub offsets: &'a SourceOffsets,
    /// Whether none of the `offsets` in the promoted topics was held back.
    pub are_offsets_current: bool,
    pub report: &'a ControllerReport,
}

/// The state of the source's topics that are being promoted.
#[derive(Default, PartialEq)]
struct Snapshot {
    ends: BTreeMap<(String, i32), Offset>,
    leaders: Vec<Leader>,
    offsets: BTreeMap<String, Vec<GroupOffset>>,
}

/// Compares the ends of the copies with those of the source.
struct Comparison<'a> {
    round: &'a Round<'a>,
    stable_ends: Offsets,
    ends: Offsets,
    /// What it has seen of the source.
    snapshot: Snapshot,
    complete: Complete,
}

#[derive(Default)]
pub(super) struct Promotion {
    /// The source as it was last seen, and since when it has been unchanged.
    seen: Option<(Snapshot, Instant)>,
    /// Describes the last change that was seen on the source.
    activity: Vec<String>,
    /// When the quiet period ends, if the last round has found nothing else to wait for.
    quiet_at: Option<Instant>,
    /// The topics to which the source's producers have written before the last round.
    written: Vec<String>,
}

impl Round<'_> {
    /// What holds up the promotion of the topics with these sorted names, apart from records that are not copied yet.
    fn obstacles(&self, image: &MetadataImage, names: &[&str]) -> Vec<String> {
        let is_promoted = |topic: &str| names.binary_search(&topic).is_ok();
        let is_whole_link = self.report.link.state == State::Promoting;

        let mut obstacles = self.report.problems.clone();
        for (topic, why) in &self.report.topic_problems {
            if is_whole_link || is_promoted(topic) {
                obstacles.push(format!("Topic {topic}: {why}"));
            }
        }

        for (topic, linked) in image.topics_of_link(self.name) {
            if is_whole_link && linked.state != State::Promoting && topic.active_link().is_some() {
                let topic = &topic.name;
                let state = linked.state.name();
                obstacles.push(format!("Topic {topic} is {state}, and has to be promoted with the others."));
            }
            if let Some(warning) = linked.warning.as_ref().filter(|_| linked.state == State::Promoting) {
                let (topic, link) = (&topic.name, self.name);
                obstacles.push(format!(
                    "Topic {topic}: {warning} To promote it as it is, run `chronik link dismiss {link}`."
                ));
            }
        }

        if let Some((group, _)) = self.offsets.unstable.iter().find(|(_, topic)| is_promoted(topic)) {
            obstacles.push(format!("Group {group} has offsets in an open transaction on the source."));
        }
        obstacles
    }

    /// The longest time, as of `now`, since a response has shown the source's end to one of the `complete` copies.
    fn oldest_response_age(&self, complete: &Complete, now: Instant) -> Duration {
        // For a complete copy, `lag.ms` is that time as of when the progress was gathered.
        let lag_ms = complete.keys().filter_map(|id| Some(self.progress.partitions.get(id)?.lag.ms)).max();
        Duration::from_millis(lag_ms.unwrap_or(0)) + (now - self.progress_requested)
    }
}

impl Snapshot {
    /// Adds the groups' offsets in the topics with these sorted names.
    fn add_offsets(&mut self, source: &SourceOffsets, names: &[&str]) {
        let is_promoted = |offset: &&GroupOffset| names.binary_search(&offset.topic.as_str()).is_ok();
        for (group, offsets) in source.committed.iter().chain(&source.shared) {
            let offsets: Vec<_> = offsets.iter().filter(is_promoted).cloned().collect();
            if !offsets.is_empty() {
                self.offsets.insert(group.clone(), offsets);
            }
        }
    }

    /// How long the source has to stay unchanged, and the reason to show meanwhile. `in_use` are the groups that may
    /// have members.
    fn quiet_period(&self, in_use: &BTreeSet<String>) -> (Duration, String) {
        let has_unread_records = |position: &GroupOffset| {
            self.ends.get(&(position.topic.clone(), position.partition)) > Some(&position.offset)
        };
        let reading = self
            .offsets
            .iter()
            .filter(|(group, offsets)| in_use.contains(*group) && offsets.iter().any(has_unread_records));
        let reading = some_of(reading.map(|(group, _)| group.as_str()));

        if reading.is_empty() {
            (QUIET_PERIOD, "Checking that the source has stopped receiving writes.".to_owned())
        } else {
            (
                QUIET_PERIOD_WITH_MEMBERS,
                format!("Checking that the members of {reading} on the source have stopped."),
            )
        }
    }

    fn written_since(&self, before: &Snapshot) -> BTreeSet<&str> {
        let grown =
            self.ends.iter().filter(|(key, end)| before.ends.get(*key).is_some_and(|old| old != *end));
        grown.map(|((topic, _), _)| topic.as_str()).collect()
    }

    /// Describes who has changed the source since `before`.
    fn activity_since(&self, before: &Snapshot) -> Vec<String> {
        let mut activity = Vec::new();

        let topics = some_of(self.written_since(before));
        if !topics.is_empty() {
            activity.push(format!("Producers still write to {topics} on the source. Stop them."));
        }

        let moved =
            self.offsets.iter().filter(|(group, offsets)| before.offsets.get(*group) != Some(*offsets));
        let groups = some_of(moved.map(|(group, _)| group.as_str()));
        if !groups.is_empty() {
            activity.push(format!("Consumers of {groups} still commit on the source. Stop them."));
        }
        activity
    }
}

impl Comparison<'_> {
    /// Compares all partitions of a topic. Returns what the first incomplete one waits for.
    fn add_topic(&mut self, topic: &TopicImage, linked: &LinkedTopic) -> Option<String> {
        let mut first_reason = None;
        for partition in (0..).take(topic.partitions.len()) {
            if let Err(why) = self.add_partition(topic, linked, partition) {
                first_reason.get_or_insert(why);
            }
        }
        first_reason
    }

    /// Notes the partition's state on the source, and that its copy is complete. Otherwise, returns why it is not.
    fn add_partition(
        &mut self,
        topic: &TopicImage,
        linked: &LinkedTopic,
        partition: i32,
    ) -> Result<(), String> {
        let key = (topic.name.to_string(), partition);
        let offset_in = |all: &Offsets| all.get(&key).cloned().unwrap_or(Err(TopicError::UnknownEnd));
        let leader = self
            .round
            .topology
            .leader(&topic.name, linked.source_id, partition)
            .map_err(|e| e.to_string())?;
        let stable_end = offset_in(&self.stable_ends).map_err(|e| e.to_string())?;
        let end = offset_in(&self.ends).map_err(|e| e.to_string())?;

        self.snapshot.leaders.push(leader);
        self.snapshot.ends.insert(key, end);
        if stable_end < end {
            return Err(format!("Partition {partition} has an open transaction on the source."));
        }

        let id = TopicIdPartition { topic_id: topic.id, partition };
        let Some(copy) = self.round.progress.partitions.get(&id) else {
            return Err(format!("Partition {partition} has no leader here."));
        };
        check_complete(copy, partition, end)?;
        self.complete.insert(id, (copy.leader_epoch, end));
        Ok(())
    }
}

/// Checks that a copy is committed up to the source's `end`, and knows the outcome of all transactions.
fn check_complete(copy: &PartitionProgress, partition: i32, end: Offset) -> Result<(), String> {
    if !copy.is_verified || copy.high_watermark != end || copy.end != end {
        let behind =
            || format!("Partition {partition} is copied up to offset {} of {end}.", copy.high_watermark);
        return Err(copy.problem.clone().unwrap_or_else(behind));
    }
    if copy.open_transactions > 0 {
        return Err(format!(
            "Partition {partition} lacks the end of a transaction. Delete the topic here to copy it \
             again, or promote by force to abort the transaction."
        ));
    }
    Ok(())
}

impl Promotion {
    /// Promotes the topics if their copies are complete and the source has stayed unchanged for long enough, which takes
    /// several rounds to see. Returns what the promotion waits for, which is empty once it is done.
    ///
    /// # Errors
    /// If the source cannot be read.
    pub async fn advance(
        &mut self,
        service: &LinkService,
        source: &mut SourceClient,
        round: Round<'_>,
    ) -> Result<Vec<String>> {
        let Round { name, topology, offsets, .. } = round;
        let image = service.metadata.image();
        let began = Instant::now();
        let topics: Vec<_> =
            image.topics_of_link(name).filter(|(_, linked)| linked.state == State::Promoting).collect();
        let names: Vec<&str> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let mut waiting = round.obstacles(&image, &names);

        // A last stable offset below the end shows an open transaction. The end is read last, so that a record that is
        // written between the two requests holds up the promotion, too.
        let stable_ends = source.offsets(topology, &names, Position::StableEnd).await?;
        let ends = source.offsets(topology, &names, Position::End).await?;
        let mut comparison = Comparison {
            round: &round,
            stable_ends,
            ends,
            snapshot: Snapshot::default(),
            complete: BTreeMap::new(),
        };
        for (topic, linked) in &topics {
            if let Some(why) = comparison.add_topic(topic, linked) {
                waiting.push(format!("Topic {}: {why}", topic.name));
            }
        }
        if waiting.is_empty() && !round.are_offsets_current {
            waiting.push("The offsets of groups are not copied yet.".to_owned());
        }
        let Comparison { mut snapshot, complete, .. } = comparison;
        snapshot.add_offsets(offsets, &names);

        // Each copy must have had a response since the source last changed. One that waits on a dead connection has not
        // seen a truncation, after which the source may have grown to the same end.
        let response_age = round.oldest_response_age(&complete, began);
        let (quiet_period, checking) = snapshot.quiet_period(&offsets.in_use);
        let is_first_round = self.seen.is_none();
        let unchanged_for = self.note_snapshot(snapshot, began);
        let is_calm = waiting.is_empty() && (is_first_round || unchanged_for.is_some());
        self.quiet_at = self.seen.as_ref().filter(|_| is_calm).map(|(_, since)| *since + quiet_period);

        let is_quiet = unchanged_for.is_some_and(|time| time >= quiet_period.max(response_age));
        if !is_quiet {
            // Clients that still use the source come first: they cause most other reasons.
            waiting.splice(0..0, self.activity.clone());
            if waiting.is_empty() {
                waiting.push(checking);
            }
        }

        if waiting.is_empty() {
            // `finish_promotion` checks the latest metadata, and returns no metadata records if:
            // - the link is deleted, or the promotion's deadline has passed,
            // - the partitions to promote, or their leader epochs, are no longer those of `complete`, or
            // - the promotion of a whole link would leave one of its topics behind.
            let decide = |image: &_| {
                finish_promotion(image, name, &complete, now_ms()).map(|records| {
                    let is_promoted = !records.is_empty();
                    (records, is_promoted)
                })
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

    /// The pause after a round. A promotion may wait for hours until the applications stop, and each round reads all of the source.
    pub fn pause(&mut self, round_time: Duration) -> Pause {
        let written = std::mem::take(&mut self.written);
        let longest = match self.quiet_at {
            Some(at) => at.duration_since(Instant::now()).min(PAUSE_MAX),
            None if written.is_empty() => QUIET_PERIOD,
            None => PAUSE_MAX,
        };
        Pause::after_round(round_time, longest, written)
    }

    /// Remembers the snapshot `now`, and returns for how long the source had been unchanged when its reading `began`.
    /// `None` if the snapshot is new, so that the wait begins with it.
    fn note_snapshot(&mut self, now: Snapshot, began: Instant) -> Option<Duration> {
        match &self.seen {
            Some((before, since)) if *before == now => {
                return Some(began.saturating_duration_since(*since));
            }
            Some((before, _)) => {
                self.activity = now.activity_since(before);
                self.written = now.written_since(before).into_iter().map(str::to_owned).collect();
            }
            None => {}
        }
        self.seen = Some((now, Instant::now()));
        None
    }
}
