//! The status of a link: its metadata, with what the leaders and the active controller know.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::LinkMetrics;
use chronik_cluster_peer::message::link::{ControllerReport, LinkRequest, LinkResponse, PartitionProgress};
use chronik_logic_data::link::status::{Lag, LinkStatus, State, TopicStatus};
use chronik_logic_data::metadata::TopicImage;
use chronik_logic_data::metadata::link::LinkedTopic;

use super::LinkService;

const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The progress of a link, collected from all brokers.
#[derive(Default)]
pub(super) struct Progress {
    /// The progress of each partition, as reported by its current leader.
    pub partitions: BTreeMap<TopicIdPartition, PartitionProgress>,
    controller: Option<Box<ControllerReport>>,
    unresponsive: Vec<BrokerId>,
}

impl LinkService {
    /// Asks all brokers for the link's progress. Each answers only once its metadata is as new as this broker's.
    pub(super) async fn progress(&self, name: &str) -> Progress {
        let image = self.metadata.image();
        let mut all = Progress::default();
        let request = LinkRequest::Progress { link: name.to_owned(), offset: image.offset() };
        for (id, answer) in self.ask_all(request, ANSWER_LIMIT).await {
            let Some(LinkResponse::Progress(partitions, report)) = answer else {
                all.unresponsive.push(id);
                continue;
            };
            let is_current = |progress: &PartitionProgress| {
                let partition = image
                    .topic_by_id(progress.id.topic_id)
                    .and_then(|topic| topic.partition(progress.id.partition));
                partition.is_some_and(|p| p.leader_epoch == progress.leader_epoch)
            };
            all.partitions
                .extend(partitions.into_iter().filter(is_current).map(|progress| (progress.id, progress)));
            if self.metadata.leader() == Some(id) {
                all.controller = report;
            }
        }
        all
    }

    /// The status of a link; `None` if there is no such link.
    pub async fn status(&self, name: &str) -> Option<LinkStatus> {
        let image = self.metadata.image();
        let link = image.link(name)?;
        let Progress { partitions, controller, unresponsive } = self.progress(name).await;

        // A report from before the link's last change says nothing about it.
        let report = controller.filter(|report| report.link == **link);
        let is_current = report.is_some() || link.state == State::Promoted;
        let (mut problems, mut of_topics, notes, waiting_for) = report
            .map(|report| (report.problems, report.topic_problems, report.notes, report.waiting_for))
            .unwrap_or_default();

        let topics = image
            .topics_of_link(name)
            .map(|(topic, linked)| topic_status(topic, linked, &partitions, of_topics.remove(&*topic.name)));
        let topics: Vec<TopicStatus> = topics.collect();

        // The problems that are left are those of topics that do not exist here.
        problems.extend(of_topics.iter().map(|(topic, why)| format!("Topic {topic} is not copied: {why}")));
        problems.extend(
            unresponsive
                .iter()
                .map(|id| format!("Broker {id} does not answer, so its partitions are not counted.")),
        );

        Some(LinkStatus {
            name: name.to_owned(),
            spec: link.spec.clone(),
            source_cluster_id: link.source_cluster_id.clone(),
            state: link.state,
            lag: topics.iter().map(|topic| topic.lag).sum(),
            topics,
            is_current,
            problems,
            notes,
            waiting_for,
        })
    }

    /// The statuses of all links.
    pub async fn statuses(&self) -> Vec<LinkStatus> {
        let image = self.metadata.image();
        let each: Vec<_> = image.links().links.keys().map(|name| self.status(name)).collect();
        futures::future::join_all(each).await.into_iter().flatten().collect()
    }

    /// The metrics of all links, from what this broker knows without asking others.
    pub fn metrics(&self) -> Vec<LinkMetrics> {
        let image = self.metadata.image();
        let of_link = |name: &String| {
            let copier = lock(&self.copiers).get(name).cloned();
            let partitions = copier.as_ref().map(|copier| copier.progress()).unwrap_or_default();
            let of_controller = lock(&self.reports)
                .get(name)
                .map_or(0, |report| report.problems.len() + report.topic_problems.len());
            let topics: Vec<&LinkedTopic> = image.topics_of_link(name).map(|(_, linked)| linked).collect();
            LinkMetrics {
                name: name.clone(),
                lag: partitions.iter().map(|progress| progress.lag).sum(),
                copied_bytes: copier.map_or(0, |copier| copier.copied_bytes.load(Ordering::Relaxed)),
                problems: of_controller
                    + topics.iter().filter(|linked| linked.state == State::Failed).count()
                    + partitions.iter().filter(|progress| progress.problem.is_some()).count(),
                warnings: topics.iter().filter(|linked| linked.warning.is_some()).count(),
                topics: State::ALL
                    .map(|state| (state, topics.iter().filter(|linked| linked.state == state).count())),
            }
        };
        image.links().links.keys().map(of_link).collect()
    }
}

fn topic_status(
    topic: &TopicImage,
    linked: &LinkedTopic,
    all: &BTreeMap<TopicIdPartition, PartitionProgress>,
    of_controller: Option<String>,
) -> TopicStatus {
    let copied = if linked.state == State::Promoted { 0 } else { topic.partitions.len() };
    let partitions: Vec<_> = (0..)
        .take(copied)
        .map(|partition| all.get(&TopicIdPartition { topic_id: topic.id, partition }))
        .collect();
    let unknown = Lag { unknown_partitions: 1, ..Lag::default() };
    let of_leaders = partitions.iter().flatten().find_map(|progress| progress.problem.clone());
    TopicStatus {
        name: topic.name.to_string(),
        state: linked.state,
        partitions: topic.partitions.len(),
        lag: partitions.iter().map(|reported| reported.map_or(unknown, |progress| progress.lag)).sum(),
        open_transactions: partitions.iter().flatten().map(|progress| progress.open_transactions).sum(),
        problem: linked.failure.clone().or(of_controller.or(of_leaders).filter(|_| linked.state.is_active())),
        warning: linked.warning.clone(),
    }
}
