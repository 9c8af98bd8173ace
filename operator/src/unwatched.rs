//! Tells users that their object is not reconciled, because it is in a namespace that the operator does not watch.
//!
//! Another operator may watch that namespace. So this one waits for a while, writes only where there is no status at all,
//! and never again.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{ListParams, Patch};
use kube::{Error, Resource, ResourceExt};
use serde_json::json;

use crate::context::{Context, merge_params};
use crate::crd::{ChronikCluster, ChronikLink, ChronikTopic, ChronikUser, conditions};
use crate::decode::{Kind, conditions_of, undecoded};

/// How long another operator has time to write a status.
const GRACE: SignedDuration = SignedDuration::from_secs(20);
const INTERVAL: Duration = Duration::from_secs(20);

/// Never returns, and may be dropped at any time.
pub async fn run(ctx: Arc<Context>) {
    if ctx.options.namespaces.is_empty() {
        return std::future::pending().await;
    }
    loop {
        let clusters = report::<ChronikCluster>(&ctx).await;
        let topics = report::<ChronikTopic>(&ctx).await;
        let users = report::<ChronikUser>(&ctx).await;
        let links = report::<ChronikLink>(&ctx).await;
        // An installation with its own RBAC rules may not allow this. Watched namespaces do not depend on it.
        if let Err(e) = clusters.and(topics).and(users).and(links) {
            tracing::debug!("cannot report objects outside of the watched namespaces: {e}");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn report<K: Kind>(ctx: &Context) -> Result<(), Error> {
    let now = Timestamp::now();
    for object in undecoded::<K>(&ctx.client, None).list(&ListParams::default()).await? {
        let namespace = object.namespace().unwrap_or_default();
        let is_new = object.creation_timestamp().is_none_or(|at| now.duration_since(at.0) < GRACE);
        if is_new || !conditions_of(&object).is_empty() || ctx.options.namespaces.contains(&namespace) {
            continue;
        }
        let conditions =
            not_watched(&ctx.options.namespaces, &namespace, object.meta().generation, Time(now));
        let patch = json!({"metadata": {"uid": object.uid()}, "status": {"conditions": conditions}});
        let api = undecoded::<K>(&ctx.client, Some(&namespace));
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
