//! A broker's work for links (ADR 0014). The leader of each linked partition copies its records ([`copier`]); the
//! active controller follows everything else, and completes promotions ([`controller`]).
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod controller;
mod copier;
mod deleted_offsets;
mod epochs;
mod fetch_limits;
mod fetcher;
mod group_notes;
mod held_offsets;
mod late_records;
mod markers;
mod memory;
mod offsets;
mod partition;
mod pause;
mod preview;
mod promotion;
mod rebuilt;
mod schemas;
mod share_groups;
mod source;
mod status;
mod supervisor;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::lock;
use chronik_cluster_coordinators::group;
use chronik_cluster_coordinators::share::StateStore;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_cluster_peer::message::link::{ControllerReport, LinkRequest, LinkResponse};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::metadata::Changes;
use chronik_logic_data::security::acl::Policy;
use chronik_node_config::Config;
use chronik_store_disk::logs::LogManager;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::copier::Copier;
use self::memory::LinkMemory;
use self::source::SourceClient;

/// How long a broker tries to reach a new source.
const CHECK_LIMIT: Duration = Duration::from_secs(5);
const METADATA_UNAVAILABLE: &str = "The metadata of this cluster cannot be changed at the moment.";

/// Why the brokers cannot use a source. See [`LinkService::check`].
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("Broker {0} does not answer. Try again.")]
    NoAnswer(BrokerId),
    #[error("Broker {broker} cannot use the source: {why}")]
    Unusable { broker: BrokerId, why: String },
    #[error("The brokers reach different clusters at {addresses}.")]
    DifferentClusters { addresses: String },
    #[error("No broker is running.")]
    NoBroker,
}

/// Runs the tasks of all links on this broker, and answers requests about them.
pub struct LinkService {
    broker_id: BrokerId,
    authorizer: Option<Policy>,
    metadata: Arc<MetadataStore>,
    logs: Arc<LogManager>,
    groups: Arc<group::Coordinator>,
    share_states: Arc<StateStore>,
    memory: Arc<LinkMemory>,
    /// Signals a change of a link, or of the state of one of its topics.
    changed: watch::Sender<()>,
    /// The running copiers, by the name of their link.
    copiers: Mutex<BTreeMap<String, Arc<Copier>>>,
    /// On the active controller: the result of each link's last round, by the link's name.
    reports: Mutex<BTreeMap<String, ControllerReport>>,
    tasks: Mutex<JoinSet<()>>,
}

/// Whether topics or partitions have changed, so that this broker may lead other linked partitions than before.
fn may_concern_copies(changes: &Changes) -> bool {
    let of_topics = [&changes.topics_created, &changes.topics_deleted, &changes.topic_configs_changed];
    let of_partitions = [&changes.partitions_created, &changes.partitions_changed];
    of_topics.iter().any(|topics| !topics.is_empty())
        || of_partitions.iter().any(|partitions| !partitions.is_empty())
}

impl LinkService {
    /// Must be called in a Tokio runtime.
    pub fn start(
        config: &Config,
        metadata: Arc<MetadataStore>,
        logs: Arc<LogManager>,
        groups: Arc<group::Coordinator>,
        share_states: Arc<StateStore>,
        metrics: &Metrics,
    ) -> Arc<LinkService> {
        let memory = LinkMemory::new(config.request_memory_bytes / 8, metrics.network.memory_waits("links"));
        let changed = watch::Sender::new(());
        let partitions_changed = watch::Sender::new(());
        let service = Arc::new(LinkService {
            broker_id: config.broker_id,
            authorizer: config.authorizer.clone(),
            metadata,
            logs,
            groups,
            share_states,
            memory: Arc::new(memory),
            changed: changed.clone(),
            copiers: Mutex::default(),
            reports: Mutex::default(),
            tasks: Mutex::default(),
        });

        let partitions = partitions_changed.subscribe();
        service.metadata.subscribe(Box::new(move |image, changes: &Changes| {
            if changes.links_changed {
                changed.send_replace(());
            }
            if changes.links_changed || may_concern_copies(changes) && !image.links().links.is_empty() {
                partitions_changed.send_replace(());
            }
        }));

        let mut tasks = lock(&service.tasks);
        tasks.spawn(supervisor::run_copiers(service.clone(), partitions));
        tasks.spawn(supervisor::run_controllers(service.clone()));
        drop(tasks);
        service
    }

    /// Aborts all tasks, so that nothing more is copied.
    pub fn stop(&self) {
        lock(&self.tasks).abort_all();
    }

    /// Answers a request of any broker, also of this one.
    pub async fn answer(&self, request: LinkRequest) -> LinkResponse {
        match request {
            LinkRequest::Check(spec) => {
                let found = timeout(CHECK_LIMIT, SourceClient::new(&spec, None).cluster_id()).await;
                let late = || format!("{} does not answer within {} s", spec.source, CHECK_LIMIT.as_secs());
                LinkResponse::Checked(
                    found.map_err(|_| late()).and_then(|found| found.map_err(|e| format!("{e:#}"))),
                )
            }
            LinkRequest::Progress { link, offset } => {
                self.metadata.reached(offset).await;
                let copier = lock(&self.copiers).get(&link).cloned();
                let report = lock(&self.reports).get(&link).cloned().map(Box::new);
                LinkResponse::Progress(copier.map(|copier| copier.progress()).unwrap_or_default(), report)
            }
            LinkRequest::CopiedEnds(link) => LinkResponse::CopiedEnds(self.copied_ends(&link)),
            LinkRequest::ListCopied(link) => LinkResponse::Listed(self.list_copied(link).await),
            LinkRequest::ListCopiedShares(link) => LinkResponse::Listed(self.list_copied_shares(&link).await),
            LinkRequest::CopyOffsets(groups) => LinkResponse::Copied(self.commit_offsets(groups).await),
            LinkRequest::CopyShareOffsets(groups) => {
                LinkResponse::Copied(self.store_share_offsets(groups).await)
            }
        }
    }

    /// Sends a request to a broker, which may be this one. `None` if there is no answer in time.
    async fn ask(&self, id: BrokerId, request: LinkRequest, limit: Duration) -> Option<LinkResponse> {
        if id == self.broker_id {
            return timeout(limit, self.answer(request)).await.ok();
        }
        match self.metadata.peers()?.call_within(limit, id, PeerRequest::Link(request)).await {
            Ok(PeerResponse::Link(response)) => Some(response),
            _ => None,
        }
    }

    /// Asks all brokers that are running.
    async fn ask_all(&self, request: LinkRequest, limit: Duration) -> Vec<(BrokerId, Option<LinkResponse>)> {
        let running: Vec<BrokerId> =
            self.metadata.image().brokers().values().filter(|b| !b.fenced).map(|b| b.broker_id).collect();
        let answers =
            join_all(running.iter().map(|id| self.ask(*id, request.clone(), limit)).collect::<Vec<_>>())
                .await;
        running.into_iter().zip(answers).collect()
    }

    /// Has all running brokers connect to a source, and returns its cluster id.
    ///
    /// # Errors
    /// If a broker cannot connect, or the brokers reach different clusters.
    pub async fn check(&self, spec: &LinkSpec) -> Result<String, CheckError> {
        let mut found: Option<String> = None;
        let answers =
            self.ask_all(LinkRequest::Check(Box::new(spec.clone())), CHECK_LIMIT + Duration::from_secs(1));
        for (id, answer) in answers.await {
            let Some(LinkResponse::Checked(checked)) = answer else {
                return Err(CheckError::NoAnswer(id));
            };
            let cluster_id = checked.map_err(|why| CheckError::Unusable { broker: id, why })?;
            if found.replace(cluster_id.clone()).is_some_and(|other| other != cluster_id) {
                return Err(CheckError::DifferentClusters { addresses: spec.source.clone() });
            }
        }
        found.ok_or(CheckError::NoBroker)
    }
}
