//! Reads objects from the Kubernetes API as plain JSON, as a user sees them.

use anyhow::{Context, Result, bail};
use kube::api::{GetParams, ListParams, PostParams};
use kube::core::Request;
use serde_json::Value;

/// A client for the Kubernetes API.
#[derive(Clone)]
pub struct Api {
    client: kube::Client,
}

/// The URL path of the objects of a kind.
fn path(kind: &str, namespace: &str) -> Result<String> {
    let (group, plural, namespaced) = match kind {
        "pod" => ("api/v1", "pods", true),
        "pvc" => ("api/v1", "persistentvolumeclaims", true),
        "service" => ("api/v1", "services", true),
        "serviceaccount" => ("api/v1", "serviceaccounts", true),
        "secret" => ("api/v1", "secrets", true),
        "configmap" => ("api/v1", "configmaps", true),
        "event" => ("api/v1", "events", true),
        "namespace" => ("api/v1", "namespaces", false),
        "node" => ("api/v1", "nodes", false),
        "pv" => ("api/v1", "persistentvolumes", false),
        "statefulset" => ("apis/apps/v1", "statefulsets", true),
        "daemonset" => ("apis/apps/v1", "daemonsets", true),
        "deployment" => ("apis/apps/v1", "deployments", true),
        "pdb" => ("apis/policy/v1", "poddisruptionbudgets", true),
        "lease" => ("apis/coordination.k8s.io/v1", "leases", true),
        "crd" => ("apis/apiextensions.k8s.io/v1", "customresourcedefinitions", false),
        "chronikcluster" => ("apis/chronik.io/v1alpha1", "chronikclusters", true),
        "chroniktopic" => ("apis/chronik.io/v1alpha1", "chroniktopics", true),
        "chroniklink" => ("apis/chronik.io/v1alpha1", "chroniklinks", true),
        "chronikuser" => ("apis/chronik.io/v1alpha1", "chronikusers", true),
        other => bail!("unknown kind {other}"),
    };
    Ok(match namespaced {
        true => format!("/{group}/namespaces/{namespace}/{plural}"),
        false => format!("/{group}/{plural}"),
    })
}

impl Api {
    /// Connects according to `KUBECONFIG`.
    pub async fn connect() -> Result<Api> {
        let mut config = kube::Config::infer().await?;
        // No proxy can reach the namespaces of the test.
        config.proxy_url = None;
        let client = kube::Client::try_from(config).context("cannot connect to the Kubernetes API")?;
        Ok(Api { client })
    }

    /// An object; `None` if it does not exist.
    pub async fn find(&self, kind: &str, namespace: &str, name: &str) -> Result<Option<Value>> {
        let request = Request::new(path(kind, namespace)?).get(name, &GetParams::default())?;
        match self.client.request::<Value>(request).await {
            Ok(object) => Ok(Some(object)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error).with_context(|| format!("reading {kind} {namespace}/{name}")),
        }
    }

    /// An object that must exist.
    pub async fn get(&self, kind: &str, namespace: &str, name: &str) -> Result<Value> {
        let found = self.find(kind, namespace, name).await?;
        found.with_context(|| format!("{kind} {namespace}/{name} does not exist"))
    }

    /// Creates an object without a namespace. For thousands of them, kubectl is too slow.
    pub async fn create(&self, kind: &str, object: &Value) -> Result<()> {
        let request =
            Request::new(path(kind, "")?).create(&PostParams::default(), serde_json::to_vec(object)?)?;
        self.client.request_text(request).await.map(drop).with_context(|| format!("creating a {kind}"))
    }

    /// All objects of a kind, or those with a label (`name=value`).
    pub async fn list(&self, kind: &str, namespace: &str, label: Option<&str>) -> Result<Vec<Value>> {
        let params = ListParams { label_selector: label.map(str::to_owned), ..ListParams::default() };
        let request = Request::new(path(kind, namespace)?).list(&params)?;
        let mut list = self
            .client
            .request::<Value>(request)
            .await
            .with_context(|| format!("listing {kind} in {namespace}"))?;
        match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            _ => bail!("the list of {kind} has no items"),
        }
    }
}

/// A string in an object, by its JSON pointer; empty if it does not exist.
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// A number in an object, by its JSON pointer; 0 if it does not exist.
pub fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

/// A list in an object, by its JSON pointer; empty if it does not exist.
pub fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A status condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// True, False or Unknown; empty if the condition does not exist.
    pub status: String,
    pub reason: String,
    pub message: String,
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.status.is_empty() {
            true => write!(f, "not set yet"),
            false => write!(f, "{} {} ({})", self.status, self.reason, self.message),
        }
    }
}

/// A condition of an object. A condition for an older generation of the object is ignored.
pub fn condition(object: &Value, kind: &str) -> Condition {
    let all = object.pointer("/status/conditions").and_then(Value::as_array);
    let found = all.into_iter().flatten().find(|condition| text(condition, "/type") == kind);
    let Some(found) = found else { return Condition::default() };
    let observed = found.get("observedGeneration").and_then(Value::as_i64);
    if observed.is_some_and(|observed| observed < number(object, "/metadata/generation")) {
        return Condition::default();
    }
    let of = |field: &str| text(found, field).to_owned();
    Condition { status: of("/status"), reason: of("/reason"), message: of("/message") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_for_an_older_generation_are_ignored() {
        let mut object = json!({
            "metadata": {"generation": 2},
            "status": {"conditions": [
                {"type": "Ready", "status": "True", "reason": "Ready", "message": "", "observedGeneration": 1},
            ]},
        });
        assert_eq!(condition(&object, "Ready").status, "");
        object["metadata"]["generation"] = json!(1);
        assert_eq!(condition(&object, "Ready").status, "True");
        assert_eq!(condition(&object, "Available"), Condition::default());
    }
}
