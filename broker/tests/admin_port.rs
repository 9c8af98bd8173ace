//! Who may use the admin port, and that nobody can block it.

use std::io::Write;
use std::net::TcpStream;

use anyhow::Result;
use chronik_rig::http::exchange;

use crate::acls::AUTHORIZER;
use crate::common::cluster::Cluster;
use crate::tls::authority::Authority;

fn take_lease(cluster: &Cluster, headers: &str) -> Result<String> {
    let body = r#"{"operationId":"test","ttl":60}"#;
    let head = format!("POST /v1/disruption-lease HTTP/1.1\r\n{headers}\r\nContent-Length: {}", body.len());
    exchange(cluster.running[&1].admin()?, &format!("{head}\r\n\r\n{body}"))
}

#[test]
fn a_secured_broker_changes_nothing_without_a_token() -> Result<()> {
    let ca = Authority::new("ca");
    let (keystore, trust) = (ca.keystore("broker"), &ca.trust);
    let acls = format!("{AUTHORIZER}super.users: User:ANONYMOUS\n");
    for settings in [
        &acls,
        "sasl.enabled.mechanisms: SCRAM-SHA-512",
        &format!(
            "ssl.keystore.location: {keystore}\nssl.truststore.location: {trust}\nssl.client.auth: required"
        ),
    ] {
        let cluster = Cluster::new(1, settings)?;
        let answer = take_lease(&cluster, "Host: localhost")?;
        assert!(
            answer.starts_with("HTTP/1.1 403") && answer.contains("chronik.admin.token.file"),
            "{answer}"
        );
        assert!(cluster.running[&1].response("/v1/cluster")?.starts_with("HTTP/1.1 200"));
    }
    let token = ca.file("token", "t0ken");
    let cluster = Cluster::new(1, &format!("{acls}chronik.admin.token.file: {token}"))?;
    let answer = take_lease(&cluster, "Host: proxy.example\r\nAuthorization: Bearer t0ken")?;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}

#[test]
fn without_a_token_local_tools_are_served_and_web_pages_are_not() -> Result<()> {
    let cluster = Cluster::new(1, "advertised.listeners: INTERNAL://broker.example:9092")?;
    for (headers, status) in [
        ("Host: other.example:9644", "403"),
        ("Host: localhost.other.example", "403"),
        ("Host: 127.0.0.1.other.example", "403"),
        ("Host: 127.0.0.1:9644\r\nOrigin: http://other.example", "403"),
        ("Host: localhost\r\nOrigin: null", "403"),
        ("Host: 127.0.0.1:9644", "200"),
        ("Host: [::1]:9644", "200"),
        ("Host: LocalHost", "200"),
        ("Host: broker.example:9644", "200"),
    ] {
        let answer = take_lease(&cluster, headers)?;
        assert_eq!(&answer[9..12], status, "{headers}: {answer}");
    }
    for (path, status) in [("/v1/cluster", "403"), ("/livez", "200"), ("/readyz", "200"), ("/metrics", "200")]
    {
        let answer = exchange(
            cluster.running[&1].admin()?,
            &format!("GET {path} HTTP/1.1\r\nHost: other.example\r\n\r\n"),
        )?;
        assert_eq!(&answer[9..12], status, "{path}");
    }
    Ok(())
}

#[test]
fn idle_and_slow_connections_do_not_delay_health_checks() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let (broker, mut held) = (&cluster.running[&1], Vec::new());
    let slow_body = "POST /v1/config/check HTTP/1.1\r\nContent-Length: 9\r\n\r\n";
    for begun in [slow_body, "GET /livez HT", ""] {
        for _ in 0..100 {
            let mut stream = TcpStream::connect(broker.admin()?)?;
            // It may have been displaced already.
            let _ = stream.write_all(begun.as_bytes());
            held.push(stream);
        }
        for path in ["/livez", "/readyz"] {
            assert!(broker.response(path)?.starts_with("HTTP/1.1 200"));
        }
    }
    Ok(())
}
