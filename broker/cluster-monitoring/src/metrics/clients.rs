//! The metrics that clients push (KIP-714), in the format of Prometheus.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use chronik_base_protocol::ids::kafka_text;
use chronik_base_threads::lock;
use chronik_logic_data::telemetry::otlp::TOTAL;
use chronik_logic_data::telemetry::{Client, Clients, Pushed, Series};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;

/// The metrics that clients are asked to push, and the values that they have pushed.
#[derive(Debug)]
pub struct ClientMetrics {
    clients: Mutex<Clients>,
    /// One push is read at a time, which limits the memory.
    pub reading: Semaphore,
    /// Values that were left out.
    pub dropped: Counter,
}

type Labels<'a> = Vec<(&'a str, &'a str)>;

impl ClientMetrics {
    pub(super) fn register(registry: &mut Registry) -> ClientMetrics {
        let dropped = Counter::default();
        registry.register(
            "client_metrics_dropped",
            "Values pushed by clients that were left out: of an unsupported kind, or for lack of memory",
            dropped.clone(),
        );
        ClientMetrics { clients: Mutex::default(), reading: Semaphore::new(1), dropped }
    }

    pub fn lock(&self) -> MutexGuard<'_, Clients> {
        lock(&self.clients)
    }

    /// Adds the metrics of all clients to `text`.
    pub(super) fn encode(&self, text: &mut String) -> fmt::Result {
        let pushed = self.lock().pushed(chronik_base_clock::steady_ms());
        // These names come from the clients, and do not have the prefix of the broker's own.
        let mut registry = Registry::default();
        registry.register_collector(Box::new(AllPushed(pushed)));
        encode_registry(text, &registry)
    }
}

#[derive(Debug)]
struct AllPushed(Vec<Pushed>);

impl Collector for AllPushed {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        let ids: Vec<String> = self.0.iter().map(|pushed| kafka_text(pushed.client.instance_id)).collect();
        self.encode_clients(&mut encoder, &ids)?;
        self.encode_values(&mut encoder, &ids)
    }
}

impl AllPushed {
    /// One series for each client, with its software and its address. `ids` are the clients' instance ids.
    fn encode_clients(&self, encoder: &mut DescriptorEncoder<'_>, ids: &[String]) -> fmt::Result {
        let help = "A client whose metrics are listed here.";
        let mut info = encoder.encode_descriptor("chronik_client", help, None, MetricType::Info)?;
        for (Pushed { client, .. }, id) in self.0.iter().zip(ids) {
            let (name, version) =
                client.software.as_ref().map_or(("", ""), |(name, version)| (name, version));
            let mut labels = of_client(client, id).to_vec();
            labels.extend([("software", name), ("version", version), ("address", &client.address)]);
            info.encode_info(&labels)?;
        }
        Ok(())
    }

    /// The values that the clients have pushed. The format wants all series of one name together.
    fn encode_values(&self, encoder: &mut DescriptorEncoder<'_>, ids: &[String]) -> fmt::Result {
        let mut by_name: BTreeMap<&str, Vec<(Labels<'_>, f64)>> = BTreeMap::new();
        for (Pushed { client, values }, id) in self.0.iter().zip(ids) {
            for (Series { name, labels }, value) in values.iter() {
                let mut all = of_client(client, id).to_vec();
                let own = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                all.extend(own.filter(|(name, _)| *name != CLIENT_ID && *name != INSTANCE_ID));
                by_name.entry(name).or_default().push((all, *value));
            }
        }

        for (name, series) in &by_name {
            // A counter's family has the name without the suffix, unless a gauge has that name.
            let counter = name.strip_suffix(TOTAL).filter(|family| !by_name.contains_key(family));
            let kind = if counter.is_some() { MetricType::Counter } else { MetricType::Gauge };
            let help = "Pushed by clients.";
            let mut family = encoder.encode_descriptor(counter.unwrap_or(name), help, None, kind)?;
            for (labels, value) in series {
                let mut one = family.encode_family(labels)?;
                match counter {
                    Some(_) => one.encode_counter::<Labels<'_>, f64, f64>(value, None)?,
                    None => one.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

const CLIENT_ID: &str = "client_id";
const INSTANCE_ID: &str = "client_instance_id";

/// The labels of everything that a client has pushed.
fn of_client<'a>(client: &'a Client, instance_id: &'a str) -> [(&'a str, &'a str); 2] {
    [(CLIENT_ID, client.client_id.as_deref().unwrap_or_default()), (INSTANCE_ID, instance_id)]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_base_protocol::ids::Uuid;

    use super::*;

    #[test]
    fn series_are_grouped_by_name() {
        let series = |name: &str, labels: &[(&str, &str)]| Series {
            name: name.to_string(),
            labels: labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        };
        let pushed = |id: u128, values: &[(Series, f64)]| Pushed {
            client: Arc::new(Client {
                instance_id: Uuid::from_u128(id),
                client_id: Some(format!("c{id}")),
                software: None,
                address: "::1".to_string(),
                port: 1,
            }),
            values: Arc::new(values.iter().cloned().collect()),
        };
        let all = vec![
            pushed(
                2,
                &[
                    (series("lag", &[("client_id", "x"), ("topic", "a\"b")]), 1.5),
                    (series("sent_total", &[]), 7.0),
                ],
            ),
            pushed(3, &[(series("lag", &[]), 2.0), (series("lag_total", &[]), 3.0)]),
        ];
        let mut registry = Registry::default();
        registry.register_collector(Box::new(AllPushed(all)));
        let mut text = String::new();
        encode_registry(&mut text, &registry).unwrap();
        let (two, three) = (
            r#"client_id="c2",client_instance_id="AAAAAAAAAAAAAAAAAAAAAg""#,
            r#"client_id="c3",client_instance_id="AAAAAAAAAAAAAAAAAAAAAw""#,
        );
        let expected = format!(
            r#"# HELP chronik_client A client whose metrics are listed here.
# TYPE chronik_client info
chronik_client_info{{{two},software="",version="",address="::1"}} 1
chronik_client_info{{{three},software="",version="",address="::1"}} 1
# HELP lag Pushed by clients.
# TYPE lag gauge
lag{{{two},topic="a\"b"}} 1.5
lag{{{three}}} 2.0
# HELP lag_total Pushed by clients.
# TYPE lag_total gauge
lag_total{{{three}}} 3.0
# HELP sent Pushed by clients.
# TYPE sent counter
sent_total{{{two}}} 7.0
"#
        );
        assert_eq!(text, expected);
    }
}
