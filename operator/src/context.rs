//! What all reconciliations share: the Kubernetes client, the command line options, metrics and Events.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::PatchParams;
use kube::core::NamespaceResourceScope;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client, Resource};

use crate::crd::FIELD_MANAGER;
use crate::metrics::Metrics;

/// The name of this controller in Events.
pub const REPORTER: &str = "chronik-operator";
/// The maximum length of an Event's note in Kubernetes, in bytes.
const NOTE_BYTES_MAX: usize = 1024;

/// The options that the operator was started with.
#[derive(Clone, Debug)]
pub struct Options {
    /// The namespaces that the operator watches. Empty: all of them.
    pub namespaces: Vec<String>,
    /// The broker image of clusters that do not set one.
    pub broker_image: String,
    /// The DNS domain of the Kubernetes cluster.
    pub cluster_domain: String,
    /// The interval at which an object is reconciled if nothing changes.
    pub resync: Duration,
    /// The name of this replica: that of its pod.
    pub identity: String,
    /// The operator's own namespace. Its pods may reach the brokers' admin port.
    pub operator_namespace: String,
    /// Whether the first address of a pod is one of IPv6. The kubelet and the operator reach brokers at that address.
    pub pods_use_ipv6: bool,
}

/// Shared by all reconciliations.
pub struct Context {
    pub client: Client,
    pub options: Options,
    pub metrics: Arc<Metrics>,
    recorder: Recorder,
}

impl Context {
    pub fn new(client: Client, options: Options, metrics: Arc<Metrics>) -> Context {
        let reporter =
            Reporter { controller: REPORTER.to_string(), instance: Some(options.identity.clone()) };
        let recorder = Recorder::new(client.clone(), reporter);
        Context { client, options, metrics, recorder }
    }

    /// Records an Event for an object, and logs it. A failure is only logged, unless the namespace is being deleted.
    pub async fn event(&self, on: &ObjectReference, kind: EventType, reason: &str, note: impl Into<String>) {
        let note = truncate(note.into(), NOTE_BYTES_MAX);
        let name = on.name.as_deref().unwrap_or_default();
        let namespace = on.namespace.as_deref().unwrap_or_default();
        tracing::info!(object = format_args!("{namespace}/{name}"), reason, "{note}");
        // The recorder merges Events with the same action and reason, and keeps the first note. The hash in the action
        // keeps Events with different notes apart.
        let action = format!("{reason}-{:016x}", fnv(note.as_bytes()));
        let event =
            Event { type_: kind, reason: reason.to_string(), note: Some(note), action, secondary: None };
        if let Err(e) = self.recorder.publish(&event, on).await
            && !e.to_string().contains("because it is being terminated")
        {
            tracing::warn!(
                object = format_args!("{namespace}/{name}"),
                reason,
                "cannot record the Event: {e}"
            );
        }
    }
}

/// The objects of one namespace, or of all.
pub fn scoped<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

/// The parameters of a merge patch or JSON patch, with the operator as field manager.
pub fn merge_params() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.to_string()), ..PatchParams::default() }
}

/// Truncates a text to a maximum number of bytes.
pub fn truncate(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let mut end = bytes_max.saturating_sub(3);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        text.push_str("...");
    }
    text
}

/// 64-bit FNV-1a. The hashes are stored in objects, so they must be the same on every machine and in every version.
pub fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_truncated_between_characters() {
        assert_eq!(truncate("short".to_string(), 10), "short");
        assert_eq!(truncate("a".repeat(20), 10), "aaaaaaa...");
        assert_eq!(truncate("ü".repeat(20), 10), "üüü...");
    }

    #[test]
    fn the_hash_is_fnv_1a() {
        assert_eq!(fnv(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
