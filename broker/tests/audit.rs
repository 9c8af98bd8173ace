//! The audit log of real brokers.

use anyhow::{Context, Result, ensure};
use chronik_rig::http::exchange;
use kafka_protocol::messages::{
    CreateTopicsRequest, MetadataRequest, TopicName, create_topics_request, metadata_request,
};
use serde_json::{Value, json};

use crate::acls::AUTHORIZER;
use crate::common::cluster::{Cluster, eventually};
use crate::tls::authority::Authority;

/// The lines of a file, once it has these words.
async fn lines_with(path: &str, words: &str) -> Result<Vec<Value>> {
    eventually(async || {
        let text = std::fs::read_to_string(path)?;
        ensure!(text.contains(words), "no {words} in\n{text}");
        ensure!(!text.contains("s3cret"), "{text}");
        text.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    })
    .await
}

/// The values of these fields, in one text for each line of this kind.
fn summary(lines: &[Value], event: &str, fields: &[&str]) -> Vec<String> {
    let values =
        |line: &Value| Vec::from_iter(fields.iter().filter_map(|field| line[field].as_str())).join(" ");
    lines.iter().filter(|line| line["event"] == event).map(values).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_recorded_once_by_the_broker_that_was_asked() -> Result<()> {
    let files = Authority::new("files");
    let (logs, token) = (["1", "2"].map(|id| files.file(id, "")), files.file("token", "s3cret"));
    let mut cluster = Cluster::new(0, "")?;
    for (id, log) in (1..).zip(&logs) {
        cluster.settings = format!(
            "{AUTHORIZER}super.users: User:ANONYMOUS\nchronik.admin.token.file: {token}\nchronik.audit.log: {log}"
        );
        cluster.start(id)?;
    }
    // Broker 1 is the only voter, so broker 2 relays.
    let address = cluster.running[&2].bootstrap.clone();
    let mut relay = chronik_client::Connection::connect(&address, crate::common::TIMEOUT).await?;
    let topic = create_topics_request::CreatableTopic::default().with_name(TopicName("relayed".into()));
    let topics = vec![topic.with_num_partitions(2).with_replication_factor(1)];
    relay.call(&CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(60_000)).await?;
    let topic =
        metadata_request::MetadataRequestTopic::default().with_name(Some(TopicName("automatic".into())));
    relay.call(&MetadataRequest::default().with_topics(Some(vec![topic]))).await?;
    let lines = lines_with(&logs[1], "automatic").await?;
    let fields = ["principal", "address", "listener", "action", "resource", "result"];
    let expected = ["CreateTopics relayed", "Metadata automatic"];
    assert_eq!(
        summary(&lines, "change", &fields),
        expected.map(|what| format!("User:ANONYMOUS 127.0.0.1 INTERNAL {what} ok"))
    );
    assert_eq!((&lines[1]["broker"], &lines[1]["details"]["partitions"]), (&json!(2), &json!(2)));

    let shell = &cluster.shell;
    shell.output("topics alter relayed --config retention.ms=5000", b"")?;
    shell.refusal("topics alter relayed --config pasword=s3cret", b"")?;
    shell.output("users set alice", b"s3cret\n")?;
    shell.output("quotas set --user alice producer_byte_rate=1000", b"")?;
    shell.output("acls add --user alice --topic t --operation read", b"")?;
    shell.output("acls remove --user alice", b"")?;
    shell.output("topics delete relayed", b"")?;
    let admin = cluster.running[&1].admin()?;
    cluster.running[&1].response("/v1/cluster?token=s3cret")?;
    let body = r#"{"operationId":"mine","ttl":60}"#;
    let head = "POST /v1/disruption-lease HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer s3cret";
    exchange(admin, &format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()))?;

    let mut lines = lines_with(&logs[0], "mine").await?;
    assert_eq!(
        summary(&lines, "authentication", &["listener", "resource", "error"]),
        ["ADMIN /v1/cluster 401 Unauthorized"]
    );
    let second = cluster.running.remove(&2).context("broker 2")?;
    second.signal(rustix::process::Signal::TERM)?;
    lines.extend(lines_with(&logs[1], "\"stop\"").await?);
    let mut changes = summary(&lines, "change", &["action", "resource", "result", "error"]);
    changes.sort();
    let expected = [
        "AlterClientQuotas user=alice ok",
        "AlterUserScramCredentials alice ok",
        "CreateAcls t ok",
        "CreateTopics relayed ok",
        "DeleteAcls t ok",
        "DeleteTopics relayed ok",
        "IncrementalAlterConfigs relayed failed INVALID_CONFIG",
        "IncrementalAlterConfigs relayed ok",
        "Metadata automatic ok",
        "POST /v1/disruption-lease ok",
    ];
    changes.dedup_by(|a, b| a == b && a.starts_with("AlterUser"));
    assert_eq!(changes, expected);
    assert!(lines.iter().any(|line| line["details"] == json!({ "set": { "retention.ms": "5000" } })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_authentications_and_denials_are_recorded() -> Result<()> {
    let ca = Authority::new("ca");
    let (log, module) =
        (ca.file("audit", ""), "org.apache.kafka.common.security.plain.PlainLoginModule required");
    let cluster = Cluster::new(
        1,
        &format!(
            "{AUTHORIZER}chronik.audit.log: {log}\nssl.keystore.location: {}\nsasl.enabled.mechanisms: PLAIN\n\
             sasl.jaas.config: {module} user_alice=s3cret;",
            ca.keystore("broker")
        ),
    )?;
    let server = cluster.running[&1].bootstrap.clone();
    let _ = chronik_rig::http::get(&cluster.running[&1].bootstrap, "/");
    for (user, password) in [("alice", "wrong-s3cret"), ("s3cret", "alice"), ("alice", "s3cret")] {
        let login = format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username={user}\nsasl.password={password}"
        );
        let client = ca.file("login.properties", &format!("ssl.truststore.location={}\n{login}", ca.trust));
        cluster.shell.refusal(&format!("topics create t -b {server} --command-config {client}"), b"")?;
    }
    let lines = lines_with(&log, "\"change\"").await?;
    let failures = summary(&lines, "authentication", &["principal", "action", "error"]);
    for expected in [
        "TLS the TLS handshake failed",
        "SASL PLAIN: a wrong password for \"alice\"",
        "SASL PLAIN: an unknown user",
    ] {
        assert!(failures.iter().any(|failure| failure.starts_with(expected)), "{expected}: {failures:?}");
    }
    let denials =
        summary(&lines, "denial", &["principal", "address", "action", "resourceType", "resource", "result"]);
    assert!(denials.contains(&"User:alice 127.0.0.1 CreateTopics Topic t failed".to_owned()), "{denials:?}");
    Ok(())
}
