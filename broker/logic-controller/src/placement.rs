//! Selects the brokers for the replicas of new partitions, and gives the other decisions the [`Layout`] of an image.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{DISK_LIMIT_PERCENT, Disk};
use chronik_logic_data::metadata::{BrokerRegistration, MetadataImage};
use kafka_protocol::error::ResponseError;

use super::replicas::{all_partitions, is_in_racks, is_in_service};
use super::{ControllerError, Host, Layout};

/// The maximum number of partitions that one request may create, as in Kafka.
pub const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;

fn bad_factor(why: String) -> ControllerError {
    ControllerError::new(ResponseError::InvalidReplicationFactor, why)
}

/// Checks the replicas that a client has chosen for a partition, which has the `current` ones.
pub fn check_assignment(
    image: &MetadataImage,
    replicas: &[BrokerId],
    current: &[BrokerId],
) -> Result<(), ControllerError> {
    let bad = |why: String| {
        let message = format!("The manual partition assignment includes {why}");
        Err(ControllerError::new(ResponseError::InvalidReplicaAssignment, message))
    };
    if replicas.is_empty() {
        return bad("an empty replica list.".to_string());
    }

    // In the order of the ids, as Kafka checks them.
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    let mut seen = BTreeSet::new();
    for id in sorted {
        if image.broker(id).is_none() {
            return bad(format!("broker {id}, but no such broker is registered."));
        }
        if !seen.insert(id) {
            return bad(format!("the broker {id} more than once."));
        }
        if image.is_cordoned(id) && !current.contains(&id) {
            return bad(format!("broker {id}, which is cordoned."));
        }
    }
    Ok(())
}

/// A broker that may get new replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Candidate<'a> {
    id: BrokerId,
    rack: Option<&'a str>,
}

/// Running brokers that may get replicas, ordered so that neighbours are in different racks where possible.
fn candidates(image: &MetadataImage) -> Vec<Candidate<'_>> {
    // Impaired brokers count as stopped ones, unless there are no others.
    let is_healthy = |b: &BrokerRegistration| b.is_active() && b.impairment.is_none();
    let has_healthy = image.uncordoned().any(is_healthy);
    let usable = image.uncordoned().filter(|b| if has_healthy { is_healthy(b) } else { b.is_active() });

    let mut racks: BTreeMap<Option<&str>, Vec<BrokerId>> = Default::default();
    for broker in usable {
        racks.entry(broker.rack.as_deref()).or_default().push(broker.broker_id);
    }

    // The first broker of each rack, then the second of each, and so on.
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    let at = |n: usize| {
        racks.iter().filter_map(move |(rack, ids)| Some(Candidate { id: *ids.get(n)?, rack: *rack }))
    };
    (0..longest).flat_map(at).collect()
}

/// The replicas of new partitions with these `numbers`, each with the preferred leader first. Leadership rotates over
/// the brokers, or those in the `leader_racks`. The replicas of a partition are on as many nodes and in as many racks
/// as possible. `spread` is a random number, so that topics start at different brokers.
pub fn place(
    image: &MetadataImage,
    numbers: Range<usize>,
    factor: i16,
    leader_racks: &[String],
    spread: u128,
) -> Result<Vec<Vec<BrokerId>>, ControllerError> {
    let running = candidates(image);
    let unreachable = |why: &str| {
        bad_factor(format!(
            "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} \
             cannot be reached because {why}."
        ))
    };
    let wanted = usize::try_from(factor).map_err(|_| unreachable("it is negative"))?;
    if running.is_empty() {
        return Err(bad_factor(format!(
            "Unable to replicate the partition {factor} time(s): All brokers are currently fenced, or have \
             all their log directories cordoned."
        )));
    }

    // As in Kafka, stopped brokers make up the number: topics must not have to wait for the end of a restart.
    let uncordoned = image.uncordoned().map(|b| Candidate { id: b.broker_id, rack: b.rack.as_deref() });
    let stopped: Vec<Candidate<'_>> = uncordoned.filter(|broker| !running.contains(broker)).collect();
    let usable = running.len() + stopped.len();
    if wanted > usable {
        let state = if usable < image.brokers().len() { "not cordoned" } else { "registered" };
        return Err(unreachable(&format!("only {usable} broker(s) are {state}")));
    }

    // These are indices into `running`. If no running broker is in the `leader_racks`, any of them may lead.
    let mut leaders: Vec<usize> =
        (0..running.len()).filter(|at| is_in_racks(image, leader_racks, running[*at].id)).collect();
    if leaders.is_empty() {
        leaders.extend(0..running.len());
    }
    let first_leader = usize::try_from(spread % leaders.len() as u128).unwrap_or(0);

    let rotation = Rotation { image, running, stopped, leaders, first_leader };
    let mut placed: Vec<Vec<BrokerId>> = numbers.map(|number| rotation.replicas(number, wanted)).collect();
    avoid_full_disks(image, leader_racks, &mut placed);
    Ok(placed)
}

/// Spreads the partitions of one topic over the brokers.
struct Rotation<'a> {
    image: &'a MetadataImage,
    /// Never empty.
    running: Vec<Candidate<'a>>,
    stopped: Vec<Candidate<'a>>,
    /// The indices in `running` of the brokers that lead in turn. Never empty.
    leaders: Vec<usize>,
    /// The index in `leaders` for partition 0.
    first_leader: usize,
}

impl<'a> Rotation<'a> {
    /// The `wanted` replicas of a partition, its preferred leader first.
    fn replicas(&self, number: usize, wanted: usize) -> Vec<BrokerId> {
        let leader_at = self.leaders[(self.first_leader + number) % self.leaders.len()];
        let mut chosen = vec![self.running[leader_at]];
        let mut free = self.followers(number, leader_at);

        // Stopped brokers are also used for a rack in which no broker runs, since replicas stay where they are put. But
        // most replicas have to run, so that the partition can be used at once.
        let mut stopped_left = (wanted.saturating_sub(1) / 2).max(wanted.saturating_sub(self.running.len()));

        while chosen.len() < wanted {
            let allowed = (0..free.len()).filter(|at| !free[*at].is_stopped || stopped_left > 0);
            let Some(at) = allowed.min_by_key(|at| self.crowding(free[*at].broker, &chosen)) else { break };
            let follower = free.remove(at);
            stopped_left -= usize::from(follower.is_stopped);
            chosen.push(follower.broker);
        }
        chosen.into_iter().map(|broker| broker.id).collect()
    }

    /// All brokers besides the leader, in the order of preference: the running ones first.
    fn followers(&self, number: usize, leader_at: usize) -> Vec<Follower<'a>> {
        // After each full rotation of the leaders, the followers are shifted by one, so that the same leader does not
        // always have the same followers.
        let shift = number / self.leaders.len();
        let others = self.running.len() - 1;
        let mut followers = Vec::new();
        for i in 0..others {
            let at = (leader_at + 1 + (i + shift) % others) % self.running.len();
            followers.push(Follower { broker: self.running[at], is_stopped: false });
        }

        for i in 0..self.stopped.len() {
            let at = (number + i) % self.stopped.len();
            followers.push(Follower { broker: self.stopped[at], is_stopped: true });
        }
        followers
    }

    /// How many of the `chosen` brokers share the node of this one, and how many its rack.
    fn crowding(&self, broker: Candidate<'_>, chosen: &[Candidate<'_>]) -> (usize, usize) {
        let node_of = |id: BrokerId| self.image.broker(id).and_then(|broker| broker.node());
        let node = node_of(broker.id);

        // Brokers without a node or rack are not known to be in the same one.
        let on_node = chosen.iter().filter(|other| node.is_some() && node_of(other.id) == node).count();
        let in_rack =
            chosen.iter().filter(|other| broker.rack.is_some() && other.rack == broker.rack).count();
        (on_node, in_rack)
    }
}

struct Follower<'a> {
    broker: Candidate<'a>,
    is_stopped: bool,
}

/// Takes new replicas off the disks above their limit, where one below it keeps the replicas as far apart.
fn avoid_full_disks(image: &MetadataImage, leader_racks: &[String], placed: &mut [Vec<BrokerId>]) {
    if image.usage().disks().all(|(_, disk)| disk.fits(0, DISK_LIMIT_PERCENT)) {
        return;
    }

    // Counting only the new replicas keeps a request for many topics fast.
    let before = placed.to_vec();
    let layout = layout_of(image, before.iter().map(|replicas| ("", &replicas[..])));
    let mut layout = layout.with_disks(image.usage().disks()).with_leader_racks([("", leader_racks)]);
    for replicas in placed {
        for from in replicas.clone() {
            if layout.fits(from, 0, DISK_LIMIT_PERCENT) {
                continue;
            }
            let others = layout.alternatives("", replicas, from);
            let has_room = |to| others.contains(&to) && layout.fits(to, 0, DISK_LIMIT_PERCENT);
            if let Some(to) = layout.best_host(("", replicas), Some(from), 0, has_room) {
                *replicas = layout.shift(("", replicas), from, to, 0);
            }
        }
    }
}

/// The brokers of an image, with these partitions.
fn layout_of<'a>(
    image: &MetadataImage,
    partitions: impl Iterator<Item = (&'a str, &'a [BrokerId])>,
) -> Layout<'a> {
    let hosts = image.brokers().iter().map(|(id, broker)| {
        let takes_replicas =
            is_in_service(image, *id) && !image.is_cordoned(*id) && broker.impairment.is_none();
        (*id, Host { rack: broker.rack.clone(), takes_replicas })
    });
    let nodes = image.brokers().iter().filter_map(|(id, broker)| Some((*id, broker.node()?)));
    Layout::new(hosts.collect(), partitions).on_nodes(nodes)
}

/// The current placement of all replicas, and which brokers may get new ones. A reassignment counts in full on the
/// disks of both its old and its new replicas.
pub(super) fn layout(image: &MetadataImage) -> Layout<'_> {
    let usage = image.usage();
    let used_bytes = if usage.disks().next().is_some() { bytes_by_broker(image) } else { BTreeMap::new() };
    let used_by = |id: &BrokerId| used_bytes.get(id).copied().unwrap_or(0);
    let disks = usage.disks().map(|(id, disk)| match usage.sharing_with(id) {
        [] => (id, Disk { used_bytes: used_by(&id), ..disk }),
        all => (id, Disk { used_bytes: all.iter().map(used_by).fold(0, u64::saturating_add), ..disk }),
    });

    let absent = image.uncordoned().map(|b| b.broker_id).filter(|id| !is_in_service(image, *id));
    layout_of(image, all_partitions(image).map(|(topic, _, p)| (&*topic.name, p.target())))
        .expecting(absent)
        .with_disks(disks)
        .sharing_disks(usage.shared_file_systems())
        .with_leader_racks(image.topics().map(|topic| (&*topic.name, &topic.config.leader_racks[..])))
}

/// Whether moves that were planned on an earlier image may still begin: the brokers are the same, and no other move has begun.
pub(super) fn is_plan_current(image: &MetadataImage, planned_on: &MetadataImage) -> bool {
    let mut moving = all_partitions(image).filter(|(_, _, p)| p.reassignment.is_some());
    image.brokers() == planned_on.brokers()
        && image.uncordoned().eq(planned_on.uncordoned())
        && moving.all(|(topic, number, p)| {
            let before = planned_on.topic_by_id(topic.id).and_then(|topic| topic.partition(number));
            before.is_some_and(|before| before.target() == p.target())
        })
}

/// The size of each broker's replicas.
fn bytes_by_broker(image: &MetadataImage) -> BTreeMap<BrokerId, u64> {
    let mut sums = BTreeMap::<BrokerId, u64>::new();
    for topic in image.topics() {
        for (number, load) in image.usage().loads(topic.id) {
            for id in topic.partition(number).into_iter().flat_map(|p| &p.replicas) {
                let sum = sums.entry(*id).or_default();
                *sum = sum.saturating_add(load.bytes);
            }
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::super::fence_broker;
    use super::super::testing::{self, apply, cluster};
    use super::*;
    use crate::topics::internal::internal_topic;

    #[test]
    fn leaders_go_round_and_replicas_are_distinct() {
        let image = cluster(&[(1, Some("a")), (2, Some("a")), (3, Some("b")), (4, Some("b"))]);
        for spread in [0, 1, 77] {
            let placed = place(&image, 0..16, 2, &[], spread).unwrap();
            for id in 1..=4 {
                assert_eq!(placed.iter().filter(|r| r[0] == BrokerId(id)).count(), 4);
            }
            for replicas in &placed {
                let racks: BTreeSet<_> =
                    replicas.iter().map(|id| image.broker(*id).unwrap().rack.clone()).collect();
                assert_eq!((replicas.len(), racks.len()), (2, 2), "{placed:?}");
            }
            let all = place(&image, 0..8, 4, &[], spread).unwrap();
            assert!(all.iter().all(|r| r.iter().collect::<BTreeSet<_>>().len() == 4));
        }
    }

    #[test]
    fn a_stopped_broker_gets_replicas_only_where_the_others_are_too_few() {
        let (image, stopped) = (cluster(&[(1, None), (2, None), (3, None)]), BrokerId(2));
        let epoch = image.broker(stopped).unwrap().broker_epoch;
        let image = apply(&image, &fence_broker(&image, stopped, epoch, &[]).unwrap().0);
        assert!(place(&image, 0..6, 2, &[], 0).unwrap().iter().all(|replicas| !replicas.contains(&stopped)));
        assert!(place(&image, 0..6, 3, &[], 0).unwrap().iter().all(|replicas| replicas[2..] == [stopped]));
        assert!(place(&image, 0..6, 4, &[], 0).is_err());
        assert_eq!(internal_topic(&image, "__consumer_offsets").unwrap().replication_factor, 3);
    }

    #[test]
    fn more_replicas_than_brokers_is_refused() {
        let image = cluster(&[(1, None)]);
        let e = place(&image, 0..1, 3, &[], 0).unwrap_err();
        assert_eq!(e.code, ResponseError::InvalidReplicationFactor);
        assert!(e.message.contains("only 1 broker(s)"), "{e}");
    }

    /// The racks of each new partition, sorted. The brokers have one letter each, a capital if they are stopped.
    fn placed_in(racks: &str, factor: i16) -> BTreeSet<String> {
        let names = Vec::from_iter(racks.chars().map(|rack| rack.to_lowercase().to_string()));
        let image = cluster(&Vec::from_iter((1..).zip(names.iter().map(|name| Some(name.as_str())))));
        let down = (1..).zip(racks.chars()).filter(|(_, rack)| rack.is_uppercase());
        let image = down.fold(image, |image, (id, _)| testing::stopped(&image, id));
        let letters = |replicas: Vec<BrokerId>| {
            let mut letters = Vec::from_iter(replicas.iter().map(|id| racks.as_bytes()[id.0 as usize - 1]));
            assert!(letters[0].is_ascii_lowercase(), "the leader runs");
            letters.sort_by_key(u8::to_ascii_lowercase);
            String::from_utf8(letters).unwrap()
        };
        place(&image, 0..30, factor, &[], 0).unwrap().into_iter().map(letters).collect()
    }

    #[test]
    fn a_restart_does_not_put_two_replicas_of_a_new_partition_into_one_rack() {
        for (racks, factor, expected) in [
            ("aabC", 3, "abC"),
            ("abcC", 3, "abc"),
            ("abAC", 3, "abC"),
            ("aaaabb", 4, "aabb"),
            // Most replicas run, so that the partition can be used at once.
            ("aaB", 2, "aa"),
            ("aaBB", 3, "aaB"),
        ] {
            assert_eq!(Vec::from_iter(placed_in(racks, factor)), [expected], "{racks}");
        }
        assert_eq!(Vec::from_iter(placed_in("aaBC", 3)), ["aaB", "aaC"]);
    }
}
