//! Reads the groups of a source, and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use chronik_client::{Connection, error_name};
use chronik_cluster_peer::message::link::GroupOffset;
use chronik_logic_data::group_type::GroupType;
use chronik_logic_data::link::Filters;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use kafka_protocol::messages::{
    ApiKey, FindCoordinatorRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::{StrBytes, VersionRange};

use super::{SourceClient, Topology, topic_name};

/// The maximum number of groups in one OffsetFetch request.
const GROUPS_MAX: usize = 200;
/// The first versions of OffsetFetch with `require_stable`, and with several groups.
const STABLE_FROM: i16 = 7;
const BATCHED_FROM: i16 = 8;

/// The selected groups.
#[derive(Default)]
pub struct Groups {
    /// The consumer groups, by the id of their coordinator.
    pub of_consumers: BTreeMap<i32, Vec<GroupId>>,
    pub share_groups: BTreeSet<String>,
    pub types: BTreeMap<String, GroupType>,
    /// The groups that have members, or may have: Kafka reports their state only from 2.6 on.
    in_use: BTreeSet<String>,
    /// The source shows only the groups that the link's user may describe.
    pub may_be_incomplete: bool,
}

impl Groups {
    pub const HIDDEN: &str = "The source shows only the groups that the link's user may describe. Allow \
                              it Describe on the cluster to see all, or select no groups.";
}

#[derive(Default)]
pub struct SourceOffsets {
    pub in_use: BTreeSet<String>,
    pub may_be_incomplete: bool,
    pub committed: BTreeMap<String, Vec<GroupOffset>>,
    /// The copied offsets that the source no longer has, each as -1.
    pub deleted: BTreeMap<String, Vec<GroupOffset>>,
    /// Group and topic of the offsets that cannot be read at the moment, such as those of an open transaction.
    pub unstable: Vec<(String, String)>,
    /// The groups that the source refuses, by its error code.
    pub refused: BTreeMap<i16, BTreeSet<String>>,
    /// The start offsets of share groups.
    pub shared: BTreeMap<String, Vec<GroupOffset>>,
    /// The topics in which the source no longer has the copied progress of a share group, each as -1 for partition 0.
    pub deleted_shared: BTreeMap<String, Vec<GroupOffset>>,
}

impl SourceOffsets {
    fn add(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        code: i16,
        offset: i64,
        metadata: Option<&str>,
    ) {
        if code != 0 {
            self.unstable.push((group.to_owned(), topic.to_owned()));
        } else if offset >= 0 {
            let offset = GroupOffset {
                topic: topic.to_owned(),
                partition,
                offset,
                metadata: metadata.unwrap_or_default().to_owned(),
            };
            self.committed.entry(group.to_owned()).or_default().push(offset);
        }
    }

    pub(super) fn check(&mut self, group: &str, code: i16) {
        // A group that is not found was deleted after it was listed.
        if code != 0 && code != ResponseError::GroupIdNotFound.code() {
            self.refused.entry(code).or_default().insert(group.to_owned());
        }
    }
}

/// Reads all offsets of these groups with a request for each, for a coordinator before Kafka 3.0.
async fn fetch_one_by_one(
    coordinator: &mut Connection,
    request: &OffsetFetchRequest,
    groups: &[GroupId],
    offsets: &mut SourceOffsets,
) -> Result<()> {
    for group in groups {
        let request = request.clone().with_group_id(group.clone()).with_topics(None);
        let response = coordinator.call_in(VersionRange { min: 2, max: STABLE_FROM }, &request).await?;

        offsets.check(group, response.error_code);
        for topic in &response.topics {
            for p in &topic.partitions {
                let metadata = p.metadata.as_ref().map(StrBytes::as_str);
                offsets.add(
                    group,
                    &topic.name,
                    p.partition_index,
                    p.error_code,
                    p.committed_offset,
                    metadata,
                );
            }
        }
    }
    Ok(())
}

/// Like [`fetch_one_by_one`], with many groups in a request. Its response has other types with the same fields.
async fn fetch_batched(
    coordinator: &mut Connection,
    request: &OffsetFetchRequest,
    groups: &[GroupId],
    offsets: &mut SourceOffsets,
) -> Result<()> {
    let all_of =
        |group: &GroupId| OffsetFetchRequestGroup::default().with_group_id(group.clone()).with_topics(None);
    for groups in groups.chunks(GROUPS_MAX) {
        let request = request.clone().with_groups(groups.iter().map(all_of).collect());

        for group in coordinator.call(&request).await?.groups {
            let id = &group.group_id;
            offsets.check(id, group.error_code);
            for topic in &group.topics {
                for p in &topic.partitions {
                    let metadata = p.metadata.as_ref().map(StrBytes::as_str);
                    offsets.add(
                        id,
                        &topic.name,
                        p.partition_index,
                        p.error_code,
                        p.committed_offset,
                        metadata,
                    );
                }
            }
        }
    }
    Ok(())
}

impl SourceClient {
    /// Lists the groups that the link selects. Each broker lists those that it coordinates.
    pub async fn groups(&mut self, topology: &Topology, filters: &Filters) -> Result<Groups> {
        let mut groups = Groups::default();
        if self.spec.groups.is_empty() {
            return Ok(groups);
        }

        // Nobody would list the groups of a partition without a leader.
        if let Some(Ok(offsets)) = topology.topics.get(chronik_logic_data::internal_topics::OFFSETS_TOPIC) {
            ensure!(
                offsets.partitions.values().all(Option::is_some),
                "some of its groups have no coordinator"
            );
        }
        groups.may_be_incomplete = self.may_hide_groups().await?;

        for id in topology.brokers.keys() {
            let response = self.broker(*id).await?.call(&ListGroupsRequest::default()).await?;
            ensure!(
                response.error_code == 0,
                "its broker {id} answers ListGroups with {}",
                error_name(response.error_code)
            );

            for group in response.groups.into_iter().filter(|group| filters.has_group(&group.group_id)) {
                if !["Empty", "Dead"].contains(&&*group.group_state) {
                    groups.in_use.insert(group.group_id.to_string());
                }
                let group_type = GroupType::of_listed(&group.group_type, &group.protocol_type);
                groups.types.insert(group.group_id.to_string(), group_type);

                if group_type == GroupType::Share {
                    groups.share_groups.insert(group.group_id.to_string());
                } else {
                    groups.of_consumers.entry(*id).or_default().push(group.group_id);
                }
            }
        }
        Ok(groups)
    }

    /// Asks a group's coordinator for these partitions by name: missing rights would hide them in a listing. Adds those
    /// without an offset to [`SourceOffsets::deleted`].
    pub async fn confirm_deleted(
        &mut self,
        topology: &Topology,
        group: &str,
        topics: BTreeMap<String, Vec<i32>>,
        offsets: &mut SourceOffsets,
    ) -> Result<()> {
        let any = topology.brokers.keys().next().context("it lists no brokers")?;
        let id = StrBytes::from(group.to_owned());
        let find = FindCoordinatorRequest::default().with_key(id.clone());
        let found = self.broker(*any).await?.call_in(VersionRange { min: 0, max: 3 }, &find).await?;
        if found.error_code != 0 {
            offsets.check(group, found.error_code);
            return Ok(());
        }

        let named = topics.iter().map(|(topic, partitions)| {
            OffsetFetchRequestTopic::default()
                .with_name(topic_name(topic))
                .with_partition_indexes(partitions.clone())
        });
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(id)).with_topics(Some(named.collect()));
        let coordinator = self.broker(found.node_id.0).await?;
        let response = coordinator.call_in(VersionRange { min: 2, max: STABLE_FROM }, &request).await?;
        offsets.check(group, response.error_code);

        for topic in response.topics.iter().filter(|_| response.error_code == 0) {
            let absent = topic.partitions.iter().filter(|p| p.error_code == 0 && p.committed_offset < 0);
            offsets.deleted.entry(group.to_owned()).or_default().extend(absent.map(|p| GroupOffset {
                topic: topic.name.to_string(),
                partition: p.partition_index,
                offset: -1,
                metadata: String::new(),
            }));
        }
        Ok(())
    }

    /// The committed offsets of the consumer groups. With `stable`, offsets that an open transaction may change are listed as
    /// unstable instead.
    pub async fn group_offsets(&mut self, groups: &Groups, stable: bool) -> Result<SourceOffsets> {
        let mut offsets = SourceOffsets {
            in_use: groups.in_use.clone(),
            may_be_incomplete: groups.may_be_incomplete,
            ..SourceOffsets::default()
        };

        for (&id, groups) in &groups.of_consumers {
            let coordinator = self.broker(id).await?;
            let newest = coordinator.offered(ApiKey::OffsetFetch).map_or(0, |versions| versions.max);
            let request = OffsetFetchRequest::default().with_require_stable(stable && newest >= STABLE_FROM);
            if newest < BATCHED_FROM {
                fetch_one_by_one(coordinator, &request, groups, &mut offsets).await?;
            } else {
                fetch_batched(coordinator, &request, groups, &mut offsets).await?;
            }
        }

        // The order of an answer is arbitrary, and a promotion compares them.
        for of_group in offsets.committed.values_mut() {
            of_group.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        }
        Ok(offsets)
    }
}
