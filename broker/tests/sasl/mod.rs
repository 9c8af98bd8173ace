//! Authentication: the protocol here, and beside it users, tokens and settings.

mod bench;
mod oauth;
mod raw;
mod settings;
mod users;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_broker::api::TABLE;
use chronik_broker::cli::ClientConfig;
use chronik_client::{Client, Resource};
use kafka_protocol::messages::ApiVersionsRequest;
use raw::Raw;
use rustix::process::Resource::Nofile;
use rustix::process::{Rlimit, getrlimit, setrlimit};

use crate::common::TIMEOUT;
use crate::common::cluster::{Cluster, eventually};
use crate::tls::authority::Authority;
use crate::tls::logs;

const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const ALICE: &str = "\0alice\0secret-a";
const FAILED: i16 = 58;

/// Brokers with SCRAM, and with users of PLAIN.
fn start(count: u16, more: &str) -> Result<Cluster> {
    let users = format!(
        "listener.name.internal.plain.sasl.jaas.config: {MODULE} user_alice=\"secret-a\" user_bob=secret-b user_chronik:operator=secret-c;"
    );
    Cluster::new(
        count,
        &format!("sasl.enabled.mechanisms: PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n{users}\n{more}"),
    )
}

/// A file with the properties of a client.
fn properties(cluster: &Cluster, mechanism: &str, user: &str, password: &str) -> Result<String> {
    let path = cluster.dir(1).join(format!("{mechanism}-{password}.properties"));
    let jaas = format!("sasl.jaas.config={MODULE} username=\"{user}\" password=\"{password}\";");
    std::fs::write(&path, format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n{jaas}"))?;
    Ok(path.display().to_string())
}

async fn connect(cluster: &Cluster, mechanism: &str, user: &str, password: &str) -> Result<Client> {
    let config = ClientConfig::read(&properties(cluster, mechanism, user, password)?).unwrap();
    let server = cluster.running[&1].bootstrap.clone();
    Ok(Client::connect_with(&server, TIMEOUT, config.transport(false).unwrap()).await?)
}

fn counter(cluster: &Cluster, name: &str) -> Result<usize> {
    let (metrics, name) = (cluster.running[&1].response("/metrics")?, format!("chronik_{name}_total "));
    Ok(metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap_or_default().parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_versions_work_and_nothing_else_is_served_before() -> Result<()> {
    let cluster = start(1, "connection.failed.authentication.delay.ms: 0")?;
    let new = || Raw::new(&cluster, 1);
    for version in 0..=2 {
        let mut client = new()?;
        assert_eq!((client.handshake(1, "PLAIN")?, client.say(version, ALICE)?.error_code), (0, 0));
        assert!(client.say(version, ALICE)?.error_code == 34 && client.is_served());
    }
    for (message, is_right) in
        [("alice\0alice\0secret-a", true), ("bob\0alice\0secret-a", false), ("\0nobody\0", false)]
    {
        let mut client = new()?;
        assert_eq!(client.handshake(0, "PLAIN")?, 0);
        assert_eq!((client.exchange(message.as_bytes()).is_ok(), client.is_served()), (is_right, is_right));
    }
    for api in TABLE.iter().filter(|api| ![17, 18].contains(&(api.key as i16))) {
        // With the body of an empty SaslAuthenticate, which is the only one that is looked at.
        let header = [api.key as i16, api.min, 0, 0, 0, 0, 0].map(i16::to_be_bytes).concat();
        assert!(new()?.exchange(&header).is_err());
        logs(&cluster, &format!("unexpected {:?} request before authentication", api.key)).await?;
    }
    let mut late = new()?;
    assert_eq!(late.handshake(1, "PLAIN")?, 0);
    assert!(late.call(0, &ApiVersionsRequest::default())?.error_code == 34 && late.ends());
    let [mut half, mut kerberos, mut large, mut chatty] = [new()?, new()?, new()?, new()?];
    assert!(half.begin("SCRAM-SHA-256", "n,,n=alice,r=x")?.error_code == 0 && !half.is_served());
    assert!(kerberos.handshake(1, "GSSAPI")? == 33 && kerberos.ends());
    large.0.write_all(&100_000_u32.to_be_bytes())?;
    assert!(large.ends());
    logs(&cluster, "larger than sasl.server.max.receive.size").await?;
    assert!((0..20).any(|_| chatty.call(0, &ApiVersionsRequest::default()).is_err()));
    assert!(cluster.shell.refusal("topics list", b"")?.contains("if it needs SASL"));
    assert_eq!(new()?.begin("PLAIN", "\0chronik:operator\0secret-c")?.error_code, FAILED);
    logs(&cluster, "is reserved").await?;
    for n in 0..300 {
        assert_eq!(new()?.handshake(1, format!("guess-{n}").leak())?, 33);
    }
    logs(&cluster, "further lines of this kind are left out").await?;
    assert!(cluster.log(1).matches("guess-").count() <= 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_thousand_connections_that_never_authenticate_are_closed_and_others_served() -> Result<()> {
    let limit = getrlimit(Nofile);
    setrlimit(Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let cluster = start(1, "")?;
    let mut alice = Raw::new(&cluster, 1)?;
    alice.begin("PLAIN", ALICE)?;
    let mut stalled = Vec::new();
    for n in 0..1000 {
        let mut client = Raw::new(&cluster, 1)?;
        match n % 50 {
            0 => assert_eq!(client.begin("SCRAM-SHA-512", "n,,n=alice,r=x")?.error_code, 0),
            1 => client.0.write_all(&[0, 0, 200, 0, 0, 17])?,
            _ => {}
        }
        stalled.push(client);
    }
    // Larger than any frame may be before authentication.
    let (file, record) = (properties(&cluster, "PLAIN", "bob", "secret-b")?, "x".repeat(500_000) + "\n");
    cluster.shell.output(&format!("topics create t --command-config {file}"), b"")?;
    cluster.shell.output(&format!("produce --topic t --config {file}"), record.as_bytes())?;
    assert!(cluster.shell.output(&format!("consume --topic t --config {file}"), b"")? == record);

    assert!(stalled.iter_mut().all(Raw::ends) && alice.is_served());
    assert_eq!(counter(&cluster, "authentication_failures")?, 1000);
    logs(&cluster, "not finished within").await?;
    assert!(cluster.log(1).matches("authentication failed").count() <= 2, "equal lines are joined");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_unless_the_same_user_renews_it() -> Result<()> {
    let cluster = start(1, "listener.name.internal.plain.connections.max.reauth.ms: 4000")?;
    let mut renewing = connect(&cluster, "PLAIN", "alice", "secret-a").await?;
    let started = Instant::now();
    let [mut idle, mut other_user, mut other_mechanism] = [(); 3].map(|()| {
        let mut client = Raw::new(&cluster, 1).unwrap();
        assert_eq!(client.begin("PLAIN", ALICE).unwrap().session_lifetime_ms, 4000);
        client
    });
    assert!(other_user.begin("PLAIN", "\0bob\0secret-b")?.error_code == FAILED && other_user.ends());
    assert!(other_mechanism.handshake(1, "SCRAM-SHA-256")? != 0 && other_mechanism.ends());
    eventually(async || if idle.is_served() { anyhow::bail!("still served") } else { Ok(()) }).await?;
    assert!(started.elapsed() >= Duration::from_secs(4));
    logs(&cluster, "the session of \"alice\" has expired").await?;
    renewing.cluster(None).await?;
    assert_eq!(counter(&cluster, "connections_accepted")?, 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sasl_works_over_tls_and_its_passwords_stay_secret() -> Result<()> {
    let ca = Authority::new("ca");
    // Without the listener's name, the second key is for SSL only.
    let cluster =
        start(1, &format!("ssl.keystore.location: {}\nssl.client.auth: required", ca.keystore("broker")))?;
    let file = ca.client(
        "security.protocol=SASL_SSL\nsasl.mechanisms=PLAIN\nsasl.username=bob\nsasl.password=secret-b",
    );
    let mut client = crate::tls::connect(&cluster.shell.server, &file).await?;
    let said =
        format!("{:?} {client:?} {}", client.describe_configs(&Resource::Broker(1)).await?, cluster.log(1));
    assert!(said.contains("SASL_SSL") && !said.contains("secret-"));
    assert!(
        cluster
            .shell
            .refusal(&format!("users list --config {}", ca.client("")), b"")?
            .contains("if it needs SASL")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_needs_a_rule_that_names_its_user() -> Result<()> {
    let ca = Authority::new("ca");
    let stores =
        format!("ssl.keystore.location: {}\nssl.truststore.location: {}", ca.keystore("broker"), ca.trust);
    let cluster = Cluster::new(
        1,
        &format!("{stores}\nssl.client.auth: required\nssl.principal.mapping.rules: RULE:CN=(a.*)/$1/"),
    )?;
    for (name, is_known) in [("alice", true), ("bob,CN=alice", false)] {
        let file = ca.client(&format!("ssl.keystore.location={}", ca.keystore(name)));
        assert_eq!(crate::tls::connect(&cluster.shell.server, &file).await.is_ok(), is_known);
    }
    logs(&cluster, r#"give no name for "CN=bob\\,CN\\=alice""#).await
}
