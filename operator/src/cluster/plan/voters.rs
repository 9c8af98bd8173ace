//! Chooses the voters of the metadata quorum: the usual number of brokers with the role controller, in as many racks as possible.

use std::cmp::Reverse;

use chronik_controller::default_voter_count;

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
    let (voters, spare): (Vec<&Broker>, Vec<&Broker>) =
        input.brokers.iter().filter(|b| b.may_vote).partition(|b| b.is_voter());
    let rack = |b: &Broker| b.member.as_ref().and_then(|member| member.rack.clone());
    let in_rack = |b: &Broker| voters.iter().filter(|voter| rack(voter) == rack(b)).count();
    let best = spare.iter().min_by_key(|b| in_rack(b));
    let racks: Vec<Option<String>> = voters.iter().chain(&spare).map(|b| rack(b)).collect();
    let count = default_voter_count(racks.iter().map(Option::as_deref));
    let would_spread =
        |b: &Broker| voters.len() == count && voters.iter().any(|voter| in_rack(voter) > in_rack(b) + 1);
    // Adding comes first, so that the quorum is never smaller than at the end.
    if let Some(next) = best.filter(|b| voters.len() < count || would_spread(b)) {
        return input.act(OperationKind::ChangeVoters, next.id, Step::Voting, Action::SetVoter(true));
    }
    // Of two voters, neither could ever be restarted.
    let surplus = input.brokers.iter().filter(|b| b.is_voter() && (!b.may_vote || voters.len() > count));
    match surplus.min_by_key(|b| (b.may_vote, Reverse(in_rack(b)), b.controller)) {
        Some(next) => input.act(OperationKind::ChangeVoters, next.id, Step::Voting, Action::SetVoter(false)),
        None => Decision::Nothing,
    }
}
