//! Asks each broker for its state.

use std::collections::BTreeMap;

use futures::future::{join, join_all, join3};

use super::facts::{Answers, Facts};
use crate::broker::admin::Readiness;
use crate::cluster::interface::{Brokers, Endpoint};
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;

/// Calls the admin API of every broker that has an address, concurrently. This may take as long as the time limits of the
/// calls.
pub async fn ask_all(
    api: &impl Brokers,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> BTreeMap<i32, Answers> {
    let endpoints: BTreeMap<i32, Endpoint> = names::brokers(cluster)
        .into_iter()
        .filter_map(|(id, pool)| Some((id, facts.endpoint(facts.pods.get(&names.pod(&pool.name, id))?)?)))
        .collect();
    let calls: Vec<_> = endpoints.iter().map(|(id, endpoint)| ask(api, endpoint, *id)).collect();
    let mut answers: BTreeMap<i32, Answers> = endpoints.keys().copied().zip(join_all(calls).await).collect();

    // For a broker that does not respond, ask another one whether it may be restarted.
    let responding = answers.iter().find(|(_, answers)| answers.identity.is_some());
    if let Some(other) = responding.and_then(|(id, _)| endpoints.get(id)) {
        for (broker, answers) in &mut answers {
            if answers.pre_restart.is_none() {
                answers.pre_restart =
                    Some(api.pre_restart(other, *broker, &[]).await.map_err(|e| e.to_string()));
            }
        }
    }
    answers
}

async fn ask(api: &impl Brokers, at: &Endpoint, broker: i32) -> Answers {
    let (readiness, identity) = join(api.readiness(at), api.identity(at)).await;
    let readiness = readiness.ok().map(without_later_steps);
    let Ok(identity) = identity else {
        // The broker does not serve `/v1` until it has started: further calls would fail, too.
        return Answers { readiness, ..Answers::default() };
    };
    let (cluster, pre_restart, post_restart) =
        join3(api.cluster(at), api.pre_restart(at, broker, &[]), api.post_restart(at, broker)).await;
    Answers {
        readiness,
        identity: Some(identity),
        cluster: cluster.ok(),
        pre_restart: Some(pre_restart.map_err(|e| e.to_string())),
        post_restart: Some(post_restart.map_err(|e| e.to_string())),
    }
}

/// A starting broker also lists the steps that it has not reached. They would hide the step in which it is waiting.
fn without_later_steps(mut readiness: Readiness) -> Readiness {
    let has_cause = |reason: &String| !reason.ends_with(": not yet");
    if readiness.reasons.iter().any(has_cause) {
        readiness.reasons.retain(has_cause);
    }
    readiness
}
