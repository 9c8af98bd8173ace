//! The operator's Prometheus metrics.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_threads::lock;
use kube::ResourceExt;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use crate::crd::{ChronikCluster, ChronikTopic, conditions};
use crate::restart_cause::Cause;

type Labels = Vec<(&'static str, &'static str)>;

/// Upper bounds of `reconcile_seconds`.
const SECONDS: [f64; 10] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Every metric of the operator.
pub struct Metrics {
    registry: Mutex<Registry>,
    leader: Gauge,
    reconciles: Family<Labels, Counter>,
    reconcile_seconds: Family<Labels, Histogram>,
    clusters: Family<Labels, Gauge>,
    cluster_conditions: Family<[(&'static str, String); 3], Gauge>,
    topics: Family<Labels, Gauge>,
    unready_topics: Family<[(&'static str, String); 4], Gauge>,
    users: Family<Labels, Gauge>,
    links: Family<Labels, Gauge>,
    broker_calls: Family<Labels, Counter>,
    pods_deleted: Family<Labels, Counter>,
    watch_failures: Family<[(&'static str, String); 1], Counter>,
}

impl Default for Metrics {
    fn default() -> Self {
        let metrics = Metrics {
            registry: Mutex::new(Registry::with_prefix("chronik_operator")),
            leader: Gauge::default(),
            reconciles: Family::default(),
            reconcile_seconds: Family::new_with_constructor(|| Histogram::new(SECONDS)),
            clusters: Family::default(),
            cluster_conditions: Family::default(),
            topics: Family::default(),
            unready_topics: Family::default(),
            users: Family::default(),
            links: Family::default(),
            broker_calls: Family::default(),
            pods_deleted: Family::default(),
            watch_failures: Family::default(),
        };
        metrics.register();
        metrics
    }
}

impl Metrics {
    fn register(&self) {
        let mut registry = lock(&self.registry);
        // Create all series with 0: `increase()` would miss the first deletion otherwise.
        for cause in Cause::ALL {
            drop(self.pods_deleted.get_or_create(&vec![("reason", cause.label())]));
        }
        let build = Info::new(vec![("version", env!("CARGO_PKG_VERSION")), ("commit", crate::COMMIT)]);
        registry.register("build", "The version of this operator", build);
        registry.register("leader", "Whether this process is the leader", self.leader.clone());
        registry.register("reconciles", "Reconciles by kind and result", self.reconciles.clone());
        registry.register("reconcile_seconds", "Duration of reconciles", self.reconcile_seconds.clone());
        registry.register("clusters", "ChronikCluster objects by state", self.clusters.clone());
        let help = "Whether a condition of a ChronikCluster is true";
        registry.register("cluster_condition", help, self.cluster_conditions.clone());
        registry.register("topics", "ChronikTopic objects by state", self.topics.clone());
        let help = "1 for each ChronikTopic that is not ready, with the reason";
        registry.register("topic_not_ready", help, self.unready_topics.clone());
        registry.register("users", "ChronikUser objects by state", self.users.clone());
        registry.register("links", "ChronikLink objects by state", self.links.clone());
        registry.register("broker_calls", "Calls to brokers by result", self.broker_calls.clone());
        registry.register("pods_deleted", "Brokers' pods deleted, by reason", self.pods_deleted.clone());
        registry.register(
            "watch_failures",
            "Failed watches of objects, by kind",
            self.watch_failures.clone(),
        );
    }

    /// Only the leader knows the state of objects, so the others report none.
    pub fn set_leader(&self, is_leader: bool) {
        self.leader.set(i64::from(is_leader));
        if !is_leader {
            self.cluster_conditions.clear();
            self.unready_topics.clear();
            for objects in [&self.clusters, &self.topics, &self.users, &self.links] {
                objects.clear();
            }
        }
    }

    /// Counts a reconcile. `kind` is `cluster`, `topic`, `user` or `link`; `result` is `ok`, `waiting` or `error`.
    pub fn reconciled(&self, kind: &'static str, result: &'static str, took: Duration) {
        self.reconciles.get_or_create(&vec![("kind", kind), ("result", result)]).inc();
        self.reconcile_seconds.get_or_create(&vec![("kind", kind)]).observe(took.as_secs_f64());
    }

    /// Publishes the state of these clusters, and forgets all others.
    pub fn clusters(&self, clusters: impl Iterator<Item = Arc<ChronikCluster>>) {
        // A scrape in between would miss a series, and its alert's `for` period would start again.
        let _registry = lock(&self.registry);
        self.cluster_conditions.clear();

        let mut ready = 0;
        let mut not_ready = 0;
        for cluster in clusters {
            let all = cluster.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
            // Until a broker has responded, it is unknown whether a cluster is redundant.
            let redundant = all.iter().find(|condition| condition.type_ == "Redundant").map(|_| "Redundant");
            for condition in ["Ready", "Available", "Degraded"].into_iter().chain(redundant) {
                // Prometheus sets the label `namespace` to the operator's namespace, so the cluster's needs another label.
                let labels = [
                    ("cluster_namespace", cluster.namespace().unwrap_or_default()),
                    ("broker_cluster", cluster.name_any()),
                    ("condition", condition.to_string()),
                ];
                self.cluster_conditions
                    .get_or_create(&labels)
                    .set(i64::from(conditions::is_true(all, condition)));
            }
            if conditions::is_true(all, "Ready") {
                ready += 1;
            } else {
                not_ready += 1;
            }
        }

        self.clusters.get_or_create(&vec![("state", "ready")]).set(ready);
        self.clusters.get_or_create(&vec![("state", "not_ready")]).set(not_ready);
    }

    pub fn topics(&self, ready: i64, not_ready: i64) {
        self.topics.get_or_create(&vec![("state", "ready")]).set(ready);
        self.topics.get_or_create(&vec![("state", "not_ready")]).set(not_ready);
    }

    /// Publishes which of these topics are not ready, and forgets all others.
    pub fn unready_topics(&self, topics: &[Arc<ChronikTopic>]) {
        // A scrape in between would miss a series.
        let _registry = lock(&self.registry);
        self.unready_topics.clear();
        for topic in topics {
            let mut all = topic.status.iter().flat_map(|status| &status.conditions);
            let ready = all.find(|condition| condition.type_ == "Ready");
            if ready.is_some_and(|ready| ready.status == "True") {
                continue;
            }
            let labels = [
                ("cluster_namespace", topic.namespace().unwrap_or_default()),
                ("broker_cluster", topic.spec.cluster_ref.name.clone()),
                ("name", topic.name_any()),
                ("reason", ready.map_or("Unknown", |ready| &ready.reason).to_string()),
            ];
            self.unready_topics.get_or_create(&labels).set(1);
        }
    }

    pub fn users(&self, ready: i64, not_ready: i64) {
        self.users.get_or_create(&vec![("state", "ready")]).set(ready);
        self.users.get_or_create(&vec![("state", "not_ready")]).set(not_ready);
    }

    pub fn links(&self, ready: i64, not_ready: i64) {
        self.links.get_or_create(&vec![("state", "ready")]).set(ready);
        self.links.get_or_create(&vec![("state", "not_ready")]).set(not_ready);
    }

    /// Counts a call to a broker. `result` is `ok`, `refused` or `unreachable`.
    pub fn broker_call(&self, call: &'static str, result: &'static str) {
        self.broker_calls.get_or_create(&vec![("call", call), ("result", result)]).inc();
    }

    /// Counts a deleted pod. `reason` is `config`, `image`, `requested`, `broken` or `evicted`.
    pub fn pod_deleted(&self, reason: &'static str) {
        self.pods_deleted.get_or_create(&vec![("reason", reason)]).inc();
    }

    /// `kind` is that of Kubernetes, such as `ChronikTopic`.
    pub fn watch_failed(&self, kind: &str) {
        self.watch_failures.get_or_create(&[("kind", kind.to_string())]).inc();
    }

    /// All metrics in the OpenMetrics text format.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        let registry = lock(&self.registry);
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(name: &str, condition: &str) -> Arc<ChronikCluster> {
        let mut cluster: ChronikCluster =
            serde_yaml::from_str(include_str!("../../examples/cluster.yaml")).unwrap();
        (cluster.metadata.name, cluster.metadata.namespace) = (Some(name.into()), Some("shop".into()));
        let condition = serde_json::json!({
            "type": condition, "status": "True", "reason": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"
        });
        cluster.status.get_or_insert_default().conditions = vec![serde_json::from_value(condition).unwrap()];
        Arc::new(cluster)
    }

    fn topic(name: &str, ready: &str) -> Arc<ChronikTopic> {
        let condition = serde_json::json!({
            "type": "Ready", "status": ready, "reason": "Refused", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"
        });
        let topic = serde_json::json!({
            "metadata": {"name": name, "namespace": "shop"},
            "spec": {"clusterRef": {"name": "a"}, "partitions": 1},
            "status": {"conditions": [condition]},
        });
        Arc::new(serde_json::from_value(topic).unwrap())
    }

    #[test]
    fn metrics_have_their_documented_names() {
        let metrics = Metrics::default();
        metrics.set_leader(true);
        metrics.reconciled("cluster", "ok", Duration::from_millis(30));
        metrics.clusters([cluster("deleted", "Degraded")].into_iter());
        metrics
            .clusters([cluster("a", "Ready"), cluster("b", "Ready"), cluster("c", "Degraded")].into_iter());
        metrics.topics(5, 0);
        metrics.unready_topics(&[topic("deleted", "False")]);
        metrics.unready_topics(&[topic("orders", "True"), topic("payments", "False")]);
        metrics.broker_call("identity", "ok");
        metrics.pod_deleted("config");
        metrics.watch_failed("ChronikTopic");
        let text = metrics.encode().unwrap();
        for line in [
            "chronik_operator_leader 1",
            "chronik_operator_reconciles_total{kind=\"cluster\",result=\"ok\"} 1",
            "chronik_operator_reconcile_seconds_bucket{le=\"0.05\",kind=\"cluster\"} 1",
            "chronik_operator_clusters{state=\"ready\"} 2",
            "chronik_operator_clusters{state=\"not_ready\"} 1",
            r#"chronik_operator_cluster_condition{cluster_namespace="shop",broker_cluster="a",condition="Degraded"} 0"#,
            r#"chronik_operator_cluster_condition{cluster_namespace="shop",broker_cluster="c",condition="Degraded"} 1"#,
            r#"chronik_operator_cluster_condition{cluster_namespace="shop",broker_cluster="c",condition="Available"} 0"#,
            "chronik_operator_topics{state=\"ready\"} 5",
            r#"chronik_operator_topic_not_ready{cluster_namespace="shop",broker_cluster="a",name="payments",reason="Refused"} 1"#,
            "chronik_operator_broker_calls_total{call=\"identity\",result=\"ok\"} 1",
            "chronik_operator_pods_deleted_total{reason=\"config\"} 1",
            "chronik_operator_watch_failures_total{kind=\"ChronikTopic\"} 1",
            "chronik_operator_build_info{version=",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert!(
            ["\"deleted\"", "\"orders\"", "Redundant"].iter().all(|absent| !text.contains(absent)),
            "{text}"
        );
        metrics.clusters([cluster("a", "Redundant")].into_iter());
        assert!(metrics.encode().unwrap().contains(r#"broker_cluster="a",condition="Redundant"} 1"#));

        metrics.set_leader(false);
        let text = metrics.encode().unwrap();
        assert!(!text.contains("broker_cluster=") && !text.contains("state="), "{text}");
    }
}
