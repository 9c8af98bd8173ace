//! Members of consumer groups of both protocols, and of streams groups. They stall, die, give partitions up slowly, and commit for those that they have lost.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_protocol::wire::streams::{self, Subtopology, TaskIds, TopicInfo, Topology};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::offsets::{commit, commit_request};
use super::route::Answer;
use super::{Route, name_of, text};
use crate::mix::Feature;
use crate::oracle::{Ownership, Topic};
use crate::os::now;
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

const SESSION: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Classic,
    /// KIP-848
    Consumer,
    /// KIP-1071. The partitions of the member are its active tasks.
    Streams {
        process: usize,
    },
}

impl Protocol {
    fn group(self) -> &'static str {
        match self {
            Protocol::Classic => "classic",
            Protocol::Consumer => "consumer",
            Protocol::Streams { .. } => "streams",
        }
    }
}

/// Gives the groups an offset. Without one, an empty group is deleted, as in Kafka, and its epochs would start again.
pub async fn create_groups(run: &Run, route: &mut Route) {
    let streams = run.mix.has(Feature::StreamsGroup).then_some(Protocol::Streams { process: 0 });
    for protocol in [Protocol::Classic, Protocol::Consumer].into_iter().chain(streams) {
        let error = commit(route, &commit_request(protocol.group(), Topic::Plain.name(), 0)).await.error;
        ensure!(error.is_none(), "retries succeed", "the first commit of {}: {error:?}", protocol.group());
    }
}

struct Member<'a> {
    run: &'a Run,
    route: Route,
    group: &'static str,
    id: StrBytes,
    instance: Option<StrBytes>,
    /// The generation, in a classic group. 0 before it has joined.
    epoch: i32,
    owned: BTreeMap<i32, Ownership>,
    /// What the coordinator has assigned last.
    assigned: Vec<i32>,
    standby: Vec<TaskIds>,
    /// Earlier ownerships, with their last epochs.
    lost: Vec<(Ownership, i32)>,
    /// When the last heartbeat was sent, if it has succeeded.
    confirmed: Option<Duration>,
}

/// Runs one member after the other.
pub async fn take_part(run: &Run, protocol: Protocol, instance: Option<String>) {
    while !run.is_ending.get() {
        let (id, feature) = match protocol {
            Protocol::Classic => (String::new(), Feature::ClassicGroup),
            Protocol::Consumer => (Uuid::new_v4().to_string(), Feature::ConsumerGroup),
            Protocol::Streams { .. } => (Uuid::new_v4().to_string(), Feature::StreamsGroup),
        };
        let mut member = Member {
            run,
            route: Route::new(run),
            group: protocol.group(),
            id: text(&id),
            instance: instance.as_deref().map(text),
            epoch: 0,
            owned: BTreeMap::new(),
            assigned: Vec::new(),
            standby: Vec::new(),
            lost: Vec::new(),
            confirmed: None,
        };
        while !run.is_ending.get() && !one_in(40) {
            let is_member = match protocol {
                Protocol::Classic => member.classic_step().await,
                Protocol::Consumer => member.consumer_step().await,
                Protocol::Streams { process } => member.streams_step(process).await,
            };
            if let Err(error) = is_member {
                ensure!(ends_membership(error), "retries succeed", "{} is refused: {error}", member.id);
                break;
            }
            pause(if one_in(40) { 2000..=10_000 } else { 100..=600 }).await;
            if member.commit().await {
                count_feature(feature);
            }
        }
        pause(100..=3000).await;
    }
}

/// The errors that a member gets when it is too slow, or has a rival.
fn ends_membership(error: ResponseError) -> bool {
    use ResponseError::*;
    matches!(
        error,
        UnknownMemberId | IllegalGeneration | FencedMemberEpoch | FencedInstanceId | UnreleasedInstanceId
    )
}

impl Member<'_> {
    fn group_id(&self) -> GroupId {
        GroupId(text(self.group))
    }

    fn gain(&mut self, partition: i32) {
        let owner = self.instance.as_ref().unwrap_or(&self.id);
        self.run.groups.borrow_mut().assigned(self.group, self.epoch, partition, owner);
        let ownership = Ownership { group: self.group, partition, member: self.id.to_string(), since: now() };
        self.owned.entry(partition).or_insert(ownership);
    }

    fn give_up(&mut self, is_lost: impl Fn(i32) -> bool) {
        let lost = self.owned.extract_if(.., |partition, _| is_lost(*partition));
        self.lost.extend(lost.map(|(_, ownership)| (ownership, self.epoch)));
    }

    /// Commits for a partition that it owns, or has owned. True if that is acknowledged.
    async fn commit(&mut self) -> bool {
        let current = pick(self.owned.values()).map(|ownership| (ownership.clone(), self.epoch));
        let Some((ownership, epoch)) = (if one_in(4) { pick(&self.lost).cloned() } else { current }) else {
            return false;
        };
        let request = commit_request(self.group, Topic::Plain.name(), ownership.partition)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_generation_id_or_member_epoch(epoch);
        let sent = now();
        let is_committed = commit(&mut self.route, &request).await.error.is_none();
        if is_committed {
            tracing::debug!("has committed in epoch {epoch}: {ownership:?}");
            self.run.groups.borrow_mut().committed(&ownership, sent);
        }
        is_committed
    }

    fn is_in_session(&self) -> bool {
        self.confirmed.is_some_and(|confirmed| now() < confirmed + SESSION)
    }

    /// A member is not forgotten before its session ends. A coordinator that was replaced may not know it, though.
    fn check_heartbeat<T>(&mut self, sent: Duration, answer: &Answer<T>) {
        use ResponseError::{FencedMemberEpoch, IllegalGeneration, UnknownMemberId};
        let is_forgotten =
            matches!(answer.error, Some(UnknownMemberId | IllegalGeneration | FencedMemberEpoch));
        let is_in_session = self.is_in_session() && answer.unanswered <= 1;
        let is_sure = !self.run.mix.has_stale_brokers() && self.instance.is_none();
        ensure!(
            !(is_forgotten && is_in_session && is_sure),
            "members stay",
            "{} in epoch {}: {:?}",
            self.id,
            self.epoch,
            answer.error
        );
        self.confirmed = answer.error.is_none().then_some(sent);
    }

    /// A heartbeat, and a rebalance if one is due.
    async fn classic_step(&mut self) -> Result<(), ResponseError> {
        if self.epoch > 0 {
            let request = HeartbeatRequest::default()
                .with_group_id(self.group_id())
                .with_member_id(self.id.clone())
                .with_group_instance_id(self.instance.clone())
                .with_generation_id(self.epoch);
            let (sent, answer) = (now(), self.route.retry(4, &request, |response| response.error_code).await);
            // As in Kafka, any heartbeat succeeds while the group is being loaded, so it does not prove that a member whose
            // session has ended is still known.
            let was_in_session = self.is_in_session();
            self.check_heartbeat(sent, &answer);
            self.confirmed.take_if(|_| !was_in_session);
            if answer.error != Some(ResponseError::RebalanceInProgress) {
                return answer.error.map_or(Ok(()), Err);
            }
        }
        self.give_up(|_| true);
        self.route.patience = 3 * SESSION;
        let mut joined = self.rebalance().await;
        while matches!(joined, Err(ResponseError::RebalanceInProgress | ResponseError::MemberIdRequired)) {
            joined = self.rebalance().await;
        }
        self.route.patience = SESSION / 2;
        joined
    }

    async fn rebalance(&mut self) -> Result<(), ResponseError> {
        let request = JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_session_timeout_ms(SESSION.as_millis() as i32)
            .with_rebalance_timeout_ms(SESSION.as_millis() as i32)
            .with_protocol_type(text("simulated"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("random"))]);
        let Answer { response: joined, error, .. } =
            self.route.retry(9, &request, |response| response.error_code).await;
        if matches!(error, None | Some(ResponseError::MemberIdRequired)) {
            self.id = joined.member_id;
        }
        error.map_or(Ok(()), Err)?;
        // Only the leader gets the members. An assignment is one byte for each partition.
        let last = joined.members.len().saturating_sub(1) as u64;
        let owners: Vec<u64> = Topic::Plain.partitions().map(|_| number(0..=last)).collect();
        let assignments = (0..).zip(joined.members).map(|(index, member)| {
            let partitions: Bytes = (0..)
                .zip(&owners)
                .filter(|(_, owner)| **owner == index)
                .map(|(partition, _)| partition)
                .collect();
            SyncGroupRequestAssignment::default().with_member_id(member.member_id).with_assignment(partitions)
        });
        let request = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_generation_id(joined.generation_id)
            .with_assignments(assignments.collect());
        let (sent, answer) = (now(), self.route.retry(4, &request, |response| response.error_code).await);
        answer.error.map_or(Ok(()), Err)?;
        (self.epoch, self.confirmed) = (joined.generation_id, Some(sent));
        answer.response.assignment.iter().for_each(|partition| self.gain(i32::from(*partition)));
        Ok(())
    }

    fn maybe_revoke(&mut self) {
        if one_in(2) {
            let assigned = self.assigned.clone();
            self.give_up(|partition| !assigned.contains(&partition));
        }
    }

    fn receive(&mut self, assigned: Vec<i32>) {
        self.assigned.clone_from(&assigned);
        assigned.into_iter().for_each(|partition| self.gain(partition));
    }

    /// A heartbeat. It is always a full one, since the answer to the last may have been lost.
    async fn consumer_step(&mut self) -> Result<(), ResponseError> {
        self.maybe_revoke();
        let topic_id = self.run.records.borrow().topic_ids[&Topic::Plain];
        let owned = TopicPartitions::default()
            .with_topic_id(topic_id)
            .with_partitions(self.owned.keys().copied().collect());
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(self.id.clone())
            .with_instance_id(self.instance.clone())
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![name_of(Topic::Plain)]))
            .with_topic_partitions(Some((self.epoch > 0).then_some(owned).into_iter().collect()));
        let (sent, answer) = (now(), self.route.retry(1, &request, |response| response.error_code).await);
        self.check_heartbeat(sent, &answer);
        answer.error.map_or(Ok(()), Err)?;
        self.epoch = answer.response.member_epoch;
        if let Some(assignment) = answer.response.assignment {
            self.receive(
                assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect(),
            );
        }
        Ok(())
    }

    /// Like [`Self::consumer_step`].
    async fn streams_step(&mut self, process: usize) -> Result<(), ResponseError> {
        self.maybe_revoke();
        let active = TaskIds::default()
            .with_subtopology_id(text("0"))
            .with_partitions(self.owned.keys().copied().collect());
        let request = streams::HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.epoch)
            .with_instance_id(self.instance.clone())
            .with_rebalance_timeout_ms(300_000)
            .with_process_id(Some(text(&process.to_string())))
            .with_topology((self.epoch == 0).then(topology))
            .with_active_tasks(Some((self.epoch > 0).then_some(active).into_iter().collect()))
            .with_standby_tasks(Some(self.standby.clone()))
            .with_warmup_tasks(Some(Vec::new()));
        let (sent, answer) = (now(), self.route.retry(1, &request, |response| response.error_code).await);
        self.check_heartbeat(sent, &answer);
        answer.error.map_or(Ok(()), Err)?;

        self.epoch = answer.response.member_epoch;
        if let Some((active, standby)) = answer.response.active_tasks.zip(answer.response.standby_tasks) {
            self.standby = standby
                .into_iter()
                .map(|ids| {
                    TaskIds::default().with_subtopology_id(ids.subtopology_id).with_partitions(ids.partitions)
                })
                .collect();
            self.receive(active.into_iter().flat_map(|tasks| tasks.partitions).collect());
        }
        Ok(())
    }
}

/// A task for each partition of the plain topic. The mixed topic stands for their changelog.
fn topology() -> Topology {
    let changelog = TopicInfo::default().with_name(name_of(Topic::Mixed));
    let subtopology = Subtopology::default()
        .with_subtopology_id(text("0"))
        .with_source_topics(vec![name_of(Topic::Plain)])
        .with_state_changelog_topics(vec![changelog]);
    Topology::default().with_epoch(0).with_subtopologies(vec![subtopology])
}
