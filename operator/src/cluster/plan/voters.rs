//! Chooses the voters of the metadata quorum as the brokers would, but only among those with the role controller.

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_logic_controller::{Member, next_voters};

use super::{Action, Broker, Decision, Input, scale};
use crate::crd::cluster::{OperationKind, Step};

pub fn decide(input: &Input<'_>) -> Decision {
    let is_changing = input.brokers.iter().any(|b| b.leaving || b.member.is_none());
    // Without roles, the cluster promotes new brokers by itself, all in one change.
    let is_promoting =
        input.brokers.iter().all(|b| b.may_vote) && input.brokers.iter().any(|b| b.needs_share);
    let are_known = input.brokers.iter().any(Broker::is_voter);
    if !are_known || is_promoting || is_changing || scale::why_not_all_in_service(input).is_some() {
        return Decision::Nothing;
    }
    let mut members: Vec<Member> = input.brokers.iter().map(member).collect();
    // The active controller comes first, so that it keeps its vote.
    let controller = input.brokers.iter().find(|b| b.controller).map(member_id);
    members.sort_by_key(|member| Some(member.id) != controller);
    let Some(next) = next_voters(&members, None) else { return Decision::Nothing };
    let changing = input.brokers.iter().filter(|b| b.is_voter() != next.contains(&member_id(b)));
    // Adding comes first, so that the quorum is never smaller than at the end.
    changing.min_by_key(|b| (b.is_voter(), b.may_vote, b.controller)).map_or(Decision::Nothing, |b| {
        input.act(OperationKind::ChangeVoters, b.id, Step::Voting, Action::SetVoter(!b.is_voter()))
    })
}

fn member_id(broker: &Broker) -> u64 {
    broker.id.unsigned_abs().into()
}

/// A broker that is in service.
fn member(broker: &Broker) -> Member {
    let registered = broker.member.as_ref();
    Member {
        id: member_id(broker),
        broker_id: BrokerId(broker.id),
        disk_uuid: DiskUuid::default(),
        rack: registered.and_then(|member| member.rack.clone()),
        node: registered.and_then(|member| member.node.clone()),
        is_voter: broker.is_voter(),
        is_staying: broker.may_vote,
        is_fit: true,
        is_lost: false,
    }
}
