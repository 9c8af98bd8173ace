//! What the active controller does for a link, in rounds: it follows the source's topics, settings, ACLs, quotas and offsets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{TopicId, TopicIdPartition, Uuid};
use chronik_base_threads::lock;
use chronik_cluster_peer::message::link::ControllerReport;
use chronik_logic_controller::{expire_promotions, follow_source};
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::link::{Filters, Findings, Source};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::link::Link;
use tokio::time::{Instant, timeout};

use super::deleted_offsets::{CopiedGroups, missing_share_offsets};
use super::group_notes::{progress_notes, unread_settings, with_copied_settings};
use super::held_offsets::{Copied, Copies, HeldOffsets, Kind};
use super::preview::Purpose;
use super::promotion::Promotion;
use super::schemas::{self, VoidSchemas};
use super::source::{Groups, Position, SourceClient, SourceOffsets, TopicError, Topology};
use super::status::Progress;
use super::{LinkService, METADATA_UNAVAILABLE};

/// The bounds of the pause between rounds. Rounds take at most a tenth of the time, so a large source is read less often.
const INTERVAL: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Within those bounds, the pause is this many times as long as the round before it.
const PAUSE_PER_ROUND_TIME: u32 = 10;
/// A problem is logged when it has lasted this long, and again at this interval.
const LOG_AFTER: Duration = Duration::from_secs(10);
const LOG_EVERY: Duration = Duration::from_secs(300);

/// What one link's rounds pass on to each other.
struct Rounds {
    service: Arc<LinkService>,
    name: String,
    source: SourceClient,
    promotion: Promotion,
    held_offsets: HeldOffsets,
    void_schemas: VoidSchemas,
    /// When a problem is logged next, if it lasts.
    log_at: Option<Instant>,
}

fn client_for(link: &Link) -> SourceClient {
    SourceClient::new(&link.spec, Some(&link.source_cluster_id))
}

/// Runs the rounds of the link `name`, and publishes the report of each in `service.reports`. The supervisor aborts it when
/// the link is gone, or this broker is no longer the active controller.
pub(super) async fn run(service: Arc<LinkService>, name: String) {
    let mut changed = service.changed.subscribe();
    let Some(mut link) = service.metadata.image().link(&name).cloned() else { return };
    let mut rounds = Rounds {
        service: service.clone(),
        name: name.clone(),
        source: client_for(&link),
        promotion: Promotion::default(),
        held_offsets: HeldOffsets::default(),
        void_schemas: VoidSchemas::default(),
        log_at: None,
    };

    loop {
        rounds.cancel_expired_promotions().await;

        // A change from here on ends the pause after this round.
        changed.mark_unchanged();
        let image = service.metadata.image();
        let began = Instant::now();
        if let Some(newer) = image.link(&name).filter(|newer| **newer != link) {
            link = newer.clone();
            rounds.source = client_for(newer);
        }

        // *Active* means mirroring or promoting. A promotion ends the copying of a topic, and makes it writable here. Each
        // topic has a state of its own, so it may be active while the link as a whole is not.
        let states = || image.topics_of_link(&name).map(|(_, linked)| linked.state);
        let is_active = link.state.is_active() || states().any(State::is_active);
        let is_promoting = link.state == State::Promoting || states().any(|state| state == State::Promoting);
        let mut report = ControllerReport {
            link: Link::clone(&link),
            problems: Vec::new(),
            topic_problems: Default::default(),
            notes: Vec::new(),
            waiting_for: Vec::new(),
        };
        let result = if is_active { rounds.run_round(is_promoting, &mut report).await } else { Ok(()) };
        report.notes.extend(rounds.watch_promoted().await);

        // A promotion waits until consecutive rounds have seen the source unchanged for some time. A failed round may have
        // missed a change, so that wait begins anew.
        let has_failed = result.is_err();
        if !is_promoting || has_failed {
            rounds.promotion = Promotion::default();
        }
        if let Err(e) = result {
            report.problems.push(rounds.source.failed(&e));
            report.waiting_for = if is_promoting { report.problems.clone() } else { Vec::new() };
        }
        rounds.log_lasting_problem(&report, began);
        lock(&service.reports).insert(name.clone(), report);

        if is_promoting {
            let pause = rounds.promotion.pause(began.elapsed());
            if let Err(e) = pause.wait(&mut rounds.source, &mut changed).await {
                // The next round reports the problem if it lasts.
                rounds.source.failed(&e);
            }
            continue;
        }

        let pause = if has_failed {
            INTERVAL
        } else {
            (began.elapsed() * PAUSE_PER_ROUND_TIME).clamp(INTERVAL, INTERVAL_MAX)
        };
        // An error means that the pause is over.
        let _ = timeout(pause, changed.changed()).await;
    }
}

impl Rounds {
    /// Cancels the promotions whose timeout has passed. The client that requested one may no longer be there to cancel it.
    async fn cancel_expired_promotions(&self) {
        let metadata = &self.service.metadata;
        let decide = |image: &MetadataImage| expire_promotions(image, &self.name, now_ms());
        if !decide(&metadata.image()).is_empty()
            && metadata.change(|image| Ok((decide(image), ()))).await.is_ok()
        {
            tracing::info!(link = self.name, "cancelled a promotion, because its timeout has passed");
        }
    }

    /// Compares the promoted topics with the source, which may be gone by now. So a failure gives a note, not a problem.
    async fn watch_promoted(&mut self) -> Option<String> {
        self.service.watch_promoted(&self.name, &mut self.source).await.unwrap_or_else(|e| {
            let why = self.source.failed(&e);
            Some(format!("The promoted topics are not compared with the source. {why}"))
        })
    }

    /// Logs the report's first problem, once the link has had problems for [`LOG_AFTER`].
    fn log_lasting_problem(&mut self, report: &ControllerReport, now: Instant) {
        let of_topic =
            report.topic_problems.first_key_value().map(|(topic, why)| format!("Topic {topic}: {why}"));
        let Some(problem) = report.problems.first().or(of_topic.as_ref()) else {
            self.log_at = None;
            return;
        };

        if *self.log_at.get_or_insert(now + LOG_AFTER) <= now {
            tracing::warn!(link = self.name, "{problem}");
            self.log_at = Some(now + LOG_EVERY);
        }
    }

    /// Follows the source's topics, ACLs, quotas and all settings, then copies the offsets of its groups, and at last
    /// advances a promotion.
    ///
    /// # Errors
    /// If the source cannot be read.
    async fn run_round(&mut self, is_promoting: bool, report: &mut ControllerReport) -> Result<()> {
        let filters = self.source.spec.check().map_err(anyhow::Error::msg)?;
        let topology = self.source.topology(None).await?;
        let mut source = self.read_source(&topology, &filters).await?;

        // The topics are followed even if the groups cannot be read.
        let groups = self.read_groups(&topology, &filters, &mut source).await;

        let Some(findings) = self.follow(&filters, &source).await else {
            report.problems.push(METADATA_UNAVAILABLE.to_owned());
            return Ok(());
        };
        report.problems = source.problems.clone();
        report.topic_problems = findings.problems;
        report.notes = findings.notes;
        report.notes.extend(self.service.access_notes(&mut self.source, &source, Purpose::Round).await);

        let (groups, unread) = groups?;
        report.problems.extend(unread_settings(unread.intersection(&groups.share_groups)));
        report.notes.extend(unread_settings(unread.difference(&groups.share_groups)));
        if source.topics.contains_key(schemas::TOPIC) {
            self.void_schemas.catch_up(&mut self.source, &topology).await?;
            report.notes.extend(self.void_schemas.notes());
        }

        let progress_requested = Instant::now();
        let progress = self.service.progress(&self.name).await;
        let mut offsets = self.source.group_offsets(&groups, is_promoting).await?;
        let shares = self.service.copied_groups(Kind::Share, &self.name, report).await;
        self.read_share_offsets(&topology, &filters, &groups, &shares, &mut offsets, report).await?;
        let are_offsets_current =
            self.follow_offsets(&topology, &filters, &shares, &mut offsets, &progress, report).await;

        if is_promoting {
            let round = super::promotion::Round {
                name: &self.name,
                topology: &topology,
                progress: &progress,
                progress_requested,
                offsets: &offsets,
                are_offsets_current,
                report,
            };
            report.waiting_for = self.promotion.advance(&self.service, &mut self.source, round).await?;
        }
        Ok(())
    }

    /// Reads the topics that the link selects or already copies, and for the new ones, where their copies must begin.
    async fn read_source(&mut self, topology: &Topology, filters: &Filters) -> Result<Source> {
        let image = self.service.metadata.image();
        let is_linked = |name: &str| {
            image
                .topic(name)
                .and_then(|topic| topic.active_link())
                .is_some_and(|linked| linked.link == self.name)
        };
        let mut source =
            self.source.survey(topology, |topic| filters.has_topic(topic) || is_linked(topic)).await?;

        // A copy that follows the source's retention would delete the same records, so its backlog may expire meanwhile.
        let position = if filters.follows_setting("retention.ms") { Position::End } else { Position::Start };
        let is_new = |topic: &str| image.topic(topic).is_none();
        self.source.read_starts(topology, &mut source, position, is_new).await?;
        Ok(source)
    }

    /// Lists the selected groups, and adds their settings to `source`. Also returns the groups whose settings cannot be read.
    async fn read_groups(
        &mut self,
        topology: &Topology,
        filters: &Filters,
        source: &mut Source,
    ) -> Result<(Groups, BTreeSet<String>)> {
        let groups = self.source.groups(topology, filters).await?;
        let image = self.service.metadata.image();
        let settings =
            self.source.group_settings(&groups, filters, with_copied_settings(&image, &self.name)).await?;
        source.groups = settings.found;
        Ok((groups, settings.unread))
    }

    /// Adds the progress of share groups in the link's topics to `offsets`.
    async fn read_share_offsets(
        &mut self,
        topology: &Topology,
        filters: &Filters,
        groups: &Groups,
        copied: &CopiedGroups,
        offsets: &mut SourceOffsets,
        report: &mut ControllerReport,
    ) -> Result<()> {
        let image = self.service.metadata.image();
        let mut topics: Vec<&str> = image.topics_of_link(&self.name).map(|(topic, _)| &*topic.name).collect();
        topics.sort_unstable();
        let mut copied = copied.partitions.clone();
        copied.retain(|group, _| filters.has_group(group));

        // A copied group that the source does not list may only be hidden by missing rights. So it is asked for, too.
        let asked = groups.share_groups.iter().chain(copied.keys()).collect();
        self.source.read_share_offsets(topology, &asked, &topics, offsets).await?;
        report.notes.extend(progress_notes(&image, offsets));

        for starts in offsets.shared.values_mut() {
            // In a promoted topic, a group's progress is its own.
            starts
                .retain(|start| image.topic(&start.topic).is_some_and(|topic| topic.active_link().is_some()));
            // Kafka has no offset until the first acknowledgement, even while workers hold records.
            for start in starts {
                start.offset = start.offset.max(0);
            }
        }
        offsets.deleted_shared = missing_share_offsets(copied, offsets);
        Ok(())
    }

    /// Commits the source's offsets here, as far as the records before them are copied, and deletes the copied ones that it no
    /// longer has. Returns whether those in the topics that are being promoted are the source's current ones.
    async fn follow_offsets(
        &mut self,
        topology: &Topology,
        filters: &Filters,
        shares: &CopiedGroups,
        offsets: &mut SourceOffsets,
        progress: &Progress,
        report: &mut ControllerReport,
    ) -> bool {
        let has_offsets =
            offsets.committed.values().chain(offsets.shared.values()).any(|some| !some.is_empty());
        let copies =
            if has_offsets { self.read_copies(topology, progress, report).await } else { Copies::new() };
        let mut consumers = CopiedGroups::default();
        if !self.source.spec.groups.is_empty() {
            consumers = self.service.copied_groups(Kind::Consumer, &self.name, report).await;
        }

        let source = &mut self.source;
        if let Err(e) =
            self.service.find_deleted_offsets(&consumers.partitions, filters, source, topology, offsets).await
        {
            // The other offsets are copied nevertheless.
            offsets.deleted.clear();
            offsets.deleted_shared.clear();
            report.problems.push(source.failed(&e));
        }

        let released = self.held_offsets.release(offsets, &copies, |kind, group, partition| match kind {
            Kind::Consumer => consumers.lacks(group, partition),
            Kind::Share => shares.lacks(group, partition),
        });
        if !released.waiting_for.is_empty() {
            let topics = some_of(released.waiting_for.iter().map(String::as_str));
            report.notes.push(format!(
                "The offsets of groups are held back until the records that were written before them are copied. They wait \
                 for {topics}."
            ));
        }
        self.service.copy_offsets(offsets, &released, progress, report).await;
        released.is_promotion_current
    }

    /// Reads the source's ends of the linked partitions, and adds how far each is copied.
    async fn read_copies(
        &mut self,
        topology: &Topology,
        progress: &Progress,
        report: &mut ControllerReport,
    ) -> Copies {
        let image = self.service.metadata.image();
        let topics: Vec<_> =
            image.topics_of_link(&self.name).filter(|(topic, _)| topic.active_link().is_some()).collect();
        let names: Vec<&str> = topics.iter().map(|(topic, _)| &*topic.name).collect();
        let ends = self.source.offsets(topology, &names, Position::End).await.unwrap_or_else(|e| {
            report.problems.push(self.source.failed(&e));
            Default::default()
        });

        // The source's list of topics lacks both those that it has deleted and those that it hides from the link. A request
        // by name tells them apart.
        let unlisted: Vec<&str> = names.iter().copied().filter(|name| !topology.has_topic(name)).collect();
        let by_name =
            if unlisted.is_empty() { None } else { self.source.topology(Some(unlisted)).await.ok() };

        let mut copies = Copies::new();
        for (topic, linked) in topics {
            let known = if topology.has_topic(&topic.name) { Some(topology) } else { by_name.as_ref() };
            let leader = known.map(|known| known.leader(&topic.name, linked.source_id, 0));
            // The records of a deleted topic are gone on the source, too. A hidden topic may still get new ones.
            let is_deleted = matches!(leader, Some(Err(TopicError::Unknown | TopicError::Recreated)));
            for partition in (0..).take(topic.partitions.len()) {
                let key = (topic.name.to_string(), partition);
                let copy = progress.partitions.get(&TopicIdPartition { topic_id: topic.id, partition });
                let copied = Copied {
                    source_end: if is_deleted {
                        Some(0)
                    } else {
                        ends.get(&key).and_then(|end| end.as_ref().ok()).copied()
                    },
                    start: copy.map_or(0, |copy| copy.start),
                    stable_end: copy.map_or(0, |copy| copy.high_watermark - copy.unstable_records),
                    is_promoting: linked.state == State::Promoting,
                };
                copies.insert(key, copied);
            }
        }
        copies
    }

    /// Changes the metadata until it matches the source. `None` if that fails.
    async fn follow(&self, filters: &Filters, source: &Source) -> Option<Findings> {
        let decide = |image: &MetadataImage| {
            follow_source(image, (&self.name, filters), source, now_ms(), &mut || TopicId(Uuid::new_v4()))
        };
        loop {
            // Most rounds change nothing, and must not hold up other changes.
            let (records, findings) = decide(&self.service.metadata.image());
            if records.is_empty() {
                return Some(findings);
            }

            if let Err(e) = self.service.metadata.change(|image| Ok((decide(image).0, ()))).await {
                tracing::debug!(link = self.name, "cannot follow the source: {e}");
                return None;
            }
        }
    }
}
