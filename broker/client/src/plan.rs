//! Plans moves of replicas from what a cluster reports. Core's [`Layout`] chooses the brokers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::DISK_LIMIT_PERCENT;
use chronik_logic_data::layout::{Host, Layout};
use chronik_logic_data::metadata::config::CORDONED;
use chronik_logic_data::units::readable;

use super::cluster::Client;
use super::error::ClientError;
use super::reassignments::{Move, Reassignment};

/// A partition, and where it is once the moves in progress are complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placed {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// Whether the topic is one of the cluster's own.
    pub is_internal: bool,
    /// Whether it is still on its way to `replicas`.
    pub is_moving: bool,
    /// The preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// How many replicas it has without those that are being added.
    pub factor_before: usize,
    /// How many replicas are in sync.
    pub in_sync: usize,
}

impl Placed {
    /// The move that gives it other replicas.
    pub fn move_to(&self, target: &[BrokerId]) -> Move {
        let replicas = Some(target.iter().map(|id| id.0).collect());
        Move { topic: self.topic.clone(), partition: self.partition, replicas }
    }
}

/// The brokers and the current placement of replicas, from which a plan starts.
#[derive(Debug, Clone)]
pub struct Placement {
    /// All registered brokers.
    pub hosts: BTreeMap<BrokerId, Host>,
    /// The ids of the fenced brokers.
    pub stopped: Vec<i32>,
    /// All partitions.
    pub partitions: Vec<Placed>,
}

/// Partitions with their new replicas. Those that are moving already are included, so that a caller can wait for them.
pub type Plan<'a> = Vec<(&'a Placed, Vec<BrokerId>)>;

/// A partition that cannot get the replicas that it should have.
#[derive(Debug)]
pub struct Shortage<'a> {
    /// The partition.
    pub partition: &'a Placed,
    /// The cause and its remedy; `None` if too few brokers run and are not cordoned.
    pub why: Option<String>,
}

impl Placement {
    /// How many brokers run and are not cordoned.
    pub fn usable(&self) -> usize {
        self.hosts.values().filter(|host| host.takes_replicas).count()
    }

    /// Why [`Placement::resized`] has failed, if there are enough brokers for `factor` replicas.
    pub fn rack_shortage(&self, factor: usize) -> Option<String> {
        let stopped = self.stopped.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
        (self.usable() >= factor).then(|| {
            format!(
                "replicas would share a rack or a node because brokers are not running ({stopped}). \
                 Start them, or decommission and unregister them"
            )
        })
    }

    pub(super) fn layout(&self) -> Layout<'_> {
        Layout::new(self.hosts.clone(), self.partitions.iter().map(|p| (p.topic.as_str(), &p.replicas[..])))
            .expecting(self.stopped.iter().copied().map(BrokerId))
    }

    /// Gives the selected partitions `factor` replicas, and spreads their leaders.
    ///
    /// # Errors
    /// The first partition for which there are too few brokers, or whose replicas would share a rack because one is stopped.
    pub fn resized(&self, factor: usize, is_selected: impl Fn(&Placed) -> bool) -> Result<Plan<'_>, &Placed> {
        self.resized_in(self.layout(), factor, is_selected, |_| 0).map_err(|shortage| shortage.partition)
    }

    /// `size` returns the bytes that a new replica takes.
    pub(super) fn resized_in<'a>(
        &'a self,
        mut layout: Layout<'a>,
        factor: usize,
        is_selected: impl Fn(&Placed) -> bool,
        size: impl Fn(&Placed) -> u64,
    ) -> Result<Plan<'a>, Shortage<'a>> {
        let needs_resizing = |p: &&Placed| is_selected(p) && (p.is_moving || p.replicas.len() != factor);
        let mut selected: Vec<&Placed> = self.partitions.iter().filter(needs_resizing).collect();
        // The largest are the hardest to fit.
        selected.sort_by_cached_key(|p| Reverse(size(p)));

        let mut targets = Vec::new();
        for &p in &selected {
            let topic = p.topic.as_str();
            let bytes = size(p);
            let Some(target) = layout.resize_sized((topic, &p.replicas[..]), factor, bytes) else {
                return Err(Shortage { partition: p, why: self.rack_shortage(factor) });
            };
            if let Some(why) = why_too_large(&layout, p, bytes, &target) {
                return Err(Shortage { partition: p, why: Some(why) });
            }
            targets.push((topic, target));
        }

        layout.spread_leaders(&mut targets);
        Ok(selected.into_iter().zip(targets).map(|(p, (_, replicas))| (p, replicas)).collect())
    }

    /// Spreads all replicas and preferred leaders evenly. The topics in `least_factors` get at least that many
    /// replicas, as far as there are brokers for them.
    pub fn spread(&self, least_factors: &[(&str, usize)]) -> Plan<'_> {
        self.spread_in(self.layout(), least_factors)
    }

    pub(super) fn spread_in<'a>(
        &'a self,
        mut layout: Layout<'a>,
        least_factors: &[(&str, usize)],
    ) -> Plan<'a> {
        let mut targets = Vec::new();
        let usable = self.usable();
        for p in &self.partitions {
            let least = least_factors.iter().find(|(topic, _)| *topic == p.topic);
            let factor = least.map_or(0, |(_, factor)| usable.min(*factor)).max(p.replicas.len());
            let grown = layout.resize(&p.topic, &p.replicas, factor);
            targets.push((p.topic.as_str(), grown.unwrap_or_else(|| p.replicas.clone())));
        }
        layout.spread_replicas(&mut targets);
        layout.spread_leaders(&mut targets);
        let all = self.partitions.iter().zip(targets).map(|(p, (_, target))| (p, target));
        all.filter(|(p, target)| p.is_moving || p.replicas != *target).collect()
    }
}

/// Why a partition of `bytes` does not fit on the brokers that `target` adds. The layout counts it there already.
fn why_too_large(layout: &Layout<'_>, p: &Placed, bytes: u64, target: &[BrokerId]) -> Option<String> {
    let added = target.iter().copied().filter(|id| bytes > 0 && !p.replicas.contains(id));
    let mut disks = added.filter_map(|id| Some((id, layout.disk(id)?)));
    let (id, disk) = disks.find(|(_, disk)| !disk.fits(0, DISK_LIMIT_PERCENT))?;
    Some(format!(
        "{}-{} ({}) would fill broker {id}, the best one for it, to {} of {}, which is above \
         {DISK_LIMIT_PERCENT}%. Add a broker, or lower the retention",
        p.topic,
        p.partition,
        readable(bytes),
        readable(disk.used_bytes),
        readable(disk.capacity_bytes),
    ))
}

impl Client {
    /// The brokers, and where all partitions are.
    ///
    /// # Errors
    /// [`ClientError`], also if a broker that is not fenced does not answer.
    pub async fn placement(&mut self) -> Result<Placement, ClientError> {
        let mut hosts = BTreeMap::new();
        let mut stopped = Vec::new();
        for (broker, fenced) in self.members().await?.brokers {
            let takes_replicas =
                !fenced && self.broker_setting(broker.id, CORDONED).await?.is_none_or(|dirs| dirs.is_empty());
            hosts.insert(BrokerId(broker.id), Host { rack: broker.rack, takes_replicas });
            stopped.extend(fenced.then_some(broker.id));
        }
        Ok(Placement { hosts, stopped, partitions: self.placed(None).await? })
    }

    /// The partitions of these topics, or of all for `None`. A broker gets the reassignments from the controller, and
    /// answers once its own metadata is as new. So neither this read nor later ones miss an earlier change.
    ///
    /// # Errors
    /// [`ClientError`], also if one of the topics does not exist.
    pub async fn placed(&mut self, topics: Option<&[&str]>) -> Result<Vec<Placed>, ClientError> {
        // Metadata lists old and new replicas alike, and a move can begin or end between two requests.
        let before = self.reassignments().await?;
        let topics = self.cluster(topics).await?.topics;
        let moving = before.into_iter().chain(self.reassignments().await?);
        let moving: HashMap<_, _> = moving.map(|one| ((one.topic.clone(), one.partition), one)).collect();

        let mut partitions = Vec::new();
        for topic in topics {
            for p in topic.partitions {
                let moving = moving.get(&(topic.name.clone(), p.index));
                partitions.push(Placed {
                    topic: topic.name.clone(),
                    partition: p.index,
                    is_internal: topic.internal,
                    is_moving: moving.is_some(),
                    factor_before: moving
                        .map_or(p.replicas.len(), |one| one.replicas.len().saturating_sub(one.adding.len())),
                    in_sync: p.isr.len(),
                    replicas: moving
                        .map_or(p.replicas, Reassignment::target)
                        .into_iter()
                        .map(BrokerId)
                        .collect(),
                });
            }
        }
        Ok(partitions)
    }
}
