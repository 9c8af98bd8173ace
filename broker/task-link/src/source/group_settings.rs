//! Reads the settings of a source's groups.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use chronik_client::ClientError;
use chronik_logic_controller::resource_type;
use chronik_logic_data::link::{Filters, SourceGroup};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ListConfigResourcesRequest;
use tokio::time::Instant;

use super::survey::ASK_FOR_RIGHTS_EVERY;
use super::{Groups, SourceClient};

#[derive(Default)]
pub struct GroupSettings {
    pub found: BTreeMap<String, SourceGroup>,
    /// The groups whose settings cannot be read.
    pub unread: BTreeSet<String>,
}

impl SourceClient {
    /// The settings of the selected groups that may have any. `copied` are the groups of which the link has copied some.
    pub async fn group_settings(
        &mut self,
        groups: &Groups,
        filters: &Filters,
        copied: BTreeSet<String>,
    ) -> Result<GroupSettings> {
        if self.spec.groups.is_empty() {
            return Ok(GroupSettings::default());
        }
        // A group without settings of its own inherits some from the source's brokers.
        let inheriting = groups.types.iter().filter(|(_, group_type)| group_type.settings_prefix().is_some());
        let listed = self.groups_with_settings().await?.unwrap_or_default();
        let all = listed.into_iter().chain(copied).chain(inheriting.map(|(id, _)| id.clone()));
        let mut unread: BTreeSet<String> = all.filter(|id| filters.has_group(id)).collect();

        let (mut refused, since) = self
            .refused_groups
            .take()
            .filter(|(_, since)| since.elapsed() < ASK_FOR_RIGHTS_EVERY)
            .unwrap_or_else(|| (BTreeSet::new(), Instant::now()));
        let asked: Vec<&str> = unread.difference(&refused).map(String::as_str).collect();
        let mut found = BTreeMap::new();
        for (id, settings) in self.describe_configs(resource_type::GROUP, &asked).await? {
            match settings {
                Ok(settings) if unread.remove(&id) => {
                    found.insert(
                        id.clone(),
                        SourceGroup { group_type: groups.types.get(&id).copied(), settings },
                    );
                }
                Err(ResponseError::GroupAuthorizationFailed) => _ = refused.insert(id),
                _ => {}
            }
        }
        self.refused_groups = Some((refused, since));
        Ok(GroupSettings { found, unread })
    }

    /// Also those without members and offsets. `None` before Kafka 4.1, and without DescribeConfigs on the cluster.
    async fn groups_with_settings(&mut self) -> Result<Option<Vec<String>>> {
        if self.listing_refused.is_some_and(|at| at.elapsed() < ASK_FOR_RIGHTS_EVERY) {
            return Ok(None);
        }
        let request = ListConfigResourcesRequest::default().with_resource_types(vec![resource_type::GROUP]);
        let response = match self.client().await?.call_any(&request).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            response => response?,
        };

        self.listing_refused = (response.error_code != 0).then(Instant::now);
        let names = response.config_resources.iter().map(|resource| resource.resource_name.to_string());
        Ok((response.error_code == 0).then(|| names.collect()))
    }
}
