//! Reads the topics of a source with their settings, and its ACLs, quotas and users.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use chronik_client::{ClientError, Sizes};
use chronik_logic_controller::resource_type;
use chronik_logic_data::link::{Source, SourceCompaction, SourceSetting, SourceTopic};
use chronik_logic_data::metadata::config::ConfigSource;
use chronik_logic_data::security::acl::{Acl, Filter};
use chronik_logic_data::security::quota::{Entity, Kind, Rate};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiKey, DescribeConfigsRequest};
use tokio::time::Instant;

use super::{Offsets, Position, SourceClient, Topology, refusal};

/// The maximum number of resources in one DescribeConfigs request.
const RESOURCES_MAX: usize = 500;
/// How often a refused request is repeated. The source may log each refusal.
pub(super) const ASK_FOR_RIGHTS_EVERY: Duration = Duration::from_secs(30);
const SETTINGS_MISSING: &str = "The source does not return its settings. Use --settings '' to copy no \
                                settings, and set the topic's retention here.";

impl SourceClient {
    /// The topics that `is_wanted` selects, and ACLs and quotas if the link copies any.
    pub async fn survey(&mut self, topology: &Topology, is_wanted: impl Fn(&str) -> bool) -> Result<Source> {
        let mut source = Source::default();
        for (name, topic) in topology.topics.iter().filter(|(name, _)| is_wanted(name)) {
            let topic = match topic {
                Ok(topic) if topic.is_internal => continue,
                Ok(topic) => SourceTopic {
                    id: topic.id,
                    partitions: topic.partitions.len(),
                    starts: Vec::new(),
                    settings: Ok(Vec::new()),
                },
                Err(error) => SourceTopic {
                    id: None,
                    partitions: 0,
                    starts: Vec::new(),
                    settings: Err(refusal(*error, "Describe").to_string()),
                },
            };
            source.topics.insert(name.clone(), topic);
        }

        self.read_settings(&mut source).await?;

        if !self.spec.acls.is_empty() {
            let acls = self.acls().await;
            source.acls = self.or_problem(acls, "ACLs", "Describe", &mut source.problems);
        }
        if !self.spec.quotas.is_empty() {
            let quotas = self.quotas().await;
            source.quotas = self.or_problem(quotas, "quotas", "DescribeConfigs", &mut source.problems);
        }
        Ok(source)
    }

    /// Adds the topics' settings if the link copies any. How they are compacted is needed in either case.
    async fn read_settings(&mut self, source: &mut Source) -> Result<()> {
        let names: Vec<&str> = source.topics.keys().map(String::as_str).collect();
        if self.spec.settings.is_empty() {
            source.compaction = self.compaction(&names).await?;
            return Ok(());
        }

        let mut found = self.settings(&names).await?;
        for (name, topic) in source.topics.iter_mut().filter(|(_, topic)| topic.settings.is_ok()) {
            topic.settings = found.remove(name).unwrap_or_else(|| Err(SETTINGS_MISSING.to_owned()));
            if let Some(compaction) = topic.settings.as_deref().ok().and_then(SourceCompaction::of) {
                source.compaction.insert(name.clone(), compaction);
            }
        }
        Ok(())
    }

    /// Turns an error into a problem, so that the topics are followed nevertheless.
    fn or_problem<T>(
        &mut self,
        read: Result<Option<T>>,
        what: &str,
        right: &str,
        problems: &mut Vec<String>,
    ) -> Option<T> {
        read.unwrap_or_else(|e| {
            // After a refusal, the connections are still usable.
            if !matches!(e.downcast_ref(), Some(ClientError::Refused(_))) {
                self.client = None;
            }
            problems.push(format!(
                "The source's {what} cannot be read: {e:#}. Allow the link's user {right} on the cluster, \
                 or select no {what}."
            ));
            None
        })
    }

    /// Adds [`SourceTopic::starts`] to the topics that `is_new` selects: their offsets at `position`.
    pub async fn read_starts(
        &mut self,
        topology: &Topology,
        source: &mut Source,
        position: Position,
        is_new: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let names: Vec<&str> = source.topics.keys().map(String::as_str).filter(|name| is_new(name)).collect();
        let starts = self.offsets(topology, &names, position).await?;

        for (name, topic) in source.topics.iter_mut().filter(|(name, _)| is_new(name)) {
            // Without a leader, the copy may begin anywhere.
            let start = |partition: i32| {
                starts.get(&(name.clone(), partition)).cloned().and_then(Result::ok).unwrap_or(i64::MAX)
            };
            topic.starts = (0..).take(topic.partitions).map(start).collect();
        }
        Ok(())
    }

    /// Whether the source may leave out groups, as it does without an error if the user may describe neither them nor
    /// the cluster.
    pub async fn may_hide_groups(&mut self) -> Result<bool> {
        if let Some((hides, _)) = self.hides_groups.filter(|(_, at)| at.elapsed() < ASK_FOR_RIGHTS_EVERY) {
            return Ok(hides);
        }

        // Listing ACLs needs the same right as listing all groups, and is refused with an error.
        let filter = Filter { principal: Some("User:chronik-link".to_owned()), ..Filter::default() };
        let hides = matches!(
            self.client().await?.acls(&filter).await,
            Err(ClientError::Refused(refusal)) if refusal.code == ResponseError::ClusterAuthorizationFailed.code()
        );
        self.hides_groups = Some((hides, Instant::now()));
        Ok(hides)
    }

    /// The settings of topics, or why the source refuses them.
    async fn settings(
        &mut self,
        topics: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<SourceSetting>, String>>> {
        let found = self.describe_configs(resource_type::TOPIC, topics).await?.into_iter();
        Ok(found
            .map(|(name, settings)| {
                (name, settings.map_err(|error| refusal(error, "DescribeConfigs").to_string()))
            })
            .collect())
    }

    /// The settings of topics or of groups, by name.
    pub(super) async fn describe_configs(
        &mut self,
        resource_type: i8,
        names: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<SourceSetting>, ResponseError>>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_configuration_keys(None);
        let mut found = BTreeMap::new();
        if self.client().await?.offered(ApiKey::DescribeConfigs).await?.is_none() {
            return Ok(found);
        }

        for names in names.chunks(RESOURCES_MAX) {
            let resources =
                names.iter().map(|name| resource.clone().with_resource_name(name.to_string().into()));
            let request = DescribeConfigsRequest::default().with_resources(resources.collect());

            for result in self.client().await?.call_any(&request).await?.results {
                let settings = result.configs.iter().filter_map(|config| {
                    let is_own = [ConfigSource::DynamicTopic as i8, ConfigSource::Group as i8]
                        .contains(&config.config_source);
                    Some(SourceSetting {
                        name: config.name.to_string(),
                        value: config.value.as_ref()?.to_string(),
                        is_own,
                    })
                });
                let settings = match ResponseError::try_from_code(result.error_code) {
                    None => Ok(settings.collect()),
                    Some(error) => Err(error),
                };
                found.insert(result.resource_name.to_string(), settings);
            }
        }
        Ok(found)
    }

    /// How these topics are compacted, as far as the source shows that.
    pub async fn compaction(&mut self, topics: &[&str]) -> Result<BTreeMap<String, SourceCompaction>> {
        if self.settings_refused.is_some_and(|at| at.elapsed() < ASK_FOR_RIGHTS_EVERY) {
            return Ok(BTreeMap::new());
        }
        let settings = self.settings(topics).await?.into_iter();
        let found: BTreeMap<_, _> = settings
            .filter_map(|(topic, settings)| Some((topic, SourceCompaction::of(&settings.ok()?)?)))
            .collect();
        // A link that copies no settings need not have the right.
        self.settings_refused = (found.is_empty() && self.spec.settings.is_empty()).then(Instant::now);
        Ok(found)
    }

    /// `None` if the source has no authorizer.
    pub async fn acls(&mut self) -> Result<Option<BTreeSet<Acl>>> {
        match self.client().await?.acls(&Filter::default()).await {
            Err(ClientError::Refused(refusal)) if refusal.code == ResponseError::SecurityDisabled.code() => {
                Ok(None)
            }
            Err(ClientError::Unsupported { .. }) => Ok(None),
            acls => Ok(Some(acls?.into_iter().collect())),
        }
    }

    /// `None` before Kafka 2.6.
    pub async fn quotas(&mut self) -> Result<Option<BTreeMap<(Entity, Kind), Rate>>> {
        let quotas = match self.client().await?.quotas(&Entity::default()).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            quotas => quotas?,
        };
        let each = quotas.iter().flat_map(|(entity, values)| {
            values.iter().filter_map(|(kind, value)| Some(((entity.clone(), *kind), Rate::new(*value)?)))
        });
        Ok(Some(each.collect()))
    }

    /// The users with a SCRAM password.
    pub async fn users(&mut self) -> Result<BTreeSet<String>> {
        Ok(self.client().await?.users().await?.into_iter().map(|(user, ..)| user).collect())
    }

    /// Where the records on the brokers' own disks begin. Empty before Kafka 3.5.
    pub async fn local_starts(&mut self, topology: &Topology, topics: &[&str]) -> Result<Offsets> {
        let offered = self.client().await?.offered(ApiKey::ListOffsets).await?;
        if offered.is_none_or(|offered| offered.max < 8) {
            return Ok(Offsets::new());
        }
        self.offsets(topology, topics, Position::LocalStart).await
    }

    /// The topics that the link's user may not read, with the advice. Fetches at their `ends`, where that costs nothing.
    pub async fn unreadable(
        &mut self,
        topology: &Topology,
        ends: &Offsets,
    ) -> Result<BTreeMap<String, String>> {
        let mut by_leader: BTreeMap<i32, Vec<(&str, i32, i64)>> = BTreeMap::new();
        for ((topic, partition), end) in ends {
            if let (0, Ok(end), Ok(leader)) = (partition, end, topology.leader(topic, None, 0)) {
                by_leader.entry(leader.id).or_default().push((topic, 0, *end));
            }
        }

        let denied = ResponseError::TopicAuthorizationFailed;
        let mut found = BTreeMap::new();
        for (leader, places) in by_leader {
            let fetched = self.peek(leader, &places, Duration::ZERO).await?.into_iter();
            found.extend(
                fetched
                    .filter(|(_, data)| data.error_code == denied.code())
                    .map(|(topic, _)| (topic, refusal(denied, "Read").to_string())),
            );
        }
        Ok(found)
    }

    pub async fn sizes(&mut self) -> Result<Sizes> {
        Ok(self.client().await?.sizes().await?)
    }
}
