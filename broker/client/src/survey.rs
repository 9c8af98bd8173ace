//! Adds to a [`Placement`] what else decides where replicas may go: the brokers' nodes and disks, the partitions' sizes, and the
//! topics' leader racks.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{DISK_LIMIT_PERCENT, Disk, LEADER_RACKS};
use chronik_logic_data::layout::Layout;
use chronik_logic_data::metadata::config::tier;

use super::admin::{ConfigEntry, Resource};
use super::cluster::Client;
use super::error::ClientError;
use super::plan::{Placed, Placement, Plan, Shortage};
use super::sizes::Sizes;

const NODE: &str = "chronik.placement.node";
const RESERVE: &str = "chronik.disk.reserve.bytes";
const NO_UPLOADS: &str = "remote.log.copy.disable";
const CLEANUP: &str = "cleanup.policy";

/// All that Kafka's protocol tells a planner about a cluster.
#[derive(Debug)]
pub struct Survey {
    /// The brokers, and where all partitions are.
    pub placement: Placement,
    /// The sizes of all replicas.
    pub sizes: Sizes,
    nodes: BTreeMap<BrokerId, String>,
    /// The free space above the reserve, of the disks whose size is known.
    free_bytes: BTreeMap<BrokerId, u64>,
    leader_racks: BTreeMap<String, Vec<String>>,
    /// Topics that count as empty: new replicas begin at the tier's end, and uploaded segments give way on a full disk.
    tiered: BTreeSet<String>,
}

/// Without nodes, disks, sizes and leader racks.
impl From<Placement> for Survey {
    fn from(placement: Placement) -> Survey {
        Survey {
            placement,
            sizes: Sizes::default(),
            nodes: BTreeMap::new(),
            free_bytes: BTreeMap::new(),
            leader_racks: BTreeMap::new(),
            tiered: BTreeSet::new(),
        }
    }
}

/// Empty if the setting is missing, as on Kafka's brokers.
fn value<'a>(settings: &'a [ConfigEntry], name: &str) -> &'a str {
    settings.iter().find(|entry| entry.name == name).and_then(|entry| entry.value.as_deref()).unwrap_or("")
}

impl Survey {
    /// Like [`Placement::resized`]. The replicas of a partition are on as many nodes as possible, one is in the topic's leader
    /// racks, and none fills a disk above 80%.
    ///
    /// # Errors
    /// The first partition that cannot have `factor` replicas.
    pub fn resized(
        &self,
        factor: usize,
        is_selected: impl Fn(&Placed) -> bool,
    ) -> Result<Plan<'_>, Shortage<'_>> {
        self.placement.resized_in(self.layout(), factor, is_selected, |p| self.bytes(p))
    }

    fn bytes(&self, p: &Placed) -> u64 {
        self.sizes.largest(&p.topic, p.partition).filter(|_| !self.tiered.contains(&p.topic)).unwrap_or(0)
    }

    /// A broker whose disk a plan would fill above 80%, with the bytes that it would use and its capacity.
    pub fn overfilled(&self, plan: &Plan<'_>) -> Option<(BrokerId, u64, u64)> {
        let mut disks = self.disks();
        for (p, target) in plan.iter().filter(|(p, _)| self.bytes(p) > 0) {
            for id in target.iter().filter(|id| !p.replicas.contains(id)) {
                let Some(disk) = disks.get_mut(id) else { continue };
                disk.used_bytes = disk.used_bytes.saturating_add(self.bytes(p));
                if !disk.fits(0, DISK_LIMIT_PERCENT) {
                    return Some((*id, disk.used_bytes, disk.capacity_bytes));
                }
            }
        }
        None
    }

    /// Like [`Placement::spread`], which goes by counts, within the limits of nodes and leader racks.
    pub fn spread(&self) -> Plan<'_> {
        self.placement.spread_in(self.layout(), &[])
    }

    fn layout(&self) -> Layout<'_> {
        self.placement
            .layout()
            .on_nodes(self.nodes.iter().map(|(id, node)| (*id, node.as_str())))
            .with_disks(self.disks())
            .with_leader_racks(self.leader_racks.iter().map(|(topic, racks)| (topic.as_str(), &racks[..])))
    }

    /// A replica that is being copied counts in full.
    fn disks(&self) -> BTreeMap<BrokerId, Disk> {
        let empty =
            self.free_bytes.iter().map(|(id, free)| (*id, Disk { capacity_bytes: *free, used_bytes: 0 }));
        let mut disks: BTreeMap<BrokerId, Disk> = empty.collect();

        let mut add = |topic: &str, id: i32, stored: u64, coming: u64| {
            let Some(disk) = disks.get_mut(&BrokerId(id)) else { return };
            disk.capacity_bytes = disk.capacity_bytes.saturating_add(stored);
            if !self.tiered.contains(topic) {
                disk.used_bytes = disk.used_bytes.saturating_add(stored).saturating_add(coming);
            }
        };

        for ((topic, _), replicas) in &self.sizes.replicas {
            for (id, bytes) in replicas {
                add(topic, *id, *bytes, 0);
            }
        }
        for p in self.placement.partitions.iter().filter(|p| p.is_moving) {
            for id in &p.replicas {
                add(&p.topic, id.0, 0, self.sizes.to_copy(&p.topic, p.partition, &[id.0]));
            }
        }
        disks
    }

    fn note_broker(&mut self, id: BrokerId, settings: &[ConfigEntry]) {
        let node = value(settings, NODE);
        let reserve = value(settings, RESERVE).parse::<u64>().unwrap_or(0);
        if !node.is_empty() {
            self.nodes.insert(id, node.to_owned());
        }
        if let Some(usable) = self.sizes.usable_bytes.get(&id.0) {
            self.free_bytes.insert(id, usable.saturating_sub(reserve));
        }
    }

    fn note_topic(&mut self, topic: String, settings: &[ConfigEntry]) {
        // Compacted topics are uploaded, but stay on the disks.
        if value(settings, tier::ENABLE) == "true"
            && value(settings, NO_UPLOADS) != "true"
            && !value(settings, CLEANUP).contains("compact")
        {
            self.tiered.insert(topic.clone());
        }
        let racks = value(settings, LEADER_RACKS).split_terminator(',').map(str::to_owned);
        self.leader_racks.insert(topic, racks.collect());
    }
}

impl Client {
    /// The [placement](Client::placement), with the nodes and disks of the running brokers, the sizes of their replicas, and the
    /// leader racks of the topics whose settings this client may read.
    ///
    /// # Errors
    /// [`ClientError`], also if a broker that is not fenced does not answer.
    pub async fn survey(&mut self) -> Result<Survey, ClientError> {
        let mut survey = Survey::from(self.placement().await?);
        survey.sizes = self.sizes().await?;

        let Placement { hosts, stopped, partitions } = &survey.placement;
        let running: Vec<_> = hosts.keys().copied().filter(|id| !stopped.contains(&id.0)).collect();
        let mut topics: Vec<_> = partitions.iter().map(|p| p.topic.clone()).collect();
        topics.dedup();

        let names = [NODE, RESERVE].map(str::to_owned);
        for id in running {
            let found = self.config_details(&Resource::Broker(id.0), &names).await?;
            let settings: Vec<_> = found.into_iter().map(|details| details.entry).collect();
            survey.note_broker(id, &settings);
        }

        let names = [LEADER_RACKS, tier::ENABLE, NO_UPLOADS, CLEANUP];
        for (topic, settings) in self.topic_settings(&topics, &names).await? {
            survey.note_topic(topic, &settings);
        }
        Ok(survey)
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::layout::Host;

    use super::*;
    use crate::admin::ConfigSource;

    fn settings(pairs: &[(&str, &str)]) -> Vec<ConfigEntry> {
        let entry = |(name, value): &(&str, &str)| ConfigEntry {
            name: name.to_string(),
            value: Some(value.to_string()),
            source: ConfigSource::Static,
            read_only: false,
        };
        pairs.iter().map(entry).collect()
    }

    /// Brokers from 1 on, each with its rack, node and free bytes. Broker 1 has the partitions of the topic `t`, of these sizes.
    fn survey(brokers: &[(&str, &str, u64)], sizes: &[u64]) -> Survey {
        let host =
            |(rack, ..): &(&str, &str, u64)| Host { rack: Some(rack.to_string()), takes_replicas: true };
        let partitions = (0..sizes.len() as i32).map(|partition| Placed {
            topic: "t".into(),
            partition,
            is_internal: false,
            is_moving: false,
            replicas: vec![BrokerId(1)],
            factor_before: 1,
            in_sync: 1,
        });
        let hosts = (1..).map(BrokerId).zip(brokers.iter().map(host)).collect();
        let mut survey =
            Survey::from(Placement { hosts, stopped: Vec::new(), partitions: partitions.collect() });
        for (partition, bytes) in (0..).zip(sizes) {
            survey.sizes.replicas.entry(("t".into(), partition)).or_default().insert(1, *bytes);
        }
        for (id, &(_, node, free)) in (1..).zip(brokers) {
            survey.sizes.usable_bytes.insert(id, free + 7);
            survey.note_broker(BrokerId(id), &settings(&[(NODE, node), (RESERVE, "7")]));
        }
        survey
    }

    /// The brokers that the partitions get as their second replicas, or why they get none.
    fn added(survey: &Survey) -> Result<Vec<i32>, String> {
        let mut plan = survey.resized(2, |p| !p.is_moving).map_err(|shortage| shortage.why.unwrap())?;
        plan.sort_by_key(|(p, _)| p.partition);
        Ok(plan.iter().flat_map(|(_, target)| target).map(|id| id.0).filter(|id| *id != 1).collect())
    }

    #[test]
    fn new_replicas_go_to_other_nodes_and_to_the_leader_racks() {
        let brokers = [("a", "x", 100), ("a", "x", 100), ("a", "y", 100)];
        assert_eq!(added(&survey(&brokers, &[1, 1])), Ok(vec![3, 3]));

        let mut racks = survey(&[("a", "", 100), ("b", "", 100), ("c", "", 100)], &[1, 1]);
        assert_eq!(added(&racks), Ok(vec![2, 3]));
        racks.note_topic("t".into(), &settings(&[(LEADER_RACKS, "c,d")]));
        assert_eq!(added(&racks), Ok(vec![3, 3]));
    }

    #[test]
    fn new_replicas_fill_no_disk() {
        let brokers = [("a", "", 100), ("a", "", 100), ("a", "", 1000)];
        assert_eq!(added(&survey(&brokers, &[10, 500])), Ok(vec![2, 3]));
        let mut full = survey(&brokers, &[400, 500]);
        let why = added(&full).unwrap_err();
        assert!(why.starts_with("t-0 (400 B) would fill broker 3, the best one for it, to 900 B of 1000 B"));

        // A move in progress has its space already.
        let moving = &mut full.placement.partitions[1];
        (moving.is_moving, moving.replicas) = (true, vec![BrokerId(3)]);
        assert_eq!(added(&full), Err(why));
    }

    #[test]
    fn a_plan_by_counts_that_overfills_a_disk_is_recognized() {
        for (free, expected) in [(500, None), (499, Some((BrokerId(2), 400, 499)))] {
            let uneven = survey(&[("a", "", 100), ("a", "", free)], &[400, 400]);
            assert_eq!(uneven.overfilled(&uneven.spread()), expected);
        }
    }

    #[test]
    fn only_topics_that_are_read_from_the_tier_need_no_space() {
        for (more, fits) in
            [((CLEANUP, "delete"), true), ((CLEANUP, "compact,delete"), false), ((NO_UPLOADS, "true"), false)]
        {
            let mut small = survey(&[("a", "", 100), ("a", "", 100)], &[500]);
            small.note_topic("t".into(), &settings(&[(tier::ENABLE, "true"), more]));
            assert_eq!(added(&small).is_ok(), fits, "{more:?}");
        }
    }
}
