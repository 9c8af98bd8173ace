//! GetTelemetrySubscriptions (71) and PushTelemetry (72): clients push their metrics (KIP-714), and the broker serves
//! them with its own.

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::compression::decompress_up_to;
use chronik_base_protocol::ids::Uuid;
use chronik_cluster_coordinators::group::host_of;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::telemetry::{Client, Push, Readings, otlp};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse,
};

use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const GET: Api =
    Api { key: ApiKey::GetTelemetrySubscriptions, min: 0, max: 0, serve: crate::api::Serve::Call(get) };
pub const PUSH: Api =
    Api { key: ApiKey::PushTelemetry, min: 0, max: 0, serve: crate::api::Serve::Call(push) };

/// zstd, lz4, gzip and snappy, in Kafka's order. Clients use the first one that they have.
const COMPRESSION_TYPES: [i8; 4] = [4, 3, 1, 2];
const UNCOMPRESSED: i8 = 0;
/// The maximum memory for the metrics of one client.
const CLIENT_BYTES_MAX: usize = 1 << 20;

fn get(mut request: Request) -> Result<Reply, Close> {
    let body: GetTelemetrySubscriptionsRequest = request.decode()?;
    let id = body.client_instance_id;
    let client = client(&request, if id.is_nil() { Uuid::new_v4() } else { id });
    let instance_id = client.instance_id;
    let image = request.broker.metadata.image();
    let subscription = request.broker.metrics.clients.lock().ask(steady_ms(), &image, client);

    let response = GetTelemetrySubscriptionsResponse::default();
    let response = match subscription {
        Ok(assignment) => response
            .with_client_instance_id(instance_id)
            .with_subscription_id(assignment.subscription_id)
            .with_accepted_compression_types(COMPRESSION_TYPES.to_vec())
            .with_push_interval_ms(assignment.interval_ms)
            .with_telemetry_max_bytes(bytes_max(&request.broker))
            // Prometheus' counters are cumulative, too.
            .with_delta_temporality(false)
            .with_requested_metrics(assignment.metrics.into_iter().map(text).collect()),
        Err(e) => response.with_error_code(e.code()),
    };
    request.broker.metrics.error(GET.key as i16, response.error_code);
    request.reply(&response)
}

fn push(mut request: Request) -> Result<Reply, Close> {
    let body: PushTelemetryRequest = request.decode()?;
    let client = client(&request, body.client_instance_id);
    let broker = request.broker.clone();
    request.later(async move {
        let code = receive(&broker, client, body).await.err().map_or(0, |e| e.code());
        broker.metrics.error(PUSH.key as i16, code);
        PushTelemetryResponse::default().with_error_code(code)
    })
}

/// Checks a push against the subscription of its client, and stores its metrics.
async fn receive(broker: &Broker, client: Client, body: PushTelemetryRequest) -> Result<(), ResponseError> {
    let clients = &broker.metrics.clients;
    let bytes_max = u64::try_from(bytes_max(broker)).unwrap_or_default();
    let codec = body.compression_type;
    let data = body.metrics;

    let push = Push {
        subscription_id: body.subscription_id,
        terminating: body.terminating,
        known_compression: codec == UNCOMPRESSED || COMPRESSION_TYPES.contains(&codec),
        too_large: data.len() as u64 > bytes_max,
    };
    let id = client.instance_id;
    clients.lock().push(steady_ms(), &broker.metadata.image(), client, push)?;
    if data.is_empty() {
        return Ok(());
    }

    let _turn = clients.reading.acquire().await;
    let reading = tokio::task::spawn_blocking(move || decode(&data, codec, bytes_max));
    let readings = reading.await.map_err(|_| ResponseError::UnknownServerError)?.inspect_err(|e| {
        tracing::info!("rejected the telemetry metrics of client instance {id}: {e}");
    })?;

    let dropped_in_decoding = readings.dropped;
    let dropped_in_storing = clients.lock().store(id, readings);
    clients.dropped.inc_by(dropped_in_decoding + dropped_in_storing);
    Ok(())
}

/// As in Kafka, `bytes_max` also applies to the decompressed size.
fn decode(compressed: &Bytes, codec: i8, bytes_max: u64) -> Result<Readings, ResponseError> {
    let data = decompress_up_to(bytes_max, codec.into(), compressed).map_err(|e| match e.kind() {
        std::io::ErrorKind::FileTooLarge => ResponseError::TelemetryTooLarge,
        _ => ResponseError::InvalidRecord,
    })?;
    otlp::read(&data, CLIENT_BYTES_MAX).map_err(|_| ResponseError::InvalidRecord)
}

fn client(request: &Request, instance_id: Uuid) -> Client {
    let peer = request.conn.peer;
    let software = request.conn.software.get();
    Client {
        instance_id,
        client_id: request.head.client_id.as_ref().map(|id| id.to_string()),
        software: software.map(|(name, version)| (name.to_string(), version.to_string())),
        address: host_of(peer.ip()).trim_start_matches('/').to_string(),
        port: peer.port(),
    }
}

/// The limit for the metrics of one push.
fn bytes_max(broker: &Broker) -> i32 {
    settings::TELEMETRY_MAX_BYTES.get(&broker.metadata.image())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_base_protocol::compression::Codec;

    use super::*;
    use crate::api::testing::Fixture;

    const CLIENT_METRICS: i8 = 16;

    async fn ask(fixture: &Fixture, id: Uuid) -> GetTelemetrySubscriptionsResponse {
        fixture.call(0, &GetTelemetrySubscriptionsRequest::default().with_client_instance_id(id)).await
    }

    /// The gauge `org.apache.kafka.lag` with the value 2.5, in OTLP.
    fn lag() -> Vec<u8> {
        let field = |number: u8, value: &[u8]| [&[number << 3 | 2, value.len() as u8], value].concat();
        let point = [&[4 << 3 | 1], &2.5_f64.to_le_bytes()[..]].concat();
        let metric = [field(1, b"org.apache.kafka.lag"), field(5, &field(1, &point))].concat();
        field(1, &field(2, &field(2, &metric)))
    }

    #[tokio::test]
    async fn without_a_subscription_no_metrics_are_requested() {
        let fixture = Fixture::with(&[("telemetry.max.bytes", "5000")]).await;
        let response = ask(&fixture, Uuid::nil()).await;
        assert_eq!((response.error_code, response.requested_metrics.len()), (0, 0));
        assert!(!response.client_instance_id.is_nil() && response.push_interval_ms == 300_000);
        assert_eq!(
            (response.telemetry_max_bytes, response.accepted_compression_types),
            (5000, vec![4, 3, 1, 2])
        );
        assert!(!fixture.broker.metrics.encode().unwrap().contains("chronik_client_info"));
    }

    #[tokio::test]
    async fn pushed_metrics_are_served() {
        let fixture = Fixture::new().await;
        fixture.alter_config(CLIENT_METRICS, "m", "metrics", Some("org.apache.kafka.")).await;
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let subscription = ask(&fixture, Uuid::nil()).await;
            assert_eq!(subscription.requested_metrics, [text("org.apache.kafka.")]);
            let id = subscription.client_instance_id;
            let request = PushTelemetryRequest::default()
                .with_client_instance_id(id)
                .with_subscription_id(subscription.subscription_id)
                .with_compression_type(codec as i8)
                .with_metrics(codec.compress(&lag()).unwrap().into());
            let response: PushTelemetryResponse = fixture.call(0, &request).await;
            assert_eq!(response.error_code, 0, "{codec:?}");
            let served = fixture.broker.metrics.encode().unwrap();
            let id = chronik_base_protocol::ids::kafka_text(id);
            let line = format!("org_apache_kafka_lag{{client_id=\"\",client_instance_id=\"{id}\"}} 2.5\n");
            assert!(served.contains(&line) && served.ends_with("\n# EOF\n"), "{served}");
            assert!(served.contains("chronik_client_info{"));
        }
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        fixture.alter_config(CLIENT_METRICS, "m", "metrics", Some("*")).await;
        let zeros = vec![0; (1 << 20) + 1];
        let packed = Codec::Zstd.compress(&zeros).unwrap();
        let cases: [(i32, i8, Bytes, i16); 6] = [
            (1, 0, Bytes::new(), 117),
            (0, 9, Bytes::new(), 76),
            (0, 0, zeros.into(), 118),
            (0, 4, packed.into(), 118),
            (0, 4, Bytes::from_static(b"not compressed"), 87),
            (0, 0, Bytes::from_static(b"not OTLP"), 87),
        ];
        for (other_subscription, codec, metrics, code) in cases {
            let subscription = ask(&fixture, Uuid::nil()).await;
            let request = PushTelemetryRequest::default()
                .with_client_instance_id(subscription.client_instance_id)
                .with_subscription_id(subscription.subscription_id ^ other_subscription)
                .with_compression_type(codec)
                .with_metrics(metrics);
            let response: PushTelemetryResponse = fixture.call(0, &request).await;
            assert_eq!(response.error_code, code);
            // Once more is too early; asking is, too, unless the error tells the client to.
            let again: PushTelemetryResponse = fixture.call(0, &request).await;
            assert_eq!(again.error_code, 89);
            let subscription = ask(&fixture, subscription.client_instance_id).await;
            assert_eq!(subscription.error_code, if [117, 76].contains(&code) { 0 } else { 89 });
        }
        let reserved: PushTelemetryResponse = fixture.call(0, &PushTelemetryRequest::default()).await;
        assert_eq!(reserved.error_code, 42);
    }
}
