//! The group coordinator: consumer groups, served from the partitions of `__consumer_offsets` that this broker leads.
//!
//! The state machine is [`chronik_logic_coordinators::group::Shard`]. Loading, writing and timers are in [`crate::coordinator`].

use std::net::IpAddr;
use std::sync::Arc;

use chronik_base_logging::LineLimit;
use chronik_base_protocol::ids::{BrokerId, ProducerEpoch, ProducerId, Uuid};
use chronik_base_protocol::record_batch::EndMarker;
use chronik_cluster_monitoring::metrics::GroupMetrics;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_coordinators::coordinator::{Limits, RecordError, Subject};
use chronik_logic_coordinators::group::{
    Answer, AssignorKind, Call, Event, GroupConfig, MigrationPolicy, Shard, Step, Ticket,
};
use chronik_logic_data::clock::Now;
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::{ConfigSource, settings};
use chronik_logic_data::simulated_bug;
use chronik_store_disk::handle::Logs;
use kafka_protocol::error::ResponseError;

use crate::coordinator::{self, Machine, Origin, Outcome, Record, Setup, Transactional, Work};

/// The coordinator of the groups in `__consumer_offsets`.
pub type Coordinator = coordinator::Coordinator<Shard>;
/// The answer of a shard, or Kafka's error.
pub type Answered = coordinator::Answered<Answer>;

/// Starts the group coordinator.
pub fn start(
    broker_id: BrokerId,
    metadata: Arc<MetadataStore>,
    logs: Arc<dyn Logs>,
    metrics: &GroupMetrics,
) -> Arc<Coordinator> {
    let config = config_of(&metadata.image());
    let counted = metrics.clone();
    let effects = Arc::new(move |_, event: Event| report(&event, &counted));
    Coordinator::start(Setup { broker_id, metadata, logs, config, metrics: metrics.load.clone(), effects })
}

fn report(event: &Event, metrics: &GroupMetrics) {
    // Apart, so that the joins of a large deployment do not hide the member that has failed.
    static EXPIRIES: LineLimit = LineLimit::new();
    static OTHERS: LineLimit = LineLimit::new();

    metrics.rebalances.inc_by(u64::from(event.next_epoch.is_some()));
    metrics.members_expired.inc_by(event.cause.expired_members as u64);
    let limit = if event.cause.expired_members > 0 { &EXPIRIES } else { &OTHERS };
    if let Some(line) = limit.admit(|| event.to_string()) {
        tracing::info!("{line}");
    }
}

impl Machine for Shard {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const MANAGES: &'static str = "consumer groups";

    type Config = GroupConfig;
    type Call = Call;
    type Answer = Answer;
    type Effect = Event;

    fn new(config: &GroupConfig) -> Shard {
        Shard::new(config.clone())
    }

    fn set_limits(&mut self, limits: Limits) {
        Shard::set_limits(self, limits);
    }

    fn memory_bytes(&self) -> usize {
        Shard::memory_bytes(self)
    }

    fn memory_limit(image: &MetadataImage) -> usize {
        settings::GROUP_MEMORY_BYTES.get(image)
    }

    fn is_slow(&self, work: &Work<Shard>) -> bool {
        match work {
            Work::Call(call, _) => call.may_be_slow(),
            Work::Metadata(image) => self.may_have_deleted_topics(image),
            // Most shards of a small cluster are empty.
            Work::Loaded | Work::Tick | Work::Inspect(_) => self.memory_bytes() > 0,
        }
    }

    fn replay(
        &mut self,
        at_ms: Option<i64>,
        origin: Origin,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        let mut producer = (origin != Origin::NONE).then_some(origin.producer_id);
        simulated_bug!(OffsetsBeforeMarker => producer = None);
        simulated_bug!(GenerationsForgotten if key.starts_with(&[0, 2]) => return Ok(()));
        simulated_bug!(AssignmentsForgotten if key.starts_with(&[0, 8]) => return Ok(()));
        Shard::replay_at(self, at_ms, producer, key, value)
    }

    fn replay_end(&mut self, marker: EndMarker) {
        Shard::replay_end(self, marker.producer_id, marker.commit);
    }

    fn replayed_restored(&mut self, later_restores: usize) {
        Shard::replayed_restored(self, later_restores);
    }

    fn metadata(&mut self, now: Now, image: Arc<MetadataImage>) -> Outcome<Shard> {
        outcome(Shard::metadata(self, now, image))
    }

    fn loaded(&mut self, now: Now) -> Outcome<Shard> {
        outcome(Shard::loaded(self, now))
    }

    fn handle(&mut self, now: Now, ticket: u64, call: Call) -> Outcome<Shard> {
        let by_marker = self.changed_by_marker(&call);
        let mut outcome = outcome(Shard::handle(self, now, Ticket(ticket), call, Uuid::new_v4()));
        outcome.changed.extend(by_marker);
        outcome
    }

    fn transactional(call: &Call) -> Option<Transactional> {
        match call {
            Call::TxnOffsetCommit(request, verified, _) => {
                let origin = Origin {
                    producer_id: ProducerId(request.producer_id.0),
                    producer_epoch: ProducerEpoch(request.producer_epoch),
                };
                Some(Transactional::Records(origin, *verified))
            }
            Call::Marker(marker) => Some(Transactional::Marker(*marker)),
            _ => None,
        }
    }

    fn needs_replicas(call: &Call) -> bool {
        matches!(
            call,
            Call::OffsetCommit(..)
                | Call::CopyOffsets(_)
                | Call::TxnOffsetCommit(..)
                | Call::Marker(_)
                | Call::OffsetDelete(_)
                | Call::DeleteGroup(_)
        )
    }

    /// While a replica does not answer, offsets cannot be committed. Members must not be removed from their group
    /// because of that.
    fn is_answered_at_once(call: &Call) -> bool {
        simulated_bug!(EpochsBeforeDurable if matches!(call, Call::ConsumerGroupHeartbeat(..)) => return true);
        matches!(call, Call::Heartbeat(..))
    }

    fn shown(call: &Call) -> Option<Vec<Subject>> {
        call.shown()
    }

    fn tick(&mut self, now: Now) -> Outcome<Shard> {
        outcome(Shard::tick(self, now))
    }

    fn next_tick_ms(&self) -> Option<i64> {
        Shard::next_tick_ms(self)
    }
}

fn outcome(step: Step) -> Outcome<Shard> {
    let changed = step.changed();
    let records = step.records.into_iter().map(|r| Record { key: r.key, value: r.value });
    let answers = step.answers.into_iter().map(|(ticket, answer)| (ticket.0, answer));
    let origin = step
        .producer
        .map_or(Origin::NONE, |(producer_id, producer_epoch)| Origin { producer_id, producer_epoch });
    Outcome {
        records: records.collect(),
        changed,
        origin,
        marker: step.marker,
        answers: answers.collect(),
        expired: step.expired,
        refusals: step.refusals,
        effects: step.events,
    }
}

impl Coordinator {
    /// Writes the marker that ends a producer's transaction into a partition of `__consumer_offsets`, and commits or
    /// discards its pending offsets there. Resolves when the marker is durable.
    ///
    /// # Errors
    /// The error code for the partition in the WriteTxnMarkers response.
    pub fn write_marker(
        &self,
        partition: i32,
        marker: EndMarker,
    ) -> impl Future<Output = Result<(), ResponseError>> + Send + use<> {
        let receiver = self.call_partition(partition, Call::Marker(marker));
        async move {
            let written =
                coordinator::answer(receiver, |answer| matches!(answer, Answer::Marker).then_some(()));
            written.await.map_err(|e| match e {
                ResponseError::NotCoordinator
                | ResponseError::CoordinatorNotAvailable
                | ResponseError::CoordinatorLoadInProgress => ResponseError::NotLeaderOrFollower,
                e => e,
            })
        }
    }
}

/// A client's address in the format of Java.
pub fn host_of(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(v4) => format!("/{v4}"),
        IpAddr::V6(v6) => {
            let parts: Vec<String> = v6.segments().iter().map(|part| format!("{part:x}")).collect();
            format!("/{}", parts.join(":"))
        }
    }
}

fn config_of(image: &MetadataImage) -> GroupConfig {
    let assignors = settings::GROUP_CONSUMER_ASSIGNORS.get(image).split(',');
    let policy = MigrationPolicy::parse(settings::GROUP_CONSUMER_MIGRATION_POLICY.get(image));
    GroupConfig {
        min_session_timeout_ms: settings::GROUP_MIN_SESSION_TIMEOUT_MS.get(image),
        max_session_timeout_ms: settings::GROUP_MAX_SESSION_TIMEOUT_MS.get(image),
        initial_rebalance_delay_ms: settings::GROUP_INITIAL_REBALANCE_DELAY_MS.get(image),
        max_size: settings::GROUP_MAX_SIZE.get(image),
        consumer_session_timeout_ms: settings::GROUP_CONSUMER_SESSION_TIMEOUT_MS.get(image),
        consumer_heartbeat_interval_ms: settings::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS.get(image),
        consumer_assignment_interval_ms: static_assignment_interval_ms(image),
        consumer_max_size: settings::GROUP_CONSUMER_MAX_SIZE.get(image),
        consumer_assignors: assignors.filter_map(AssignorKind::parse).collect(),
        consumer_migration_policy: policy.unwrap_or(MigrationPolicy::Bidirectional),
        consumer_regex_refresh_interval_ms: settings::GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS.get(image),
        offset_metadata_max_bytes: settings::OFFSET_METADATA_MAX_BYTES.get(image),
        offsets_retention_ms: settings::OFFSETS_RETENTION_MINUTES.get(image).saturating_mul(60_000),
        offsets_retention_check_interval_ms: settings::OFFSETS_RETENTION_CHECK_INTERVAL_MS.get(image),
        ..GroupConfig::default()
    }
}

/// The setting can also be altered dynamically. The shard reads that value from the metadata.
fn static_assignment_interval_ms(image: &MetadataImage) -> i32 {
    settings::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS
        .get_from(image, |source| source == ConfigSource::StaticBroker)
        .0
}
