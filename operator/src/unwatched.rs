//! Tells users that their object is not reconciled, because it is in a namespace that the operator does not watch.
//!
//! Another operator may watch that namespace. So this one waits for a while, writes only where there is no status at all,
//! and never again.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ListParams, Patch};
use kube::core::NamespaceResourceScope;
use kube::{Error, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::context::{Context, merge_params};
use crate::crd::{ChronikCluster, ChronikLink, ChronikTopic, ChronikUser, conditions};
use crate::dependent::Dependent;

/// How long another operator has time to write a status.
const GRACE: SignedDuration = SignedDuration::from_secs(20);
const INTERVAL: Duration = Duration::from_secs(20);

/// Never returns, and may be dropped at any time.
pub async fn run(ctx: Arc<Context>) {
    if ctx.options.namespaces.is_empty() {
        return std::future::pending().await;
    }
    loop {
        let has_conditions = |cluster: &ChronikCluster| {
            cluster.status.as_ref().is_some_and(|status| !status.conditions.is_empty())
        };
        let clusters = report(&ctx, has_conditions).await;
        let topics = report(&ctx, |topic: &ChronikTopic| !topic.conditions().is_empty()).await;
        let users = report(&ctx, |user: &ChronikUser| !user.conditions().is_empty()).await;
        let links = report(&ctx, |link: &ChronikLink| !link.conditions().is_empty()).await;
        // An installation with its own RBAC rules may not allow this. Watched namespaces do not depend on it.
        if let Err(e) = clusters.and(topics).and(users).and(links) {
            tracing::debug!("cannot report objects outside of the watched namespaces: {e}");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn report<K>(ctx: &Context, has_conditions: impl Fn(&K) -> bool) -> Result<(), Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let now = Timestamp::now();
    for object in Api::<K>::all(ctx.client.clone()).list(&ListParams::default()).await? {
        let namespace = object.namespace().unwrap_or_default();
        let is_new = object.creation_timestamp().is_none_or(|at| now.duration_since(at.0) < GRACE);
        if is_new || has_conditions(&object) || ctx.options.namespaces.contains(&namespace) {
            continue;
        }
        let conditions =
            not_watched(&ctx.options.namespaces, &namespace, object.meta().generation, Time(now));
        let patch = json!({"metadata": {"uid": object.uid()}, "status": {"conditions": conditions}});
        let api = Api::<K>::namespaced(ctx.client.clone(), &namespace);
        api.patch_status(&object.name_any(), &merge_params(), &Patch::Merge(&patch)).await?;
    }
    Ok(())
}

fn not_watched(watched: &[String], namespace: &str, generation: Option<i64>, now: Time) -> Vec<Condition> {
    let message = format!(
        "no operator watches the namespace {namespace}: this one watches only {}. Add it to watchNamespaces of the \
         operator's Helm chart",
        watched.join(", ")
    );
    let mut found = Vec::new();
    conditions::set(&mut found, &now, generation, "Ready", false, "NotWatched", message);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_names_the_namespaces_and_the_next_step() {
        let now = Time("2026-01-01T12:00:00Z".parse().unwrap());
        let found = not_watched(&["a".into(), "b".into()], "shop", Some(2), now);
        assert_eq!((found[0].reason.as_str(), found[0].status.as_str()), ("NotWatched", "False"));
        assert!(
            found[0]
                .message
                .starts_with("no operator watches the namespace shop: this one watches only a, b.")
        );
        assert!(found[0].message.contains("watchNamespaces"));
    }
}
