//! Streams groups. The application reads `in`, repartitions through `re`, and keeps its state in `log`.

mod members;
mod model;
mod topologies;

use std::collections::BTreeSet;

use chronik_base_protocol::wire::streams::{
    self, Endpoint, HeartbeatResponse, Subtopology, TaskIds, TopicInfo, Topology,
};
use chronik_logic_data::metadata::{ConfigResource, MetadataRecord};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;

use super::super::*;
use super::fixture::*;

const TOPICS: [(&str, i32); 3] = [("in", 2), ("re", 2), ("log", 2)];

fn names(names: &[&str]) -> Vec<TopicName> {
    names.iter().map(|name| text(name).into()).collect()
}

fn internal(names: &[&str]) -> Vec<TopicInfo> {
    names.iter().map(|name| TopicInfo::default().with_name(text(name).into())).collect()
}

/// It reads `sources` and `repartitioned`, and writes `sinks`.
fn subtopology(id: usize, sources: &[&str], repartitioned: &[&str], sinks: &[&str]) -> Subtopology {
    Subtopology::default()
        .with_subtopology_id(id.to_string().into())
        .with_source_topics(names(sources))
        .with_repartition_source_topics(internal(repartitioned))
        .with_repartition_sink_topics(names(sinks))
}

fn word_count() -> Vec<Subtopology> {
    let counting = subtopology(1, &[], &["re"], &[]).with_state_changelog_topics(internal(&["log"]));
    vec![subtopology(0, &["in"], &[], &["re"]), counting]
}

/// A member, with the tasks that it was sent last.
#[derive(Clone, Debug, Default)]
struct Thread {
    id: String,
    process: String,
    instance: Option<&'static str>,
    epoch: i32,
    endpoints_epoch: i32,
    active: Vec<TaskIds>,
    standby: Vec<TaskIds>,
}

impl Thread {
    fn new(id: &str, process: &str) -> Thread {
        Thread { id: id.to_owned(), process: process.to_owned(), ..Thread::default() }
    }

    fn request(&self) -> StreamsHeartbeatRequest {
        let joins = self.epoch == 0;
        StreamsHeartbeatRequest::default()
            .with_group_id(text(GROUP).into())
            .with_member_id(text(&self.id))
            .with_member_epoch(self.epoch)
            .with_endpoint_information_epoch(self.endpoints_epoch)
            .with_instance_id(self.instance.map(text))
            .with_rebalance_timeout_ms(if joins { 20_000 } else { -1 })
            .with_topology(joins.then(|| Topology::default().with_epoch(0).with_subtopologies(word_count())))
            .with_process_id(joins.then(|| text(&self.process)))
            .with_user_endpoint(
                joins.then(|| Endpoint::default().with_host(text(&self.process)).with_port(1)),
            )
            .with_active_tasks(Some(self.active.clone()))
            .with_standby_tasks(Some(self.standby.clone()))
            .with_warmup_tasks(Some(Vec::new()))
    }

    fn receive(&mut self, response: &HeartbeatResponse) {
        (self.epoch, self.endpoints_epoch) = (response.member_epoch, response.endpoint_information_epoch);
        if let Some((active, standby)) = response.active_tasks.clone().zip(response.standby_tasks.clone()) {
            let owned = |lists: Vec<streams::AssignedTasks>| {
                lists
                    .into_iter()
                    .map(|ids| {
                        TaskIds::default()
                            .with_subtopology_id(ids.subtopology_id)
                            .with_partitions(ids.partitions)
                    })
                    .collect()
            };
            (self.active, self.standby) = (owned(active), owned(standby));
        }
    }

    fn beat(&mut self, fixture: &mut Fixture) -> HeartbeatResponse {
        let response = fixture.streams(self.request()).response;
        assert_eq!(response.error_code, 0, "{response:?}");
        self.receive(&response);
        response
    }

    fn leave(&self, fixture: &mut Fixture, epoch: i32) {
        assert_eq!(fixture.streams(Thread { epoch, ..self.clone() }.request()).response.error_code, 0);
    }
}

/// Such as `1_0`.
fn tasks(lists: &[TaskIds]) -> BTreeSet<String> {
    lists
        .iter()
        .flat_map(|ids| ids.partitions.iter().map(|partition| format!("{}_{partition}", ids.subtopology_id)))
        .collect()
}

fn codes(response: &HeartbeatResponse) -> Vec<i8> {
    response.status.iter().flatten().map(|status| status.status_code).collect()
}

impl Fixture {
    fn streams(&mut self, request: StreamsHeartbeatRequest) -> StreamsAnswer {
        let caller =
            Caller { client_id: "client".to_owned(), client_host: "/127.0.0.1".to_owned(), subject: None };
        let ticket = self.call(Call::StreamsGroupHeartbeat(Box::new(request), caller));
        let Answer::StreamsGroupHeartbeat(answer) = self.answer(ticket) else { panic!("another answer") };
        *answer
    }

    fn describe_streams(&mut self) -> streams::DescribedGroup {
        let ticket = self.call(Call::StreamsGroupDescribe(text(GROUP)));
        let Answer::StreamsGroupDescribe(group) = self.answer(ticket) else { panic!("another answer") };
        *group
    }

    fn set_standbys(&mut self, count: usize) {
        let mut records = self.image.to_records();
        records.push(MetadataRecord::Config {
            resource: ConfigResource::Group(GROUP.to_owned()),
            name: "streams.num.standby.replicas".to_owned(),
            value: Some(count.to_string()),
        });
        self.image =
            Arc::new(MetadataImage::from_records(Arc::default(), self.image.offset() + 1, &records).unwrap());
        let step = self.shard.metadata(self.now_ms, self.image.clone());
        self.take(step);
    }

    /// Lets all send heartbeats until the group is stable.
    fn stabilize(&mut self, threads: &mut [Thread]) {
        for _ in 0..10 {
            for thread in &mut *threads {
                thread.beat(self);
            }
            if &*self.describe_streams().group_state == "Stable" {
                return;
            }
            self.advance(1_000);
        }
        panic!("{:?}", self.describe_streams());
    }
}
