use chronik_base_net::http::{CONNECTIONS_MAX, HEAD_BYTES_MAX};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

async fn start(token_file: Option<std::path::PathBuf>) -> (SocketAddr, Arc<Admin>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let admin = Arc::new(Admin {
        tls: None,
        audit: AuditLog::default(),
        health: Arc::new(Health::new()),
        metrics: Arc::new(Metrics::new([(0, "Produce")])),
        access: Access { token_file, bound_to_loopback: true, ..Access::default() },
        broker: OnceLock::new(),
    });
    tokio::spawn(serve(listener, admin.clone(), std::future::pending()));
    (address, admin)
}

/// Sends one request and returns the whole response.
async fn ask(address: SocketAddr, head: &str) -> String {
    send(address, &format!("{head}\r\nHost: localhost\r\n\r\n")).await
}

async fn check(address: SocketAddr, configuration: &str) -> String {
    let length = configuration.len();
    let head = format!("POST /v1/config/check HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}");
    send(address, &format!("{head}\r\n\r\n{configuration}")).await
}

async fn send(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may reject a large body and close the connection before all of it is written.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn health_checks_report_reasons() {
    let (address, admin) = start(None).await;
    assert!(ask(address, "GET /livez HTTP/1.1").await.starts_with("HTTP/1.1 200"));
    admin.health.unmet("log-recovered", "3 of 8 WAL files read");
    let answer = ask(address, "GET /readyz HTTP/1.1").await;
    assert!(
        answer.starts_with("HTTP/1.1 503") && answer.contains("log-recovered: 3 of 8 WAL files read"),
        "{answer}"
    );
    Health::CONDITIONS.iter().for_each(|c| admin.health.met(c));
    let answer = ask(address, "GET /readyz HTTP/1.1").await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("\"ready\":true"), "{answer}");
    admin.health.fail("WAL write failed: EIO");
    for path in ["/livez", "/readyz"] {
        let answer = ask(address, &format!("GET {path} HTTP/1.1")).await;
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("EIO"), "{answer}");
    }
}

#[tokio::test]
async fn metrics_are_open_and_v1_is_not() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "t0ken").unwrap();
    let (address, _admin) = start(Some(token.path().into())).await;
    assert!(
        ask(address, "GET /metrics HTTP/1.1").await.contains("chronik_requests_total{api=\"Produce\"} 0")
    );
    let answer = ask(address, "GET /v1/identity HTTP/1.1").await;
    assert!(answer.starts_with("HTTP/1.1 401") && answer.contains("www-authenticate: Bearer"), "{answer}");
    let answer = ask(address, "GET /v1/identity HTTP/1.1\r\nAuthorization: Bearer t0ken").await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("starting"), "{answer}");
    assert!(ask(address, "GET /v2 HTTP/1.1").await.starts_with("HTTP/1.1 404"));
    assert!(ask(address, "POST /livez HTTP/1.1").await.starts_with("HTTP/1.1 405"));
}

#[tokio::test]
async fn the_status_page_is_open_and_its_data_is_not() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "t0ken").unwrap();
    let (address, _admin) = start(Some(token.path().into())).await;
    for path in ["/", "/page/main.js"] {
        let answer = ask(address, &format!("GET {path} HTTP/1.1")).await;
        let has_policy = answer.contains("content-security-policy: default-src 'none'; script-src 'self';");
        assert!(answer.starts_with("HTTP/1.1 200") && has_policy, "{answer}");
    }
    assert!(ask(address, "GET /v1/status HTTP/1.1").await.starts_with("HTTP/1.1 401"));
}

#[tokio::test]
async fn a_head_that_is_too_large_is_refused() {
    let (address, _admin) = start(None).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let huge = format!("GET /livez HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
    // The server may close while this is still being written.
    let _ = stream.write_all(huge.as_bytes()).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert!(!answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
    assert!(ask(address, "GET /livez HTTP/1.1").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_client_with_many_connections_displaces_only_its_own() {
    let (address, _admin) = start(None).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let (mut prober, mut idle) = (socket.connect(address).await.unwrap(), Vec::new());
    for _ in 0..CONNECTIONS_MAX {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0);
    let mut answer = String::new();
    prober.write_all(b"GET /livez HTTP/1.1\r\n\r\n").await.unwrap();
    prober.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test]
async fn identity_and_cluster_are_reported() {
    let (address, admin) = start(None).await;
    let broker = chronik_server_kafka::api::testing::Fixture::new().await.broker;
    let hash = broker.config.hash();
    assert!(admin.broker.set(broker).is_ok());
    let identity = ask(address, "GET /v1/identity HTTP/1.1").await;
    let incarnation = admin.broker.get().unwrap().metadata.image().brokers()[&BrokerId(1)].incarnation;
    let incarnation = format!("\"incarnation\":\"{incarnation}\"");
    for part in [
        "\"brokerId\":1",
        "\"clusterId\":\"test-cluster\"",
        "\"walEngine\":\"pwrite\"",
        "\"walProfile\":\"high\"",
        "\"startedAt\":\"2000-02-29T00:00:00Z\"",
        &incarnation,
        &hash,
    ] {
        assert!(identity.contains(part), "{part}: {identity}");
    }
    let cluster = ask(address, "GET /v1/cluster HTTP/1.1").await;
    for part in
        ["\"controllerId\":1", "\"fenced\":false", "\"PLAINTEXT://127.0.0.1:9092\"", "\"underReplicated\":0"]
    {
        assert!(cluster.contains(part), "{part}: {cluster}");
    }
}

#[tokio::test]
async fn restart_checks_are_made_per_broker() {
    let (address, admin) = start(None).await;
    let before = |call: &str| format!("GET /v1/brokers/{call} HTTP/1.1");
    assert!(ask(address, &before("1/pre-restart")).await.starts_with("HTTP/1.1 503"));
    let fixture = chronik_server_kafka::api::testing::Fixture::with(&[("min.insync.replicas", "2")]).await;
    fixture.create_topic("t", 2).await;
    assert!(admin.broker.set(fixture.broker.clone()).is_ok());
    let cluster = ask(address, "GET /v1/cluster HTTP/1.1").await;
    assert!(cluster.contains("\"total\":2,\"underReplicated\":0,\"underMinIsr\":0"), "{cluster}");
    assert!(cluster.contains("\"produceRefused\":null"), "{cluster}");

    let early = ask(address, &before("1/pre-restart")).await;
    assert!(early.contains("\"safe\":false") && early.contains("log-recovered: not yet"), "{early}");
    let early = ask(address, &before("1/post-restart")).await;
    assert!(early.contains("\"caughtUp\":false") && early.contains("log-recovered: not yet"), "{early}");

    Health::CONDITIONS.iter().for_each(|c| admin.health.met(c));
    let safe = ask(address, &before("1/pre-restart")).await;
    for part in [
        "HTTP/1.1 200",
        "\"brokerId\":1,\"safe\":true,\"blocking\":[],\"unavoidable\":[{\"topic\":\"t\",\"partition\":0,\"reason\":\"",
        "\"reasons\":[],\"blockingCount\":0,\"unavoidableCount\":2",
    ] {
        assert!(safe.contains(part), "{part}: {safe}");
    }
    let back = ask(address, &before("1/post-restart")).await;
    let want = "{\"brokerId\":1,\"caughtUp\":true,\"percent\":100.0,\"waitingFor\":[]}";
    assert!(back.ends_with(want), "{back}");
    assert!(ask(address, &before("1/pre-restart?with=1")).await.ends_with("\"with\":[1]}"));
    assert!(ask(address, &before("1/pre-restart?with=1,x")).await.starts_with("HTTP/1.1 400"));
    assert!(ask(address, &before("1/pre-restart?with=1,9")).await.starts_with("HTTP/1.1 404"));
    for nobody in ["9/pre-restart", "9/post-restart", "x/pre-restart", "-1/pre-restart"] {
        let answer = ask(address, &before(nobody)).await;
        assert!(answer.starts_with("HTTP/1.1 404") && answer.contains("registered"), "{answer}");
    }
}

#[tokio::test]
async fn a_configuration_can_be_checked_before_a_restart() {
    let (address, admin) = start(None).await;
    assert!(check(address, "").await.starts_with("HTTP/1.1 503"));
    let fixture = chronik_server_kafka::api::testing::Fixture::new().await;
    assert!(admin.broker.set(fixture.broker.clone()).is_ok());
    let fine = check(address, "num.partitions: 3\n").await;
    assert!(fine.ends_with("{\"errors\":[],\"valid\":true}"), "{fine}");
    let bad = check(address, "num.partitions: x\nnonsense: 1\n").await;
    assert!(bad.starts_with("HTTP/1.1 200") && bad.contains("\"valid\":false"), "{bad}");
    for key in ["unknown key \\\"nonsense\\\"", "num.partitions="] {
        assert!(bad.contains(key), "{key}: {bad}");
    }
    let many: String = (0..200).map(|n| format!("nonsense.{n}: 1\n")).collect();
    assert!(check(address, &many).await.contains("and 100 more"));
    let large = check(address, &"# comment\n".repeat(CONFIG_BYTES_MAX / 10 + 1)).await;
    assert!(large.starts_with("HTTP/1.1 413") && large.contains("262144"), "{large}");
    assert!(ask(address, "GET /v1/config/check HTTP/1.1").await.starts_with("HTTP/1.1 405"));
}

#[tokio::test]
async fn metrics_follow_changes_of_profiles() {
    use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
    use chronik_logic_controller::{Intent, incremental_alter_configs};
    use chronik_logic_data::metadata::ConfigResource;

    let (address, admin) = start(None).await;
    let fixture = chronik_server_kafka::api::testing::Fixture::new().await;
    fixture.create_topic("t", 1).await;
    assert!(admin.broker.set(fixture.broker.clone()).is_ok());
    let set = async |resource: ConfigResource, op: AlterOp, settings: &[(&str, &str)]| {
        let op = |(name, value): &(&str, &str)| {
            let (name, value) = (name.to_string(), (op == AlterOp::Set).then(|| value.to_string()));
            ConfigOp { name, op, value }
        };
        let request = [(resource, settings.iter().map(op).collect::<Vec<_>>())];
        let store = &fixture.broker.metadata;
        let answers = store
            .change(|image| Ok(incremental_alter_configs(image, &request, Intent::Apply)))
            .await
            .unwrap();
        answers.into_iter().for_each(|(_, answer)| answer.unwrap());
    };
    let bulk = [
        ("chronik.wal.profile.bulk.policy", "hybrid"),
        ("chronik.wal.profile.bulk.max.delay.us", "2500"),
        ("chronik.wal.profile.bulk.ack", "buffered"),
    ];
    set(ConfigResource::BrokerDefault, AlterOp::Set, &bulk).await;
    set(ConfigResource::Topic("t".to_string()), AlterOp::Set, &[("chronik.wal.profile", "bulk")]).await;
    let seen = ask(address, "GET /metrics HTTP/1.1").await;
    for line in [
        "chronik_wal_profile_info{profile=\"bulk\",policy=\"hybrid\",ack=\"buffered\"} 1\n",
        "chronik_wal_profile_info{profile=\"high\",policy=\"adaptive\",ack=\"durable\"} 1\n",
        "chronik_wal_profile_max_delay_seconds{profile=\"bulk\"} 0.0025\n",
        "chronik_wal_profile_max_group_records{profile=\"low\"} 1000\n",
        "chronik_wal_profile_max_queue_bytes{profile=\"low\"} 8388608\n",
        "chronik_wal_profile_weight{profile=\"low\"} 40\n",
        "chronik_wal_profile_topics{profile=\"bulk\"} 1\n",
        "chronik_wal_profile_topics{profile=\"high\"} 0\n",
    ] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }
    set(ConfigResource::Topic("t".to_string()), AlterOp::Delete, &[("chronik.wal.profile", "")]).await;
    set(ConfigResource::BrokerDefault, AlterOp::Delete, &[("chronik.wal.profile.bulk", "")]).await;
    let seen = ask(address, "GET /metrics HTTP/1.1").await;
    assert!(!seen.contains("profile=\"bulk\""), "{seen}");
    assert!(seen.contains("chronik_wal_profile_topics{profile=\"high\"} 1\n"), "{seen}");
}

#[tokio::test]
async fn a_prober_can_wait_until_the_broker_is_ready() {
    let (address, admin) = start(None).await;
    assert!(ask(address, "GET /readyz HTTP/1.1").await.starts_with("HTTP/1.1 503"));
    let waiting = tokio::spawn(async move { ask(address, "GET /readyz?wait HTTP/1.1").await });
    Health::CONDITIONS.iter().for_each(|c| admin.health.met(c));
    assert!(waiting.await.unwrap().starts_with("HTTP/1.1 200"));
}

async fn call(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, Value) {
    let head = format!(
        "{} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}",
        method.to_uppercase(),
        body.len()
    );
    let answer = send(address, &format!("{head}\r\n\r\n{body}")).await;
    (answer[9..12].parse().unwrap(), serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap())
}

/// Whether a value has the described types, all required members, and no others than are described.
fn conforms(api: &Value, schema: &Value, value: &Value) -> bool {
    if let Some(reference) = schema["$ref"].as_str() {
        return conforms(api, api.pointer(&reference[1..]).unwrap(), value);
    }
    let list = |name: &str| schema[name].as_array().into_iter().flatten();
    let is = |kind: &str| schema["type"] == kind || list("type").any(|listed| listed == kind);
    list("anyOf").any(|schema| conforms(api, schema, value))
        || match value {
            Value::Null => is("null"),
            Value::Bool(_) => is("boolean"),
            Value::Number(number) => is("number") || is("integer") && !number.is_f64(),
            Value::String(_) => is("string"),
            Value::Array(items) => {
                is("array") && items.iter().all(|item| conforms(api, &schema["items"], item))
            }
            Value::Object(members) => {
                let by_pattern = schema["patternProperties"].as_object().and_then(|all| all.values().next());
                let of_map = by_pattern.or(schema.get("additionalProperties").filter(|any| any.is_object()));
                let schema_of = |name: &str| of_map.unwrap_or(&schema["properties"][name]);
                is("object")
                    && list("required").all(|name| members.contains_key(name.as_str().unwrap()))
                    && members.iter().all(|(name, value)| conforms(api, schema_of(name), value))
            }
        }
}

async fn with_broker() -> (SocketAddr, chronik_server_kafka::api::testing::Fixture) {
    let ((address, admin), fixture) =
        (start(None).await, chronik_server_kafka::api::testing::Fixture::new().await);
    fixture.create_topic("a", 1).await;
    let _ = admin.broker.set(fixture.broker.clone());
    (address, fixture)
}

const LEASE: &str = "/v1/disruption-lease";
const HOLDER: &str = r#"{"operationId":"test","ttl":60}"#;

#[tokio::test]
async fn every_call_responds_as_the_openapi_description_says() {
    let (address, _fixture) = with_broker().await;
    let (_, api) = call(address, "get", "/v1/openapi.json", "").await;
    let paths = api["paths"].as_object().unwrap();
    assert_eq!(paths.len(), 32);
    for (path, described) in paths {
        for method in ["get", "put", "post", "delete"] {
            let lease = call(address, "post", LEASE, HOLDER).await.1["number"].clone();
            let is_strict = path.starts_with("/v1/links") || path == "/v1/balance";
            let query = match path.as_str() {
                "/v1/topic" => "?name=a".to_string(),
                "/v1/group" => "?name=none".to_string(),
                _ if is_strict => String::new(),
                _ => format!("?lease={lease}"),
            };
            let url = format!(
                "{}{query}",
                path.replace("{id}", "1")
                    .replace("{topic}", "none")
                    .replace("{partition}", "0")
                    .replace("{name}", "none")
            );
            let request = match path.rsplit('/').next() {
                Some("give-up") => r#"{"partitions":[]}"#,
                Some("accept-loss") => r#"{"topic":"none","partition":0}"#,
                Some("undelete") => r#"{"id":"none","name":"t"}"#,
                _ => HOLDER,
            };
            let (status, body) =
                call(address, method, &url, if method == "post" { request } else { "" }).await;
            if described[method].is_null() {
                assert_eq!(status, 405, "{method} {path}");
                continue;
            }
            // The only broker cannot be decommissioned.
            let (expected, response) = if method == "put" && path.ends_with("decommission") {
                (409, "default")
            } else if path.starts_with("/v1/links") {
                // Links need real logs, which this broker does not have.
                (503, "default")
            } else if ["recopy", "accept-loss", "undelete", "{topic}", "/v1/group"]
                .iter()
                .any(|end| path.ends_with(end))
            {
                (404, "default")
            } else {
                (200, "200")
            };
            let schema = &described[method]["responses"][response]["content"]["application/json"]["schema"];
            assert!(status == expected && conforms(&api, schema, &body), "{method} {path}: {status} {body}");
            assert!(!conforms(&api, schema, &json!({ "other": 1 })));
        }
    }
}

#[tokio::test]
async fn operations_need_the_current_lease() {
    let (address, _fixture) = with_broker().await;
    let lease =
        call(address, "post", LEASE, &format!("\u{feff}{HOLDER}\r\n")).await.1["number"].as_u64().unwrap();
    let drain = |id: &str, lease: u64| format!("/v1/brokers/{id}/drain?lease={lease}");
    for (method, path, body, status, words) in [
        ("post", LEASE, r#"{"operationId":"other","ttl":60}"#, 409, "holds the disruption lease"),
        ("post", LEASE, r#"{"operationId":"test","ttl":0}"#, 400, "ttl must be from 1"),
        ("post", LEASE, r#"{"ttl":1}"#, 400, "missing field `operationId`"),
        ("put", "/v1/brokers/1/drain", "", 400, "?lease=NUMBER"),
        ("put", &drain("1", lease - 1), "", 409, "not the number of the current"),
        ("put", &drain("9", lease), "", 404, "not registered"),
        ("get", &drain("x", lease), "", 404, "no broker"),
        ("put", &drain("1", lease), "", 200, r#""done":true"#),
        ("get", "/v1/cluster", "", 200, r#""draining":true"#),
        ("get", "/v1/brokers/1/disk-loss-safe", "", 200, "the only voter"),
        ("get", "/v1/brokers/1/disk-loss-safe", "", 200, r#""blockingCount":1"#),
    ] {
        let answer = call(address, method, path, body).await;
        assert!(answer.0 == status && answer.1.to_string().contains(words), "{method} {path}: {answer:?}");
    }
}
