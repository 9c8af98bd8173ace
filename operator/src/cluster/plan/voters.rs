//! Moves the votes of the metadata quorum to the brokers with the role controller. If all have it, the cluster chooses by itself.

use chronik_core::controller::usual_voter_count;

use super::{Action, Broker, Decision, Input, scale};

const KIND: &str = "ChangeVoters";

pub fn decide(input: &Input<'_>) -> Decision {
    let is_changing = input.brokers.iter().any(|b| b.leaving || b.member.is_none());
    if input.brokers.iter().all(|b| b.may_vote) || is_changing || scale::disturbed(input).is_some() {
        return Decision::Nothing;
    }
    let (voters, spare): (Vec<&Broker>, Vec<&Broker>) =
        input.brokers.iter().filter(|b| b.may_vote).partition(|b| b.is_voter());
    let rack = |b: &Broker| b.member.as_ref().and_then(|member| member.rack.clone());
    let best = spare.iter().min_by_key(|b| voters.iter().filter(|voter| rack(voter) == rack(b)).count());
    // Adding comes first, so that the quorum is never smaller than at the end.
    if let Some(next) = best.filter(|_| voters.len() < usual_voter_count(voters.len() + spare.len())) {
        return input.act(KIND, next.id, "Voting", Action::SetVoter(true));
    }
    match input.brokers.iter().filter(|b| b.is_voter() && !b.may_vote).min_by_key(|b| b.controller) {
        Some(next) => input.act(KIND, next.id, "Voting", Action::SetVoter(false)),
        None => Decision::Nothing,
    }
}
