//! Administration of streams groups (KIP-1071), whose members are the threads of a Kafka Streams application.

use std::collections::BTreeMap;

use chronik_base_protocol::wire::streams::{
    DescribeRequest, DescribeResponse, DescribedGroup, DescribedSubtopology, DescribedTasks,
    SubtopologyTopics, subtopologies_of,
};
use kafka_protocol::messages::ApiKey;

use super::admin::first;
use super::cluster::{Client, Target};
use super::error::{ClientError, check};
use super::groups::{Group, GroupEpochs, GroupMember, MemberProgress, OF_ANOTHER_TYPE, group_id};

/// A thread of a Kafka Streams application, and its tasks. A task is a subtopology and a partition number.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsMember {
    /// The member id.
    pub id: String,
    /// The same for all threads of a process.
    pub process_id: String,
    /// Where the process answers interactive queries, as `host:port`.
    pub endpoint: Option<String>,
    /// The tasks that it processes.
    pub active: Vec<(String, i32)>,
    /// The tasks of which it keeps a copy of the state.
    pub standby: Vec<(String, i32)>,
}

impl Client {
    /// The members of a streams group; `None` if there is no such group of that type.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn streams_members(&mut self, id: &str) -> Result<Option<Vec<StreamsMember>>, ClientError> {
        let Some(group) = self.streams_description(id).await? else { return Ok(None) };
        let members = group.members.into_iter().map(|member| StreamsMember {
            id: member.member_id.to_string(),
            process_id: member.process_id.to_string(),
            endpoint: member.user_endpoint.map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port)),
            active: tasks_of(&member.assignment.active_tasks),
            standby: tasks_of(&member.assignment.standby_tasks),
        });
        Ok(Some(members.collect()))
    }

    /// Describes a streams group by the partitions that its active tasks read; `None` if it is not one.
    pub(super) async fn describe_streams_group(&mut self, id: &str) -> Result<Option<Group>, ClientError> {
        let Some(group) = self.streams_description(id).await? else { return Ok(None) };
        let counts = self.partition_counts(&group).await;
        let partitions_of = |tasks: &[DescribedTasks]| {
            let mut all = Vec::new();
            for ids in tasks {
                let subtopology =
                    subtopologies_of(&group).find(|found| found.subtopology_id == ids.subtopology_id);
                for topic in subtopology.into_iter().flat_map(DescribedSubtopology::inputs) {
                    let count = counts.get(topic.as_str()).copied().unwrap_or(i32::MAX);
                    let existing = ids.partitions.iter().filter(|partition| **partition < count);
                    all.extend(existing.map(|partition| (topic.to_string(), *partition)));
                }
            }
            all.sort();
            all
        };

        let members = group.members.iter().map(|member| GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            assigned: partitions_of(&member.assignment.active_tasks),
            progress: Some(MemberProgress {
                epoch: member.member_epoch,
                target: partitions_of(&member.target_assignment.active_tasks),
                classic: member.is_classic,
            }),
        });
        Ok(Some(Group {
            epochs: Some(GroupEpochs { group: group.group_epoch, assignment: group.assignment_epoch }),
            members: members.collect(),
            id: group.group_id.to_string(),
            state: group.group_state.to_string(),
            protocol_type: "streams".to_owned(),
            protocol: group.assignor_name.as_ref().map(ToString::to_string).unwrap_or_default(),
        }))
    }

    async fn streams_description(&mut self, id: &str) -> Result<Option<DescribedGroup>, ClientError> {
        if self.reach(Target::Any).await?.offered(ApiKey::StreamsGroupDescribe).is_none() {
            return Ok(None);
        }
        let request = DescribeRequest::default().with_group_ids(vec![group_id(id)]);
        let code = |r: &DescribeResponse| r.groups.first().map_or(0, |group| group.error_code);
        let response = self.call(Target::Group(id), &request, code).await?;

        let what = || format!("describe group {id}");
        let group = first(response.groups, what)?;
        if OF_ANOTHER_TYPE.contains(&group.error_code) {
            return Ok(None);
        }
        check(group.error_code, group.error_message.as_deref(), what)?;
        Ok(Some(group))
    }

    /// The sizes of the topics that the group reads, since one may have fewer partitions than its subtopology has tasks. Empty if
    /// one is missing, and then the members have no tasks for long.
    async fn partition_counts(&mut self, group: &DescribedGroup) -> BTreeMap<String, i32> {
        let has_tasks = group.members.iter().any(|member| !member.target_assignment.active_tasks.is_empty());
        if !has_tasks {
            return BTreeMap::new();
        }
        let inputs = subtopologies_of(group).flat_map(DescribedSubtopology::inputs);
        let names: Vec<&str> = inputs.map(|name| name.as_str()).collect();
        let topics = self.refresh(Some(&names)).await.map(|cluster| cluster.topics).unwrap_or_default();
        topics.into_iter().map(|topic| (topic.name, topic.partitions.len() as i32)).collect()
    }
}

fn tasks_of(lists: &[DescribedTasks]) -> Vec<(String, i32)> {
    let mut tasks = Vec::new();
    for ids in lists {
        tasks.extend(ids.partitions.iter().map(|partition| (ids.subtopology_id.to_string(), *partition)));
    }
    tasks.sort();
    tasks
}
