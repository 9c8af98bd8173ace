//! Which members of the metadata quorum vote.
//!
//! One voter up to two brokers, because two could not lose one either; three voters from three brokers on, and five from
//! five nodes on, on as many nodes and in as many racks as possible. It stays at three if those survive the loss of any rack, and
//! five would not.
//!
//! A voter stays one until its broker is decommissioned, gets another disk, has been
//! away for long, or shares a node or rack while another one has too few voters: then another member takes its place in the same
//! change. The vote of a broker that is away does not go to the node of another voter, which could then commit alone.
//!
//! An administrator may choose other voters (KIP-853). The cluster then keeps them, and replaces only those that are gone.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, kafka_text};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;

use crate::ControllerError;

/// A disk that follows the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id in the quorum.
    pub id: u64,
    pub broker_id: BrokerId,
    pub disk_uuid: DiskUuid,
    pub rack: Option<String>,
    /// The machine of its broker. `None` counts as a machine of its own.
    pub node: Option<String>,
    pub is_voter: bool,
    /// Its broker is registered with this disk, and is not being decommissioned.
    pub is_staying: bool,
    /// Its broker runs, and it has the newest records.
    pub is_fit: bool,
    /// It has not been fit for much longer than a restart takes.
    pub is_lost: bool,
}

impl Member {
    /// Whether it has to start or catch up before it can get a vote.
    fn is_awaited(&self) -> bool {
        !self.is_voter && !self.is_fit
    }
}

/// How many brokers vote, unless an administrator chooses.
fn default_count(members: &[Member]) -> usize {
    let staying: Vec<&Member> = members.iter().filter(|m| m.is_staying).collect();
    let count_among =
        |members: &[&Member]| count_for(members.iter().map(|m| (m.rack.as_deref(), m.node.as_deref())));
    let count = count_among(&staying);
    // The vote of a lost broker goes to another one, which must not give that one's rack the majority.
    let present: Vec<&Member> = staying.into_iter().filter(|m| !m.is_lost).collect();
    if present.len() >= count { count.min(count_among(&present)) } else { count }
}

/// How many voters the quorum should have once all registered brokers run.
pub fn wanted_voters(image: &MetadataImage) -> usize {
    let staying = image.brokers().values().filter(|broker| !broker.maintenance.decommissioning);
    match image.chosen_voters() {
        Some(chosen) => chosen.len().min(staying.count()),
        None => count_for(staying.map(|broker| (broker.rack.as_deref(), broker.node()))),
    }
}

/// The number of voters for brokers with these racks and nodes.
fn count_for<'a>(places: impl Iterator<Item = (Option<&'a str>, Option<&'a str>)>) -> usize {
    let mut brokers = 0;
    let mut seen = BTreeSet::new();
    let mut nodes_by_rack = BTreeMap::<_, usize>::new();
    for (rack, node) in places {
        brokers += 1;
        if node.is_none_or(|node| seen.insert(node)) {
            *nodes_by_rack.entry(rack).or_default() += 1;
        }
    }

    let survives_any_rack =
        |voters: usize| nodes_by_rack.values().map(|nodes| (voters / 2).min(*nodes)).sum::<usize>() >= voters;
    match (brokers, nodes_by_rack.values().sum::<usize>()) {
        (0..=2, _) => 1,
        (_, 0..=4) => 3,
        _ if survives_any_rack(3) && !survives_any_rack(5) => 3,
        _ => 5,
    }
}

/// Whether the cluster would keep these voters by itself, also once all members are fit.
pub fn has_default_voters(members: &[Member]) -> bool {
    let fit: Vec<Member> =
        members.iter().map(|m| Member { is_fit: true, is_lost: false, ..m.clone() }).collect();
    next_voters(members, None).is_none() && next_voters(&fit, None).is_none()
}

fn has_majority(voters: &[&Member]) -> bool {
    voters.iter().filter(|m| m.is_fit).count() > voters.len() / 2
}

/// What speaks against a member as the next voter, the most important first. The lowest rank is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// False for an administrator's choice that is neither lost nor awaited.
    is_unsettled: bool,
    others_on_node: usize,
    is_awaited: bool,
    is_lost: bool,
    is_unwanted: bool,
    others_in_rack_if_spreading: Option<usize>,
    is_new: bool,
    is_unfit: bool,
    others_in_rack: usize,
}

/// The voters that the quorum should have; `None` if it has them, or if members that are needed are not fit yet. `wanted` is the
/// choice of an administrator. Of members that are equally good, the earlier one is chosen.
pub fn next_voters(members: &[Member], wanted: Option<&BTreeSet<BrokerId>>) -> Option<BTreeSet<u64>> {
    let staying = || members.iter().filter(|m| m.is_staying);
    let count = wanted.map_or(default_count(members), |wanted| wanted.len().min(staying().count()));
    // A change that only spreads the voters waits for the end of a restart.
    let may_spread = staying().all(|m| !m.is_voter || m.is_fit || m.is_lost);

    let mut chosen: Vec<&Member> = Vec::new();
    while chosen.len() < count {
        let candidates = staying().filter(|m| (m.is_voter || !m.is_lost) && !chosen.contains(m));
        let best = candidates.min_by_key(|m| {
            let is_wanted = wanted.is_some_and(|wanted| wanted.contains(&m.broker_id));
            let is_settled = is_wanted && !m.is_lost && !m.is_awaited();
            let on_node = chosen.iter().filter(|other| m.node.is_some() && other.node == m.node).count();
            let crowding = if may_spread || !m.is_voter { on_node } else { 0 };
            let in_rack = chosen.iter().filter(|other| other.rack == m.rack).count();
            Rank {
                is_unsettled: !is_settled,
                others_on_node: crowding,
                is_awaited: m.is_awaited(),
                is_lost: m.is_lost,
                is_unwanted: !is_wanted,
                others_in_rack_if_spreading: may_spread.then_some(in_rack),
                is_new: !m.is_voter,
                is_unfit: !m.is_fit,
                others_in_rack: in_rack,
            }
        });
        chosen.push(best.filter(|m| !m.is_awaited())?);
    }

    let next: BTreeSet<u64> = chosen.iter().map(|m| m.id).collect();
    let current: BTreeSet<u64> = members.iter().filter(|m| m.is_voter).map(|m| m.id).collect();
    (next != current && has_majority(&chosen)).then_some(next)
}

/// AddRaftVoter or RemoveRaftVoter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterChange {
    pub broker_id: BrokerId,
    pub disk_uuid: DiskUuid,
    /// Whether it votes afterwards.
    pub votes: bool,
}

/// The brokers that vote after an administrator's change.
///
/// # Errors
/// As in Kafka, and also if no majority of these voters would be running.
pub fn choose_voters(members: &[Member], change: VoterChange) -> Result<BTreeSet<BrokerId>, ControllerError> {
    let refuse = |code: ResponseError, why: String| Err(ControllerError::new(code, why));
    let id = change.broker_id;
    let disk = kafka_text(change.disk_uuid.0);
    let member = members.iter().find(|m| (m.broker_id, m.disk_uuid) == (id, change.disk_uuid));

    let mut voters: Vec<&Member> = members.iter().filter(|m| m.is_voter).collect();
    match (change.votes, member) {
        (true, Some(member)) if !member.is_voter && voters.iter().any(|m| m.broker_id == id) => {
            let why = format!(
                "The previous disk of broker {id} is still a voter. This disk gets its vote once it has caught up."
            );
            return refuse(ResponseError::DuplicateVoter, why);
        }
        (true, _) if voters.iter().any(|m| m.broker_id == id) => {
            return refuse(ResponseError::DuplicateVoter, format!("Broker {id} is a voter already."));
        }
        (true, Some(member)) if member.is_staying && member.is_fit => voters.push(member),
        (true, Some(_)) => {
            let why = format!("Broker {id} cannot vote: it is stopped, behind, or being decommissioned.");
            return refuse(ResponseError::InvalidRequest, why);
        }
        (true, None) => {
            let why = format!("No broker {id} with directory id {disk} follows the metadata log.");
            return refuse(ResponseError::InvalidRequest, why);
        }
        (false, Some(member)) if member.is_voter => voters.retain(|m| m.id != member.id),
        (false, _) => {
            let why = format!("There is no voter {id} with directory id {disk}.");
            return refuse(ResponseError::VoterNotFound, why);
        }
    }

    if !has_majority(&voters) {
        let why = "After this change, no majority of the voters would be running.";
        return refuse(ResponseError::InvalidRequest, why.to_string());
    }
    Ok(voters.iter().map(|m| m.broker_id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `V` votes, `v` too but is not fit, `_` too but is lost. `l` is a fit learner, `.` a learner that is not fit, `x` a voter
    /// whose broker has another disk.
    fn quorum(members: &str, racks: &str) -> Vec<Member> {
        let member = |(id, (kind, rack)): (u64, (char, char))| Member {
            id,
            broker_id: BrokerId(id as i32),
            disk_uuid: DiskUuid::default(),
            rack: Some(rack.to_string()),
            node: None,
            is_voter: matches!(kind, 'V' | 'v' | '_' | 'x'),
            is_staying: kind != 'x',
            is_fit: matches!(kind, 'V' | 'l'),
            is_lost: kind == '_',
        };
        (1..).zip(members.chars().zip(racks.chars())).map(member).collect()
    }

    fn next(members: &str, racks: &str) -> Option<Vec<u64>> {
        next_voters(&quorum(members, racks), None).map(|next| next.into_iter().collect())
    }

    #[test]
    fn an_administrator_adds_and_removes_single_voters() {
        use ResponseError::*;
        for (members, id, votes, expected) in [
            ("VVVl", 4, true, Ok(vec![1, 2, 3, 4])),
            ("VVVl", 1, false, Ok(vec![2, 3])),
            ("VVv", 3, false, Ok(vec![1, 2])),
            ("VVv", 2, false, Err(InvalidRequest)),
            ("V", 1, false, Err(InvalidRequest)),
            ("VVVl", 3, true, Err(DuplicateVoter)),
            ("VVVl", 4, false, Err(VoterNotFound)),
            ("VVV.", 4, true, Err(InvalidRequest)),
            ("VVV", 4, true, Err(InvalidRequest)),
        ] {
            let change = VoterChange { broker_id: BrokerId(id), disk_uuid: DiskUuid::default(), votes };
            let members = quorum(members, "aaaa");
            let wanted = choose_voters(&members, change).map_err(|e| e.code);
            let next = wanted.map(|wanted| Vec::from_iter(next_voters(&members, Some(&wanted)).unwrap()));
            assert_eq!(next, expected, "{change:?}");
        }
    }

    #[test]
    fn the_quorum_grows_with_the_cluster() {
        for (members, expected) in [
            ("V", None),
            ("Vl", None),
            ("Vl.", None),
            ("Vll", Some(vec![1, 2, 3])),
            ("VVVl", None),
            ("VVVl.", None),
            ("VVVll", Some(vec![1, 2, 3, 4, 5])),
            ("VVVVVll", None),
            // A disk was replaced: its successor takes its place.
            ("VVxl", Some(vec![1, 2, 4])),
            ("VVx.", None),
            // Brokers were removed.
            ("Vxxl", Some(vec![1])),
            ("x", None),
            // A voter is away for a restart, or for long.
            ("VVvl", None),
            ("VV_l", Some(vec![1, 2, 4])),
            ("VV_", None),
        ] {
            assert_eq!(next(members, "aaaaaaa"), expected, "{members}");
        }
    }

    #[test]
    fn voters_are_in_different_racks() {
        assert_eq!(next("Vlll", "aaab"), Some(vec![1, 2, 4]));
        assert_eq!(next("Vlll", "abca"), Some(vec![1, 2, 3]));
    }

    #[test]
    fn votes_move_to_a_rack_that_joins_later() {
        for (members, racks, expected) in [
            ("VVVl", "aabc", Some(vec![1, 3, 4])),
            ("VVVl", "aaab", Some(vec![1, 2, 4])),
            ("VVVVVl", "aaabcb", Some(vec![1, 2, 4, 5, 6])),
            // Nothing would be gained.
            ("lVVV", "aabc", None),
            ("lVVV", "baab", None),
            ("lV", "ab", None),
            // Not while a voter or the new one restarts.
            ("VVvl", "aabc", None),
            ("VVV.", "aabc", None),
        ] {
            assert_eq!(next(members, racks), expected, "{members} in {racks}");
        }
    }

    #[test]
    fn three_vote_if_five_would_give_one_rack_the_majority() {
        for (members, racks, expected) in [
            ("VVVVV", "aaabc", Some(vec![1, 4, 5])),
            ("VllVV", "aaabc", None),
            ("VlllVV", "aaaabc", None),
            ("VllV_", "aaabc", Some(vec![1, 2, 4])),
            ("VVlV_V", "aaabbc", Some(vec![1, 4, 6])),
            // Five survive the loss of any rack, or three would not either.
            ("VllVVl", "aaabcb", Some(vec![1, 2, 4, 5, 6])),
            ("VVVV_", "aabbc", None),
            ("VVVVV", "aaabb", None),
        ] {
            assert_eq!(next(members, racks), expected, "{members} in {racks}");
        }
    }

    /// All members are in one rack.
    fn on_nodes(members: &str, nodes: &str) -> Vec<Member> {
        let place = |(member, node): (Member, char)| Member { node: Some(node.to_string()), ..member };
        quorum(members, "aaaaaaaa").into_iter().zip(nodes.chars()).map(place).collect()
    }

    #[test]
    fn no_two_voters_share_a_node_if_there_are_enough_nodes() {
        for (members, nodes, expected) in [
            ("Vlllll", "112233", Some(vec![1, 3, 5])),
            ("VlVlVl", "112233", None),
            ("VlVlVlll", "11223345", Some(vec![1, 3, 5, 7, 8])),
            // Voters turn out to share a node. They stay while one of them restarts.
            ("VVVlll", "112233", Some(vec![1, 3, 5])),
            ("VVVVVl", "112233", Some(vec![1, 3, 5])),
            ("VVvlll", "112233", None),
            // A whole node is away for long, or only one of its brokers.
            ("VlVl_.", "112233", None),
            ("VlVl_l", "112233", Some(vec![1, 3, 6])),
            // The vote of a replaced disk waits for the broker on the new node.
            ("VlVlx.", "112234", None),
            ("VlVlxl", "112234", Some(vec![1, 3, 6])),
            // With too few nodes, three voters still survive the restart of a broker.
            ("Vll", "111", Some(vec![1, 2, 3])),
            ("VVVll", "11111", None),
            ("VVVlll", "111222", Some(vec![1, 2, 4])),
        ] {
            let next = next_voters(&on_nodes(members, nodes), None).map(Vec::from_iter);
            assert_eq!(next, expected, "{members} on {nodes}");
        }
    }

    #[test]
    fn an_administrators_choice_is_kept_although_it_shares_a_node() {
        let (members, wanted) = (on_nodes("VVVlll", "112233"), BTreeSet::from([1, 2, 3].map(BrokerId)));
        assert_eq!(next_voters(&members, Some(&wanted)), None);
        assert!(!has_default_voters(&members) && has_default_voters(&on_nodes("VllVVl", "112233")));
    }

    #[test]
    fn an_administrators_choice_is_kept_although_it_shares_a_rack() {
        let wanted = BTreeSet::from([1, 2, 3].map(BrokerId));
        for members in ["VVVl", "VVV."] {
            assert_eq!(next_voters(&quorum(members, "aabc"), Some(&wanted)), None);
            assert!(
                !has_default_voters(&quorum(members, "aabc")) && has_default_voters(&quorum(members, "abca"))
            );
        }
    }
}
