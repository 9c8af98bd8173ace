//! TLS for clients, between brokers, and on the admin port.

pub mod authority;
mod settings;
mod stores;
mod trust;

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use chronik_broker::cli::ClientConfig;
use chronik_client::{Client, Resource};

use crate::common::cluster::{Cluster, eventually};
use crate::common::{self, TIMEOUT};
use crate::tools::Shell;
use authority::Authority;

pub async fn connect(server: &str, properties: &str) -> Result<Client> {
    let transport = ClientConfig::read(properties).unwrap().transport(true).unwrap();
    Ok(Client::connect_with(server, TIMEOUT, transport).await?)
}

pub async fn logs(cluster: &Cluster, words: &str) -> Result<()> {
    let attempt = async || {
        ensure!(cluster.log(1).contains(words), "no {words:?} in\n{}", cluster.log(1));
        Ok(())
    };
    eventually(attempt).await
}

/// A broker with a certificate of this authority.
fn start(ca: &Authority, more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(1, &format!("ssl.keystore.location: {}\n{more}", ca.keystore("broker")))?;
    cluster.shell.server = cluster.running[&1].bootstrap.clone();
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn only_clients_with_a_trusted_certificate_are_served() -> Result<()> {
    let (ca, foreign) = (Authority::new("ca"), Authority::new("foreign"));
    let cluster = start(&ca, &format!("ssl.client.auth: required\nssl.truststore.location: {}", ca.trust))?;
    let (shell, alice) = (&cluster.shell, format!("ssl.keystore.location={}\n", ca.keystore("alice")));
    let mut stalled = Vec::from_iter((0..100).map(|_| TcpStream::connect(&shell.server).unwrap()));
    stalled[..50].iter_mut().try_for_each(|half| half.write_all(&[0x16, 3, 1, 2, 0, 1]))?;

    // More than the buffers of TLS and TCP hold.
    let records = format!("{}\n", "x".repeat(500_000)).repeat(12);
    for version in ["TLSv1.2", "TLSv1.3"] {
        let file = ca.client(&format!("{alice}ssl.enabled.protocols={version}"));
        shell.output(&format!("topics create {version} --config {file} --config retention.ms=-1"), b"")?;
        let described = shell.output(&format!("configs describe --config={file} --topic {version}"), b"")?;
        assert!(described.contains("retention.ms"), "{described}");
        shell.output(&format!("produce --topic {version} --config {file}"), records.as_bytes())?;
        assert!(shell.output(&format!("consume --topic {version} --config {file}"), b"")? == records);
    }

    assert!(shell.refusal("topics list", b"")?.contains("the server uses TLS"));
    logs(&cluster, "does not use TLS").await?;
    assert!(connect(&shell.server, &ca.client("")).await.is_err());
    logs(&cluster, "has sent no certificate").await?;
    let mallory = format!("ssl.keystore.location={}", foreign.keystore("mallory"));
    assert!(connect(&shell.server, &ca.client(&mallory)).await.is_err());
    logs(
        &cluster,
        "\"CN=mallory\" (issued by \"CN=foreign\", valid until 2200-01-01T00:00:00Z) is not from a trusted",
    )
    .await?;

    let by_name = shell.server.replace("127.0.0.1", "localhost");
    let refusal = async |file: String| format!("{:#}", connect(&by_name, &file).await.unwrap_err());
    assert!(refusal(ca.client(&alice)).await.contains("not valid for name"));
    let any_name = format!("{alice}ssl.endpoint.identification.algorithm=");
    connect(&by_name, &ca.client(&any_name)).await?;
    assert!(refusal(foreign.client(&any_name)).await.contains("not from a trusted authority"));

    for mut connection in stalled {
        connection.set_read_timeout(Some(TIMEOUT))?;
        assert_eq!(connection.read(&mut [0])?, 0);
    }
    for words in ["no TLS handshake began", "handshake took more than"] {
        logs(&cluster, words).await?;
        assert!(cluster.log(1).matches(words).count() <= 2, "equal lines are joined");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_is_used_and_no_connection_is_dropped() -> Result<()> {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let mut cluster = start(&old, "")?;
    let server = cluster.shell.server.clone();
    let mut open = connect(&server, &old.client("")).await?;

    old.file("broker", &new.issue("stale", 2020).concat());
    logs(&cluster, "cannot be used: the certificate \"CN=stale\"").await?;
    connect(&server, &old.client("")).await?;

    old.file("broker", &new.issue("renewed", 2100).concat());
    let metric = "tls_certificate_expiry_timestamp_seconds{listener=\"INTERNAL\"} 4102444800";
    cluster.running.get_mut(&1).unwrap().wait_for("/metrics", metric)?;
    connect(&server, &new.client("")).await?;
    assert!(connect(&server, &old.client("")).await.is_err());
    // It could not connect again, so this is its first connection.
    open.cluster(None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_a_listener_are_checked_by_their_broker_and_altered() -> Result<()> {
    const KEY: &str = "listener.name.internal.ssl.keystore.location";
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let mut cluster = start(&old, "")?;
    // It is not the controller.
    cluster.start(2)?;
    let server = cluster.running[&2].bootstrap.clone();
    let both = [&old.trust, &new.trust].map(|file| std::fs::read_to_string(file).unwrap()).concat();
    let both = format!("security.protocol=SSL\nssl.truststore.location={}", new.file("both.pem", &both));
    let both = new.file("both.properties", &both);
    let alter = async |id: i32, name: &str, value: Option<String>| {
        let mut client = connect(&server, &both).await?;
        anyhow::Ok(client.alter_configs(&Resource::Broker(id), &[(name.to_owned(), value)]).await?)
    };
    let expired = new.file("stale", &new.issue("stale", 2020).concat());
    for (id, name, value, words) in [
        (1, KEY, expired.clone(), "has expired"),
        (2, KEY, expired, "has expired"),
        (2, "listener.name.peer.ssl.keystore.location", new.keystore("peer"), "no listener for clients"),
    ] {
        let why = format!("{:#}", alter(id, name, Some(value)).await.unwrap_err());
        assert!(why.contains(words), "{why}");
    }

    alter(2, KEY, Some(new.keystore("altered"))).await?;
    eventually(async || connect(&server, &new.client("")).await).await?;
    connect(&cluster.shell.server, &old.client("")).await?;
    cluster.kill(2);
    cluster.start(2)?;
    connect(&server, &new.client("")).await?;
    alter(2, KEY, None).await?;
    eventually(async || connect(&server, &old.client("")).await).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_server_uses_https_and_the_key_stays_secret() -> Result<()> {
    let (ca, dir) = (Authority::new("ca"), tempfile::tempdir()?);
    let [certificate, key] = ca.issue("broker", 2200);
    let settings = format!(
        "chronik.admin.tls: true\nssl.keystore.key: {key:?}\nssl.keystore.certificate.chain: {certificate:?}"
    );
    let mut broker = common::start(dir.path(), &settings)?;
    let (shell, file) = (Shell { server: broker.bootstrap.clone() }, ca.client(""));
    eventually(async || shell.output(&format!("cluster cordon 3 --config {file}"), b"")).await?;
    assert!(!broker.response("/livez").unwrap_or_default().contains("HTTP"));
    let described = connect(&shell.server, &file).await?.describe_configs(&Resource::Broker(3)).await?;
    broker.stop()?;
    let said = format!("{described:?} {}", broker.output());
    assert!(
        said.contains("https://")
            && said.contains("chronik.admin.tls")
            && !said.contains(key.lines().nth(2).unwrap())
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_gets_mutual_tls_broker_by_broker_and_then_keeps_others_out() -> Result<()> {
    let (ca, foreign) = (Authority::new("ca"), Authority::new("foreign"));
    let (own, other) = (ca.keystore("broker"), foreign.keystore("stranger"));
    let settings = |mode: &str, store: &str| {
        let ssl = "listener.name.peer.ssl";
        format!(
            "chronik.peer.tls: {mode}\n{ssl}.keystore.location: {store}\n{ssl}.truststore.location: {}",
            ca.trust
        )
    };
    let mut cluster = Cluster::new(2, "")?;
    cluster.expect("topics create t --if-not-exists -r 2 --config min.insync.replicas=2", "t").await?;
    for mode in ["allowed", "preferred", "required"] {
        cluster.settings = settings(mode, &own);
        for id in [2, 1] {
            cluster.kill(id);
            cluster.start(id)?;
            let record = format!("{mode}-{id}");
            // Acknowledged only if both have it.
            eventually(async || {
                cluster
                    .shell
                    .output("produce --topic t", format!("{record}{}\n", " ".repeat(300_000)).as_bytes())
            })
            .await?;
            cluster.expect("consume --topic t", &record).await?;
        }
    }
    for (mode, words) in [("disabled", "chronik.peer.tls is required here"), ("required", "\"CN=stranger\"")]
    {
        cluster.settings = settings(mode, &other);
        let _stranger = cluster.spawn(3)?;
        logs(&cluster, words).await?;
        assert_eq!(cluster.client().await?.members().await?.brokers.len(), 2);
    }
    cluster.settings = settings("required", &own);
    cluster.start(3)
}
