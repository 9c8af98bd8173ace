//! What the active controller does for a link, in rounds: it follows the source's topics, settings, ACLs, quotas and offsets.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use chronik_controller::{expire_promotions, follow_source};
use chronik_core::link::status::State;
use chronik_core::link::{Filters, Findings, Source};
use chronik_core::metadata::MetadataImage;
use chronik_core::metadata::link::Link;
use chronik_peer::message::link::ControllerReport;
use chronik_protocol::ids::{TopicId, Uuid};
use chronik_storage::clock::now_ms;
use chronik_storage::lock;
use tokio::time::{Instant, timeout};

use super::preview::share_groups_note;
use super::promotion::Promotion;
use super::source::SourceClient;
use super::{LinkService, METADATA_UNAVAILABLE};

/// The bounds of the pause between rounds. Rounds take at most a tenth of the time, so a large source is read less often.
const INTERVAL: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The pause between rounds during a promotion, for which clients wait.
const PROMOTION_INTERVAL: Duration = Duration::from_millis(100);
/// A problem is logged when it has lasted this long, and again at this interval.
const LOG_AFTER: Duration = Duration::from_secs(10);
const LOG_EVERY: Duration = Duration::from_secs(300);

struct Rounds {
    service: Arc<LinkService>,
    name: String,
    source: SourceClient,
    promotion: Promotion,
}

/// Runs until it is aborted.
pub(super) async fn run(service: Arc<LinkService>, name: String) {
    let mut changed = service.changed.subscribe();
    let Some(link) = service.metadata.image().link(&name).cloned() else { return };
    let client_for = |link: &Link| SourceClient::new(&link.spec, Some(&link.source_cluster_id));
    let mut rounds = Rounds {
        service: service.clone(),
        name: name.clone(),
        source: client_for(&link),
        promotion: Promotion::default(),
    };
    let (mut known, mut log_at) = (link, None::<Instant>);
    loop {
        rounds.cancel_expired_promotions().await;
        changed.mark_unchanged();
        let (image, began) = (service.metadata.image(), Instant::now());
        if let Some(link) = image.link(&name).filter(|link| **link != known) {
            (known, rounds.source) = (link.clone(), client_for(link));
        }
        let has = |is: fn(State) -> bool| {
            is(known.state) || image.topics_of_link(&name).any(|(_, it)| is(it.state))
        };
        let (is_active, is_promoting) = (has(State::is_active), has(|state| state == State::Promoting));
        let mut report = ControllerReport {
            link: Link::clone(&known),
            problems: Vec::new(),
            topic_problems: Default::default(),
            notes: Vec::new(),
            waiting_for: Vec::new(),
        };
        let result = if is_active { rounds.run_round(is_promoting, &mut report).await } else { Ok(()) };
        // After a promotion, the source may be gone.
        match service.watch_promoted(&name, &mut rounds.source).await {
            Ok(note) => report.notes.extend(note),
            Err(e) => {
                let why = rounds.source.failed(&e);
                report.notes.push(format!("The promoted topics are not compared with the source. {why}"));
            }
        }
        if !is_promoting || result.is_err() {
            rounds.promotion = Promotion::default();
        }
        let has_failed = result.is_err();
        if let Err(e) = result {
            report.problems.push(rounds.source.failed(&e));
            report.waiting_for = report.problems.iter().filter(|_| is_promoting).cloned().collect();
        }
        let of_topic =
            report.topic_problems.first_key_value().map(|(topic, why)| format!("Topic {topic}: {why}"));
        match report.problems.first().or(of_topic.as_ref()) {
            Some(problem) if *log_at.get_or_insert(began + LOG_AFTER) <= began => {
                tracing::warn!(link = name, "{problem}");
                log_at = Some(began + LOG_EVERY);
            }
            Some(_) => {}
            None => log_at = None,
        }
        lock(&service.reports).insert(name.clone(), report);
        let pause = if is_promoting {
            PROMOTION_INTERVAL
        } else if has_failed {
            INTERVAL
        } else {
            (began.elapsed() * 10).clamp(INTERVAL, INTERVAL_MAX)
        };
        // An error means that the pause is over.
        let _ = timeout(pause, changed.changed()).await;
    }
}

impl Rounds {
    /// Cancels the promotions whose timeout has passed. The client that requested one may no longer be there to cancel it.
    async fn cancel_expired_promotions(&self) {
        let (metadata, decide) =
            (&self.service.metadata, |image: &MetadataImage| expire_promotions(image, &self.name, now_ms()));
        if !decide(&metadata.image()).is_empty()
            && metadata.change(|image| Ok((decide(image), ()))).await.is_ok()
        {
            tracing::info!(link = self.name, "cancelled a promotion, because its timeout has passed");
        }
    }

    async fn run_round(&mut self, is_promoting: bool, report: &mut ControllerReport) -> Result<()> {
        let (service, name) = (self.service.clone(), self.name.as_str());
        let filters = self.source.spec.check().map_err(anyhow::Error::msg)?;
        let (topology, image) = (self.source.topology(None).await?, service.metadata.image());
        let is_linked = |topic: &str| {
            image.topic(topic).and_then(|it| it.active_link()).is_some_and(|it| it.link == name)
        };
        let mut source =
            self.source.survey(&topology, |topic| filters.has_topic(topic) || is_linked(topic)).await?;
        self.source
            .read_starts(&topology, &mut source, filters.follows_setting("retention.ms"), |topic| {
                image.topic(topic).is_none()
            })
            .await?;
        let Some(findings) = self.follow(&filters, &source).await else {
            report.problems.push(METADATA_UNAVAILABLE.to_owned());
            return Ok(());
        };
        (report.problems, report.topic_problems, report.notes) =
            (source.problems.clone(), findings.problems, findings.notes);
        report.notes.extend(service.access_notes(&mut self.source, &source, false).await);

        let progress_requested = Instant::now();
        let progress = service.progress(name).await;
        let mut offsets = self.source.group_offsets(&topology, &filters, is_promoting).await?;
        let problem =
            service.find_deleted_offsets((name, &filters), &mut self.source, &topology, &mut offsets).await;
        // The other offsets are copied nevertheless.
        let problem = problem.unwrap_or_else(|e| {
            offsets.deleted.clear();
            Some(self.source.failed(&e))
        });
        let (problems, notes) = service.copy_offsets(&offsets, &progress).await;
        report.problems.extend(problems.into_iter().chain(problem));
        report.notes.extend(notes.into_iter().chain(share_groups_note(&offsets.share_groups)));
        if is_promoting {
            let round = super::promotion::Round {
                name,
                topology: &topology,
                progress: &progress,
                progress_requested,
                offsets: &offsets,
                report,
            };
            report.waiting_for = self.promotion.advance(&service, &mut self.source, round).await?;
        }
        Ok(())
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
            let changed = self.service.metadata.change(|image| Ok((decide(image).0, ()))).await;
            changed
                .inspect_err(|e| tracing::debug!(link = self.name, "cannot follow the source: {e}"))
                .ok()?;
        }
    }
}
