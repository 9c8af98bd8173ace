//! `chronik cluster status`: shows the state of a cluster at a glance.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use anyhow::Result;
use chronik_client::{
    BrokerFacts, Client, ClientError, FenceReport, Members, Partition, Quorum, Resource, ResponseError,
    Topic, Voters, error_name,
};
use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::health::{ClusterFacts, Condition, Fault, FeatureLevels};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::metadata::Impairment;
use chronik_server_admin::{Cluster, ClusterBroker, TierStatus};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::admin::AdminOptions;
use super::reassignments::topics_without_copies;
use crate::cli::{Table, is_refused, unless_deleted};

/// The status must not wait for an admin server behind a firewall.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than [`ADMIN_TIMEOUT`], because the admin server asks all other brokers for the state of the tier.
const TIER_TIMEOUT: Duration = Duration::from_secs(4);
/// So many fenced replicas are listed among the problems.
const FENCES_SHOWN: usize = 20;

pub async fn run(mut client: Client, admin: &AdminOptions, json: bool, out: &mut impl Write) -> Result<()> {
    let mut status = Status::of(&mut client).await?;
    status.ask_about_fences(&mut client).await;
    let details = async {
        let mut admin = admin.connect(client).await.ok()?;
        status.details = Some(admin.get("/v1/cluster").await.ok()?);
        Some(admin)
    };
    if let Ok(Some(mut admin)) = timeout(ADMIN_TIMEOUT, details).await
        && status.details.as_ref().is_some_and(|cluster| cluster.has_tier)
        && let Ok(Ok(tier)) = timeout(TIER_TIMEOUT, admin.get::<TierStatus>("/v1/tier")).await
    {
        status.tier = tier.brokers.into_iter().filter_map(|(id, report)| Some((id, report?))).collect();
    }
    if json { Ok(writeln!(out, "{:#}", status.json())?) } else { status.show(out) }
}

/// The maximum number of names in a line. Further ones are only counted.
const NAMED_MAX: usize = 5;

pub(super) struct Status {
    members: Members,
    /// What each of the members says of itself.
    brokers: Vec<BrokerFacts>,
    /// What the brokers say of their fenced partitions.
    fences: Vec<FenceReport>,
    /// An error if there is no active controller, or it cannot be reached. The rest of the status is still shown then.
    pub quorum: Result<Quorum, ClientError>,
    voters: Option<Voters>,
    feature_levels: FeatureLevels,
    /// Details that Kafka's protocol does not provide; `None` if no admin server can be reached.
    details: Option<Cluster>,
    /// Each broker's report on the tier.
    tier: BTreeMap<i32, TierReport>,
    pub partitions: usize,
    /// The number of partitions that each broker leads.
    led: BTreeMap<i32, usize>,
    offline: Vec<(String, i32)>,
    unknown: Vec<(String, i32)>,
    under_replicated: Vec<(String, i32)>,
    below_min_isr: Vec<(String, i32)>,
    /// Topics with a partition that has only one replica.
    unreplicated: BTreeSet<String>,
}

impl Status {
    pub async fn of(client: &mut Client) -> Result<Status, ClientError> {
        let members = client.members().await?;
        let brokers = client.broker_facts(&members).await;

        // A missing controller is to be shown, not waited for. Only a broker that has just stopped is replaced by another.
        let usual = client.set_retry_limit(Duration::ZERO);
        let quorum = match client.quorum().await {
            Err(ClientError::Io { .. } | ClientError::Connect { .. }) => client.quorum().await,
            answered => answered,
        };
        client.set_retry_limit(usual);
        let voters = if quorum.is_ok() { client.voters().await? } else { None };
        let feature_levels = client.feature_levels(FEATURE_NAME).await?;

        // A broker answers only once it has caught up, so the partitions are read last. Only a controller knows which replicas are
        // being added.
        let mut topics = match quorum {
            Ok(_) => topics_without_copies(client).await?,
            Err(_) => client.cluster(None).await?.topics,
        };
        topics.sort_by_key(|topic| topic.internal);

        let mut status = Status {
            members,
            brokers,
            fences: Vec::new(),
            quorum,
            voters,
            feature_levels,
            details: None,
            tier: BTreeMap::new(),
            partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
            led: BTreeMap::new(),
            offline: Vec::new(),
            unknown: Vec::new(),
            under_replicated: Vec::new(),
            below_min_isr: Vec::new(),
            unreplicated: BTreeSet::new(),
        };
        for topic in &topics {
            match unless_deleted(min_isr(client, topic).await)? {
                Some(min_isr) => status.add(topic, min_isr),
                None => status.partitions -= topic.partitions.len(),
            }
        }
        Ok(status)
    }

    async fn ask_about_fences(&mut self, client: &mut Client) {
        for ((broker, _), facts) in self.members.brokers.iter().zip(&self.brokers) {
            if facts.condition.fenced_partitions > 0 {
                self.fences.extend(client.fence_reports(broker).await);
            }
        }
        self.fences.sort_by(|a, b| a.rank().cmp(&b.rank()));
    }

    fn add(&mut self, topic: &Topic, min_isr: usize) {
        for partition in &topic.partitions {
            let name = || (topic.name.clone(), partition.index);
            match partition.leader {
                Some(leader) => *self.led.entry(leader).or_default() += 1,
                None => self.offline.push(name()),
            }
            if is_unknown(partition, &self.brokers) {
                self.unknown.push(name());
            }
            if is_under_replicated(partition) {
                self.under_replicated.push(name());
            }
            if partition.isr.len() < min_isr.min(partition.replicas.len()) {
                self.below_min_isr.push(name());
            }
            if partition.replicas.len() == 1 {
                self.unreplicated.insert(topic.name.clone());
            }
        }
    }

    fn controller(&self) -> Option<i32> {
        self.quorum.as_ref().map_or(self.members.controller, |quorum| Some(quorum.leader))
    }

    /// Whether the user lacks the right to ask about the quorum and the brokers' conditions.
    pub fn is_denied(&self) -> bool {
        let code = ResponseError::ClusterAuthorizationFailed.code();
        self.quorum.as_ref().is_err_and(|error| is_refused(error, code))
    }

    pub fn facts(&self) -> ClusterFacts {
        ClusterFacts {
            has_controller: self.quorum.is_ok(),
            voters: self.voters,
            feature_levels: self.feature_levels,
            brokers: self.brokers.iter().map(|facts| self.with_details(*facts)).collect(),
            offline_partitions: self.offline.len(),
            unknown_partitions: self.unknown.len(),
            partitions_under_min_isr: self.below_min_isr.len(),
            under_replicated_partitions: self.under_replicated.len(),
        }
    }

    /// The admin server knows some of the condition of a broker that has told none, because it is silent.
    fn with_details(&self, mut facts: BrokerFacts) -> BrokerFacts {
        if facts.condition == Condition::default()
            && let Some(details) = self.details_of(facts.id)
        {
            facts.condition.impairment = details.impairment.as_deref().and_then(Impairment::from_name);
            facts.condition.is_drained = details.draining;
        }
        facts
    }

    fn details_of(&self, id: i32) -> Option<&ClusterBroker> {
        self.details.as_ref()?.brokers.iter().find(|broker| broker.id == id)
    }

    fn state(&self, facts: BrokerFacts) -> String {
        let Condition { impairment, is_drained, fenced_partitions, .. } = facts.condition;
        let state = match facts.faults().first() {
            Some(Fault::Down) => "fenced",
            Some(Fault::Silent) => "silent",
            _ => impairment.map_or("ready", Impairment::name),
        };
        let has_lost_records = (fenced_partitions > 0).then_some(",fenced-partitions");
        let cordoned = self.details_of(facts.id).filter(|broker| broker.cordoned);
        let cordon =
            cordoned.map(|broker| if broker.decommissioning { ",decommissioning" } else { ",cordoned" });
        [Some(state), has_lost_records, is_drained.then_some(",drained"), cordon]
            .into_iter()
            .flatten()
            .collect()
    }

    /// All brokers, and controllers that are not brokers.
    fn brokers(&self, id_heading: &'static str) -> Table<7> {
        let quorum = self.quorum.as_ref().map(|quorum| quorum.replicas.as_slice()).unwrap_or_default();
        let brokers = self.members.brokers.iter().zip(self.facts().brokers).map(|((broker, _), facts)| {
            let state = self.state(facts);
            let led = (!facts.is_silent()).then(|| self.led.get(&broker.id).copied().unwrap_or(0));
            (broker.id, Some(broker.address.as_str()), broker.rack.as_deref(), Some(state), led)
        });

        let is_broker = |id: i32| self.members.brokers.iter().any(|(broker, _)| broker.id == id);
        let others = quorum.iter().filter(|replica| !is_broker(replica.id));
        let others = others.map(|replica| (replica.id, replica.address.as_deref(), None, None, None));
        let mut nodes: Vec<_> = brokers.chain(others).collect();
        nodes.sort_by_key(|node| node.0);

        let rows = nodes.into_iter().map(|(id, address, rack, state, led)| {
            let replica = self.quorum.as_ref().ok().and_then(|quorum| quorum.replica_of(id));
            let role = replica.map(|replica| match (self.controller(), replica.votes) {
                (Some(controller), _) if controller == id => "controller",
                (_, true) => "voter",
                (_, false) => "observer",
            });
            let lag = replica.and_then(|replica| replica.lag);
            [id.into(), address.into(), rack.into(), state.into(), led.into(), role.into(), lag.into()]
        });
        Table::new([id_heading, "ADDRESS", "RACK", "STATE", "LEADS", "QUORUM", "LAG"], rows)
    }

    /// The problems of the brokers, the tier and the quorum, with their consequences.
    fn problems(&self) -> Vec<String> {
        let of_brokers = self.facts().brokers.into_iter().flat_map(|facts| facts.problems());
        let mut problems: Vec<String> = of_brokers.map(|problem| problem.message).collect();
        problems.extend(self.fences.iter().take(FENCES_SHOWN).map(FenceReport::to_string));
        if let more @ 1.. = self.fences.len().saturating_sub(FENCES_SHOWN) {
            problems.push(format!(
                "{more} more replicas are fenced: see `fenced_replicas` in the output of --json"
            ));
        }

        if let Some((id, error)) = self.tier.iter().find_map(|(id, tier)| Some((id, tier.error.as_ref()?))) {
            problems.push(format!("tier: broker {id} {error}"));
        } else if self.tier.values().any(|tier| tier.is_behind) {
            problems.push("tier: uploads are behind, see `chronik tier status`".to_owned());
        }

        if self.is_denied() {
            problems.push(
                "the controller and the brokers were not checked: that needs Describe on the cluster"
                    .to_owned(),
            );
            return problems;
        }
        let Ok(quorum) = &self.quorum else {
            problems.push(
                "without a controller, no topic can be changed, and no partition leader can be elected: \
                 a majority of the brokers that vote must be running and able to reach each other"
                    .to_owned(),
            );
            return problems;
        };
        problems.extend(self.voters.and_then(Voters::problem).map(|problem| problem.message));

        let is_lost =
            |id: i32| self.brokers.iter().any(|facts| facts.id == id && (facts.is_down || facts.is_silent()));
        let voters = quorum.replicas.iter().filter(|replica| replica.votes).count();
        let running = quorum.present_voters().filter(|voter| !is_lost(voter.id)).count();
        let majority = voters / 2 + 1;
        if running < voters && running <= majority {
            problems.push("if another voter stops, the cluster has no active controller".to_owned());
        }
        problems
    }

    fn notices(&self) -> Vec<String> {
        self.facts().notices().into_iter().map(|notice| notice.message).collect()
    }

    /// The topics that would not survive the loss of a broker. Those that need all their replicas in sync are known only from an
    /// admin server, since reading each topic's settings would be slow.
    fn topics_at_risk(&self) -> Vec<String> {
        let named = self.details.iter().flat_map(|cluster| &cluster.topics_at_risk);
        let mut topics = Vec::from_iter(named.chain(&self.unreplicated).cloned().collect::<BTreeSet<_>>());
        topics.sort_by_key(|topic| INTERNAL_TOPICS.contains(&topic.as_str()));
        topics
    }

    /// The reasons why the cluster would not survive the loss of one broker, even if all brokers are running now.
    fn risks(&self) -> Vec<String> {
        if self.members.brokers.len() == 1 {
            return vec!["there is only one broker".to_owned()];
        }

        let mut risks = Vec::new();
        let topics = self.topics_at_risk();
        if !topics.is_empty() {
            risks.push(format!(
                "too few replicas for the loss of a broker: {}. See `chronik cluster replicate`, and min.insync.replicas",
                first_few(&topics)
            ));
        }

        if self.quorum.as_ref().is_ok_and(|quorum| quorum.present_voters().count() < 3) {
            risks.push(
                "fewer than three brokers vote in the metadata quorum: \
                 if one of them stops, the cluster has no active controller"
                    .to_owned(),
            );
        }
        risks
    }

    /// The number of partitions that wait for the tier's store, and the names of the first few.
    fn waiting_for_tier(&self) -> (usize, Vec<&str>) {
        let names = self.tier.values().flat_map(|tier| &tier.waiting).take(NAMED_MAX).map(String::as_str);
        (self.tier.values().map(|tier| tier.waiting_partitions).sum(), names.collect())
    }

    fn json(&self) -> Value {
        let names = |partitions: &[(String, i32)]| {
            let name = |(topic, partition): &(String, i32)| json!({ "topic": topic, "partition": partition });
            partitions.iter().map(name).collect::<Value>()
        };
        json!({
            "cluster": self.members.cluster_id,
            "controller": self.controller(),
            "feature_level": Some(self.feature_levels.current).filter(|level| *level > 0),
            "problems": self.problems(),
            "fenced_replicas": self.fences.iter().map(FenceReport::to_string).collect::<Vec<_>>(),
            "notices": self.notices(),
            "risks": self.risks(),
            // Scripts depend on these names.
            "nodes": self.brokers("NODE").json(),
            "partitions": self.partitions,
            "offline": names(&self.offline),
            "unknown": names(&self.unknown),
            "under_replicated": names(&self.under_replicated),
            "below_min_isr": names(&self.below_min_isr),
            "waiting_for_tier": self.waiting_for_tier().0,
            "topics_at_risk": self.topics_at_risk(),
        })
    }

    fn show(&self, out: &mut impl Write) -> Result<()> {
        writeln!(out, "Cluster     {}", self.members.cluster_id)?;
        match (&self.quorum, self.members.controller) {
            (Ok(quorum), _) => writeln!(out, "Controller  {}", quorum.leader)?,
            (Err(_), Some(id)) if self.is_denied() => writeln!(out, "Controller  {id}")?,
            (Err(error), Some(id)) => {
                writeln!(out, "Controller  {id}, which does not answer: {}", short(error))?
            }
            (Err(ClientError::Refused(_)), None) => writeln!(out, "Controller  none")?,
            (Err(error), None) => writeln!(out, "Controller  none: {}", short(error))?,
        }
        self.show_partitions(out)?;

        // Only the first line of each list has the heading.
        for (heading, lines) in
            [("At risk", self.risks()), ("Problems", self.problems()), ("Notices", self.notices())]
        {
            for (at, line) in lines.iter().enumerate() {
                writeln!(out, "{:12}{line}", if at == 0 { heading } else { "" })?;
            }
        }

        writeln!(out)?;
        self.brokers("ID").print(out)
    }

    /// Prints the number of partitions, and a line for each state that needs attention.
    fn show_partitions(&self, out: &mut impl Write) -> Result<()> {
        let unhealthy = [
            ("offline", &self.offline),
            ("in an unknown state", &self.unknown),
            ("under-replicated", &self.under_replicated),
            ("below min.insync.replicas", &self.below_min_isr),
        ];
        let (waiting, first_waiting) = self.waiting_for_tier();
        // The metadata may show replicas as in sync that are fenced, or whose broker has just died.
        let is_doubtful = |facts: &BrokerFacts| {
            facts.faults().iter().any(|fault| matches!(fault, Fault::Silent | Fault::FencedPartitions(_)))
        };
        let all_in_sync = self.partitions > 0
            && waiting == 0
            && !self.facts().brokers.iter().any(is_doubtful)
            && unhealthy.iter().all(|(_, partitions)| partitions.is_empty());
        writeln!(out, "Partitions  {}{}", self.partitions, if all_in_sync { ", all in sync" } else { "" })?;

        for (state, partitions) in unhealthy {
            if !partitions.is_empty() {
                let names: Vec<_> =
                    partitions.iter().map(|(topic, index)| format!("{topic}-{index}")).collect();
                writeln!(out, "            {} {state}: {}", partitions.len(), first_few(&names))?;
            }
        }
        if waiting > 0 {
            let more = if waiting > first_waiting.len() { ", …" } else { "" };
            writeln!(
                out,
                "            {waiting} waiting for the tier's store: {}{more}",
                first_waiting.join(", ")
            )?;
        }
        if let Some(moving @ 1..) = self.details.as_ref().map(|cluster| cluster.partitions.reassigning) {
            writeln!(out, "            {moving} moving: see `chronik cluster reassignments`")?;
        }
        Ok(())
    }
}

/// Describes an error without the server's message, which in Kafka speaks of a partition instead of the quorum.
fn short(error: &ClientError) -> String {
    match error {
        ClientError::Refused(refusal) => error_name(refusal.code),
        other => other.to_string(),
    }
}

/// Whether the metadata is no evidence for a partition that has a leader.
pub fn is_unknown(partition: &Partition, brokers: &[BrokerFacts]) -> bool {
    let is_silent = |id: &i32| brokers.iter().any(|facts| facts.id == *id && facts.is_silent());
    partition.leader.is_some() && partition.isr.iter().any(is_silent)
}

fn is_under_replicated(partition: &Partition) -> bool {
    partition.isr.len() < partition.replicas.len()
}

/// The topic's `min.insync.replicas`. It matters only if a replica is not in sync: a larger value counts as the number of
/// replicas.
async fn min_isr(client: &mut Client, topic: &Topic) -> Result<usize, ClientError> {
    if !topic.partitions.iter().any(is_under_replicated) {
        return Ok(0);
    }
    let names = ["min.insync.replicas".to_owned()];
    let found = client.config_details(&Resource::Topic(topic.name.clone()), &names).await?;
    Ok(found.first().and_then(|found| found.entry.value.as_deref()?.parse().ok()).unwrap_or(1))
}

/// Lists the first names, as in `a-0, a-1 and 7 more`.
fn first_few(names: &[String]) -> String {
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{Broker, QuorumReplica};

    use super::*;

    fn partition(index: i32, leader: Option<i32>, isr: &[i32]) -> Partition {
        Partition { index, leader, leader_epoch: 0, replicas: vec![1, 2, 3], isr: isr.to_vec() }
    }

    fn status() -> Status {
        let broker = |id: i32, rack: &str| Broker {
            id,
            address: format!("host:909{id}"),
            rack: Some(rack.to_owned()).filter(|rack| !rack.is_empty()),
        };
        let replica = |id, votes, lag| QuorumReplica {
            id,
            directory: uuid::Uuid::nil(),
            votes,
            lag,
            address: Some(format!("host:919{id}")),
        };
        let mut status = Status {
            feature_levels: FeatureLevels::default(),
            fences: Vec::new(),
            members: Members {
                cluster_id: "c".to_owned(),
                controller: Some(1),
                brokers: vec![(broker(1, "a"), false), (broker(2, ""), false), (broker(3, "b"), true)],
            },
            brokers: [1, 2, 3]
                .map(|id| BrokerFacts {
                    id,
                    is_down: id == 3,
                    has_answered: id != 3,
                    condition: Condition::default(),
                })
                .into(),
            quorum: Ok(Quorum {
                leader: 2,
                committed: 5,
                replicas: vec![replica(2, true, Some(0)), replica(7, true, Some(4)), replica(3, false, None)],
            }),
            voters: None,
            details: None,
            tier: BTreeMap::new(),
            partitions: 10,
            led: BTreeMap::new(),
            offline: Vec::new(),
            unknown: Vec::new(),
            under_replicated: Vec::new(),
            below_min_isr: Vec::new(),
            unreplicated: BTreeSet::new(),
        };
        let mut partitions = vec![partition(0, Some(1), &[1, 2, 3]), partition(1, None, &[3])];
        partitions.extend((2..10).map(|index| partition(index, Some(2), &[1, 2])));
        let id = uuid::Uuid::nil();
        status.add(&Topic { name: "t".to_owned(), id, internal: false, partitions }, 2);
        status
    }

    #[test]
    fn brokers_quorum_and_partitions_are_shown() {
        let mut out = Vec::new();
        status().show(&mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "\
Cluster     c
Controller  2
Partitions  10
            1 offline: t-1
            9 under-replicated: t-1, t-2, t-3, t-4, t-5 and 4 more
            1 below min.insync.replicas: t-1
At risk     fewer than three brokers vote in the metadata quorum: if one of them stops, the cluster has no active controller
Problems    broker 3 has stopped, or cannot be reached

ID  ADDRESS    RACK  STATE   LEADS  QUORUM      LAG
1   host:9091  a     ready   1      -           -
2   host:9092  -     ready   8      controller  0
3   host:9093  b     fenced  0      observer    -
7   host:9197  -     -       -      voter       4
"
        );
    }

    #[test]
    fn json_names_every_partition() {
        let status = status().json();
        assert_eq!(status["under_replicated"].as_array().map(Vec::len), Some(9));
        assert_eq!(status["offline"], json!([{ "topic": "t", "partition": 1 }]));
        let node = json!({ "node": 3, "address": "host:9093", "rack": "b", "state": "fenced", "leads": 0,
            "quorum": "observer", "lag": null });
        assert_eq!(status["nodes"][2], node);
    }

    #[test]
    fn a_topic_with_one_replica_is_named_although_it_is_in_sync() {
        let mut status = status();
        let partitions = vec![Partition { replicas: vec![1], ..partition(0, Some(1), &[1]) }];
        status
            .add(&Topic { name: "alone".to_owned(), id: uuid::Uuid::nil(), internal: false, partitions }, 0);
        assert!(status.risks()[0].starts_with("too few replicas for the loss of a broker: alone."));
    }

    #[test]
    fn a_quorum_at_risk_is_reported() {
        let mut status = status();
        let replica =
            |id| QuorumReplica { id, directory: uuid::Uuid::nil(), votes: true, lag: Some(0), address: None };
        status.quorum = Ok(Quorum { leader: 2, committed: 5, replicas: [1, 2, 3].map(replica).into() });
        assert_eq!(
            status.problems().last().unwrap(),
            "if another voter stops, the cluster has no active controller"
        );
        status.quorum = Ok(Quorum { leader: 2, committed: 5, replicas: [1, 2, 3, 4, 5].map(replica).into() });
        assert_eq!(status.problems().len(), 1);
    }

    #[test]
    fn a_new_disk_is_not_shown_with_the_vote_of_the_one_that_it_replaces() {
        let mut status = status();
        status.brokers[2] = BrokerFacts { id: 3, ..status.brokers[0] };
        let replica = |id, votes, lag| QuorumReplica {
            id,
            directory: uuid::Uuid::new_v4(),
            votes,
            lag: Some(lag),
            address: None,
        };
        let replicas =
            vec![replica(1, true, 0), replica(2, true, 0), replica(3, true, 4), replica(3, false, 1)];
        status.quorum = Ok(Quorum { leader: 2, committed: 5, replicas });
        assert_eq!(status.json()["nodes"][2]["quorum"], "observer");
        assert_eq!(status.problems(), ["if another voter stops, the cluster has no active controller"]);
    }

    #[test]
    fn nothing_of_a_silent_broker_is_shown_as_good() {
        let mut status = status();
        status.brokers[1].has_answered = false;
        let partitions =
            vec![partition(0, Some(2), &[2]), partition(1, Some(1), &[1, 2]), partition(2, Some(1), &[1])];
        status.add(&Topic { name: "u".to_owned(), id: uuid::Uuid::nil(), internal: false, partitions }, 0);

        let shown = status.json();
        assert_eq!(
            (&shown["nodes"][1]["state"], &shown["nodes"][1]["leads"]),
            (&json!("silent"), &Value::Null)
        );
        assert_eq!(status.unknown, [("u".to_owned(), 0), ("u".to_owned(), 1)]);
    }

    #[test]
    fn a_missing_right_is_not_taken_for_an_outage() {
        let mut status = status();
        let code = ResponseError::ClusterAuthorizationFailed.code();
        status.quorum = Err(chronik_client::Refusal { code, message: None, what: String::new() }.into());
        assert!(status.problems().last().unwrap().ends_with("needs Describe on the cluster"));
    }

    #[test]
    fn a_cluster_without_a_controller_is_shown() {
        let mut status = status();
        status.members.controller = None;
        status.quorum = Err(ClientError::NoLeader { topic: "m".to_owned(), partition: 0 });
        let mut out = Vec::new();
        status.show(&mut out).unwrap();
        let shown = String::from_utf8(out).unwrap();
        assert!(
            shown.contains("Controller  none: partition 0 of topic m currently has no leader\n"),
            "{shown}"
        );
        assert!(shown.contains("1   host:9091  a     ready   1      -       -\n"), "{shown}");
        assert!(shown.contains("\n            without a controller, no topic can be changed"), "{shown}");
    }
}
