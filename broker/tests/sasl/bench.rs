//! `chronik bench` with a client's properties.

use super::*;

const SHORT: &str = "--quiet --producers 2 --partitions 1 --warmup 0 --duration 0.3 --verify --json -";

fn bench(cluster: &Cluster, options: &str, file: &str) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(
        &cluster.shell.output(&format!("bench {options} --command-config {file}"), b"")?,
    )?)
}

#[test]
fn the_load_generator_authenticates() -> Result<()> {
    let cluster = start(1, "")?;
    let file = properties(&cluster, "PLAIN", "alice", "secret-a")?;
    assert_eq!(bench(&cluster, SHORT, &file)?["errors"].to_string(), "{}");
    let before = counter(&cluster, "authentications")?;
    let made = bench(&cluster, "connections --duration 0.1 --json", &file)?;
    assert_eq!(made["connections"], counter(&cluster, "authentications")? - before);
    let wrong = properties(&cluster, "PLAIN", "alice", "wrong")?;
    let refusal = cluster.shell.refusal(&format!("bench connections --command-config {wrong}"), b"")?;
    assert!(refusal.contains("Authentication failed"), "{refusal}");
    Ok(())
}

#[test]
fn the_load_generator_sends_more_over_tls_than_its_buffers_hold() -> Result<()> {
    let ca = Authority::new("ca");
    let cluster = start(1, &format!("ssl.keystore.location: {}", ca.keystore("broker")))?;
    let file = ca.client(
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=bob\nsasl.password=secret-b",
    );
    // Many responses in one record of TLS; requests that fill the socket.
    for load in ["--in-flight 500", "--in-flight 10 --record-bytes 900000"] {
        assert_eq!(bench(&cluster, &format!("{SHORT} {load}"), &file)?["errors"].to_string(), "{}");
    }
    Ok(())
}
