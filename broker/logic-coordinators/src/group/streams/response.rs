//! The responses to heartbeats: the member's tasks, the group's status, and the endpoints for interactive queries.

use chronik_base_protocol::wire::streams::{
    AssignedTasks, EndpointToPartitions, HeartbeatRequest, HeartbeatResponse, Status, SubtopologyTopics,
    TopicInfo, TopicPartitions, status,
};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::groups;
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::streams_group_heartbeat_response::Endpoint;

use super::super::context::{Context, Refusal, own};
use super::super::epochs::JOIN_EPOCH;
use super::super::record::{Role, Tasks, in_role};
use super::layout::problem;
use super::target::Delay;
use super::{Member, StreamsGroup};

/// The minimum time between two attempts to create a group's topics, however many members it has.
const CREATION_INTERVAL_MS: i64 = 2_000;

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsAnswer {
    pub response: HeartbeatResponse,
    /// To be created with the rights of the member. The outcome is reported with
    /// [`Call::StreamsTopicsCreated`](super::super::Call::StreamsTopicsCreated).
    pub topics_to_create: Vec<TopicInfo>,
    /// The offset of the metadata from which the status follows.
    pub metadata_offset: u64,
}

impl StreamsAnswer {
    /// A response with Kafka's defaults.
    pub fn blank() -> HeartbeatResponse {
        HeartbeatResponse::default().with_status(Some(Vec::new()))
    }

    pub(super) fn of(response: HeartbeatResponse) -> StreamsAnswer {
        StreamsAnswer { response, topics_to_create: Vec::new(), metadata_offset: 0 }
    }

    pub(super) fn refused(Refusal { error, message }: Refusal) -> StreamsAnswer {
        let response = Self::blank().with_error_code(error.code()).with_error_message(Some(message.into()));
        StreamsAnswer::of(response)
    }
}

impl StreamsGroup {
    /// The answer to a member that stays, with its `tasks` if it may not know them.
    pub(super) fn answer(
        &mut self,
        ctx: &Context<'_>,
        request: &HeartbeatRequest,
        (member_epoch, topology_epoch): (i32, i32),
        tasks: Option<&Tasks>,
        delay: Option<Delay>,
    ) -> StreamsAnswer {
        let problem = self.layout(ctx.image).problem.clone();
        let lacks_topics =
            problem.as_ref().is_some_and(|found| found.status_code == status::MISSING_INTERNAL_TOPICS);
        let topics_to_create = if lacks_topics { self.topics_to_create(ctx) } else { Vec::new() };

        // The member comes back when its tasks are due. But it gives missing source topics only two intervals to appear.
        let interval_ms = self.setting(ctx, "streams.heartbeat.interval.ms");
        let early_ms = delay
            .filter(|_| problem.is_none() || lacks_topics)
            .and_then(|delay| delay.left_ms.try_into().ok());

        let endpoints_epoch = self.transient.endpoints_epoch;
        let lacks_endpoints = request.endpoint_information_epoch != endpoints_epoch
            || request.member_epoch == JOIN_EPOCH
                && self.members.values().any(|member| member.metadata.user_endpoint.is_some());
        let response = StreamsAnswer::blank()
            .with_member_id(own(&request.member_id))
            .with_member_epoch(member_epoch)
            .with_heartbeat_interval_ms(
                early_ms.map_or(interval_ms, |early_ms: i32| early_ms.min(interval_ms)),
            )
            .with_task_offset_interval_ms(self.setting(ctx, "streams.task.offset.interval.ms"))
            .with_acceptable_recovery_lag(groups::value(
                ctx.image,
                &self.id,
                "streams.acceptable.recovery.lag",
            ))
            .with_status(Some(self.statuses(topology_epoch, delay, problem)))
            .with_active_tasks(tasks.map(|tasks| assigned(tasks, Role::Active)))
            .with_standby_tasks(tasks.map(|tasks| assigned(tasks, Role::Standby)))
            .with_warmup_tasks(tasks.map(|_| Vec::new()))
            .with_endpoint_information_epoch(endpoints_epoch)
            .with_partitions_by_user_endpoint(lacks_endpoints.then(|| self.endpoints(ctx.image)));
        StreamsAnswer { response, topics_to_create, metadata_offset: ctx.image.offset() }
    }

    fn topics_to_create(&mut self, ctx: &Context<'_>) -> Vec<TopicInfo> {
        let transient = &mut self.transient;
        if transient.creation_due_ms.is_some_and(|due_ms| ctx.now.steady_ms < due_ms) {
            return Vec::new();
        }
        transient.creation_due_ms = Some(ctx.now.steady_ms + CREATION_INTERVAL_MS);
        let layout = transient.layout.as_ref();
        layout.map(|(_, layout)| layout.missing_topics(&self.topology, ctx.image)).unwrap_or_default()
    }

    fn statuses(&self, topology_epoch: i32, delay: Option<Delay>, not_ready: Option<Status>) -> Vec<Status> {
        let mut all = Vec::new();
        let known_epoch = self.topology.epoch();
        if topology_epoch < known_epoch {
            let detail = format!(
                "The member's topology epoch {topology_epoch} is behind the group's topology epoch {known_epoch}."
            );
            all.push(problem(status::STALE_TOPOLOGY, detail));
        }
        if let Some(Delay { setting, .. }) = delay {
            all.push(problem(
                status::ASSIGNMENT_DELAYED,
                format!("Assignment delayed due to the configured {setting}."),
            ));
        }

        all.extend(not_ready.map(|found| match &self.transient.creation_failure {
            Some(why) if found.status_code == status::MISSING_INTERNAL_TOPICS => {
                problem(found.status_code, format!("{}; Creation failed: {why}", found.status_detail))
            }
            _ => found,
        }));
        if let Some(member) = &self.transient.shutdown_by {
            let detail = format!(
                "Streams group member {member} encountered a fatal error and requested a shutdown for the entire application."
            );
            all.push(problem(status::SHUTDOWN_APPLICATION, detail));
        }
        all
    }

    fn endpoints(&self, image: &MetadataImage) -> Vec<EndpointToPartitions> {
        let with_endpoint = self.members.values().filter_map(|member| {
            let endpoint = member.metadata.user_endpoint.as_ref()?;
            Some(
                EndpointToPartitions::default()
                    .with_user_endpoint(
                        Endpoint::default().with_host(endpoint.host.clone()).with_port(endpoint.port),
                    )
                    .with_active_partitions(self.partitions_of(member, Role::Active, image))
                    .with_standby_partitions(self.partitions_of(member, Role::Standby, image)),
            )
        });
        with_endpoint.collect()
    }

    /// The partitions that a member's tasks in this role read.
    fn partitions_of(&self, member: &Member, role: Role, image: &MetadataImage) -> Vec<TopicPartitions> {
        let mut all = Vec::new();
        for ((_, subtopology), tasks) in member.current.assigned.iter().filter(|(key, _)| key.0 == role) {
            for topic in self.topology.subtopology(subtopology).into_iter().flat_map(|found| found.inputs()) {
                let count = image.topic(topic).map_or(0, |topic| topic.partitions.len() as i32);
                let partitions: Vec<i32> = tasks.range(0..count).map(|(partition, _)| *partition).collect();
                all.extend((!partitions.is_empty()).then(|| {
                    TopicPartitions::default()
                        .with_topic(TopicName(topic.clone()))
                        .with_partitions(partitions)
                }));
            }
        }
        all
    }
}

fn assigned(tasks: &Tasks, role: Role) -> Vec<AssignedTasks> {
    in_role(tasks, role)
        .map(|(id, partitions)| AssignedTasks::default().with_subtopology_id(id).with_partitions(partitions))
        .collect()
}
