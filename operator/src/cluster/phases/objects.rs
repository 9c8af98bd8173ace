//! Applies the objects of the spec, in the order of their dependencies. If Kubernetes rejects one, only the objects that depend
//! on it are skipped.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::ResourceExt;
use serde_json::json;

use super::checks::Checked;
use super::passthrough;
use crate::cluster::build::{self, Objects, old_listeners};
use crate::cluster::desired::storage::{self, Recreate};
use crate::cluster::desired::{ip_families, metadata, tier};
use crate::cluster::execute::{Applied, Executor};
use crate::cluster::interface::{Brokers, Kubernetes, Object, Target};
use crate::cluster::names::RETRIED;
use crate::cluster::observed::displacement;
use crate::cluster::observed::peer_tls::PeerTls;
use crate::cluster::plan::Broker;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::status::POD_REFUSED;
use crate::cluster::write::{ClaimDeletion, Write};

/// The objects that the spec asks for, adjusted for brokers that have not restarted yet.
pub fn build(snapshot: &Snapshot) -> Result<Objects, serde_yaml::Error> {
    let Snapshot { options, cluster, names, facts, .. } = snapshot;
    let mut objects = build::objects(&build::Input {
        cluster: &tier::restore::as_founded(cluster, names, facts),
        names,
        cluster_id: snapshot.cluster_id().unwrap_or_default(),
        image: &snapshot.image(),
        pools_held_by_racks: displacement::pools_held_by_racks(cluster, names, facts),
        listens_on_ipv6: ip_families::listens_on_ipv6(&cluster.spec, options, facts),
        peer_tls: PeerTls::wanted(cluster, facts),
        options,
    })?;
    old_listeners::keep_reachable(&mut objects, cluster, facts);
    Ok(objects)
}

/// Applies all objects but the disruption budget. If the configuration is withheld, the brokers keep their current one, and so
/// do the Services and the NetworkPolicy for their ports.
pub async fn apply<K: Kubernetes, B: Brokers>(
    executor: &Executor<'_, K, B>,
    snapshot: &Snapshot,
    objects: &Objects,
    checked: &Checked,
) -> Applied {
    let mut applied = Applied::default();
    match admin_token(snapshot) {
        Ok(token) => executor.each(token.as_slice(), &mut applied).await,
        Err(why) => applied.refused.push(format!("Secret {}: {why}", snapshot.names.token())),
    }
    executor.each(&[Write::apply(&objects.service_account)], &mut applied).await;
    if checked.withholds_config(snapshot) || !passthrough::can_apply(snapshot, objects) {
        return applied;
    }

    // Obsolete routes are found by their Services, so those stay as they are until the routes are gone.
    let refusals = applied.refused.len();
    executor.each(&passthrough::deletions(snapshot, objects), &mut applied).await;
    if applied.refused.len() > refusals {
        return applied;
    }
    executor.each(&services(objects), &mut applied).await;
    executor.each(&passthrough::routes(snapshot, objects), &mut applied).await;

    // A restarted broker would wait for the missing objects, so running brokers are left as they are.
    if applied.has_succeeded() {
        executor.each(&[Write::apply(&objects.config_map)], &mut applied).await;
    }
    if applied.has_succeeded() {
        apply_pools(executor, snapshot, objects, &checked.volumes, &mut applied).await;
    }
    let policy = apply_or_delete(&snapshot.names.brokers(), objects.network_policy.as_ref());
    executor.each(&[policy], &mut applied).await;
    applied
}

/// Changes the claims and the StatefulSets, then deletes what removed listeners, pools and brokers have left.
async fn apply_pools<K: Kubernetes, B: Brokers>(
    executor: &Executor<'_, K, B>,
    snapshot: &Snapshot,
    objects: &Objects,
    volumes: &storage::Plan,
    applied: &mut Applied,
) {
    executor.each(&grow_claims(volumes), applied).await;
    // New volumeClaimTemplates would not match a claim that Kubernetes has refused to grow.
    let is_growth_refused = !applied.has_succeeded();
    executor.each(&replace_claims(snapshot, volumes), applied).await;

    for set in &objects.stateful_sets {
        let recreate = volumes.recreate.get(&set.name_any());
        let recreate = recreate.map(|step| if is_growth_refused { &Recreate::Keep } else { step });
        if recreate == Some(&Recreate::AwaitRelease) {
            let name = set.name_any();
            applied
                .waiting
                .push(format!("StatefulSet {name} has to release its PersistentVolumeClaims first"));
        }
        executor.each(&[stateful_set(snapshot, set, recreate)], applied).await;
    }
    executor.each(&leftovers(snapshot, objects), applied).await;

    // Surplus claims do no harm, so a failure to delete them is only logged.
    let mut surplus = Applied::default();
    executor.each(&surplus_claims(snapshot), &mut surplus).await;
    applied.deleted.append(&mut surplus.deleted);
    for why in surplus.refused {
        tracing::warn!(cluster = snapshot.names.cluster, "cannot delete {why}");
    }
}

/// Applies an optional object, or deletes the one with this name if it is switched off.
pub fn apply_or_delete<K: Object>(name: &str, wanted: Option<&K>) -> Write {
    wanted.map_or_else(|| Write::DeleteIfOwned(Target::named::<K>(name)), Write::apply)
}

/// Creates the Secret with the admin token if it is missing. An existing one is used, whoever created it.
fn admin_token(Snapshot { cluster, names, facts, .. }: &Snapshot) -> Result<Option<Write>, String> {
    match (&facts.token, &facts.token_metadata) {
        (Some(_), _) => Ok(None),
        (None, Some(_)) => Err("already exists, but has no key `token`".to_string()),
        (None, None) => {
            let mut random = [0; 32];
            getrandom::fill(&mut random).map_err(|e| format!("cannot generate a token: {e}"))?;
            let mut secret = build::token_secret(names, &random);
            metadata::add(&mut secret.metadata, &cluster.spec.secret_metadata);
            Ok(Some(Write::Create(Target::named::<Secret>(&names.token()), json!(secret))))
        }
    }
}

fn services(objects: &Objects) -> Vec<Write> {
    let due = objects.services.iter().filter(|service| !objects.kept_services.contains(&service.name_any()));
    due.map(Write::apply).collect()
}

fn grow_claims(volumes: &storage::Plan) -> Vec<Write> {
    let claim = |grow: &storage::Grow| Target::with_uid::<PersistentVolumeClaim>(&grow.claim, &grow.uid);
    volumes.grow.iter().map(|grow| Write::GrowClaim(claim(grow), grow.size.clone())).collect()
}

fn replace_claims(snapshot: &Snapshot, volumes: &storage::Plan) -> Vec<Write> {
    let claims = volumes.replace.iter().filter_map(|name| snapshot.facts.claims.get(name));
    claims
        .map(|claim| Write::DeleteClaim(Target::of(claim), ClaimDeletion::Unbound(claim.resource_version())))
        .collect()
}

/// The unused claims that remain after somebody has scaled a StatefulSet.
fn surplus_claims(Snapshot { cluster, names, facts, .. }: &Snapshot) -> Vec<Write> {
    let claims = storage::surplus(cluster, names, facts).into_iter();
    claims.map(|claim| Write::DeleteClaim(Target::of(claim), ClaimDeletion::Surplus)).collect()
}

/// The volumeClaimTemplates of a StatefulSet are immutable. To change them, it is deleted, and the next reconciliation creates
/// it again.
fn stateful_set(snapshot: &Snapshot, wanted: &StatefulSet, recreate: Option<&Recreate>) -> Write {
    let Some(live) = snapshot.facts.stateful_sets.get(&wanted.name_any()) else {
        return Write::apply(wanted);
    };
    let mut wanted = wanted.clone();
    metadata::keep_in_templates(&mut wanted, live);

    match (recreate, wanted.spec.as_mut()) {
        (Some(Recreate::Delete), _) => return Write::DeleteKeepingPods(Target::of(live)),
        // The rest of the StatefulSet is still applied while it has to keep its old templates.
        (Some(Recreate::Keep | Recreate::AwaitRelease), Some(spec)) => {
            spec.volume_claim_templates =
                live.spec.as_ref().and_then(|spec| spec.volume_claim_templates.clone());
        }
        _ => (),
    }
    Write::apply(&wanted)
}

/// Deletes the Services of removed listeners and brokers, and the empty StatefulSets of removed pools.
fn leftovers(snapshot: &Snapshot, objects: &Objects) -> Vec<Write> {
    let services = snapshot.facts.services.iter().filter(|(name, found)| {
        objects.services.iter().all(|wanted| wanted.name_any() != **name)
            && !objects.kept_services.contains(name)
            && found.metadata.deletion_timestamp.is_none()
            && snapshot.owns(*found)
    });
    let sets = snapshot.facts.stateful_sets.iter().filter(|(name, found)| {
        found.spec.as_ref().is_some_and(|spec| spec.replicas == Some(0))
            && objects.stateful_sets.iter().all(|wanted| wanted.name_any() != **name)
            && snapshot.owns(*found)
    });
    let targets =
        services.map(|(_, found)| Target::of(found)).chain(sets.map(|(_, found)| Target::of(found)));
    targets.map(Write::Delete).collect()
}

/// Reports by Events which objects were changed.
pub fn events(applied: &Applied) -> Vec<Write> {
    let note =
        |what: &str, list: &[String]| (!list.is_empty()).then(|| format!("{what}: {}", list.join(", ")));
    let restored = note("restored after a change by another client", &applied.corrected);
    let events = [
        note("created", &applied.created).map(|note| Write::event("Created", note)),
        note("updated", &applied.updated).map(|note| Write::event("Updated", note)),
        note("deleted", &applied.deleted).map(|note| Write::event("Deleted", note)),
        restored.map(|note| Write::warning("DriftCorrected", note)),
    ];
    events.into_iter().flatten().collect()
}

/// If Kubernetes has rejected a missing pod before and would accept it now, changes an annotation of the StatefulSets, so that
/// their controller tries again at once. Its backoff can last many minutes.
pub fn retry_pods(
    snapshot: &Snapshot,
    objects: &Objects,
    checked: &Checked,
    brokers: &[Broker],
) -> Vec<Write> {
    let mut conditions = snapshot.cluster.status.iter().flat_map(|status| &status.conditions);
    let was_refused = conditions.any(|c| c.type_ == "Ready" && c.reason == POD_REFUSED);
    let is_due =
        was_refused && checked.refused.is_empty() && brokers.iter().any(|broker| broker.pod.is_none());

    let sets = objects.stateful_sets.iter().filter(|_| is_due);
    sets.map(|set| Write::annotate(Target::of(set), RETRIED, Some(&snapshot.now.to_string()))).collect()
}
