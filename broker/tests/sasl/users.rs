//! Users of SCRAM.

use std::os::unix::fs::PermissionsExt;

use chronik_broker::sasl::password_login::PasswordLogin;
use chronik_client::Login;
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};

use super::*;

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";

#[tokio::test(flavor = "multi_thread")]
async fn the_first_user_makes_others_and_passwords_change_without_a_dropped_connection() -> Result<()> {
    let mut cluster = start(0, "")?;
    let data = cluster.dir(1).join("data");
    cluster.shell.output(&format!("users set admin --data-dir {}", data.display()), b"secret-1\n")?;
    let mode = |name: &str| data.join(name).metadata().map(|found| found.permissions().mode());
    assert_eq!(mode("new-users")? & 0o077, 0);
    cluster.start(1)?;
    assert!(
        mode("new-users").is_err()
            && ["metadata", "wal/00000.wal", ""].map(|name| mode(name).unwrap() & 0o007) == [0; 3]
    );

    let admin = properties(&cluster, SHA_512, "admin", "secret-1")?;
    let users =
        |line: &str, input: &[u8]| cluster.shell.output(&format!("users {line} --config {admin}"), input);
    let name = "ä=b,c";
    users(&format!("set {name}"), b"secret-2")?;
    assert_eq!(users("list", b"")?.matches(name).count(), 2);
    let mut open = connect(&cluster, SHA_256, name, "secret-2").await?;
    let (mut slow, mut login) =
        (Raw::new(&cluster, 1)?, PasswordLogin::new(SHA_256, name, "secret-2").unwrap());
    let challenge = slow.begin(SHA_256, &login.begin().await.unwrap())?.auth_bytes;
    users(&format!("set {name}"), b"secret-3")?;
    let _ = slow.say(2, &login.step(str::from_utf8(&challenge)?).unwrap().unwrap());
    assert!(!slow.is_served());
    for mechanism in [SHA_256, SHA_512] {
        connect(&cluster, mechanism, name, "secret-3").await?;
        assert!(connect(&cluster, mechanism, name, "secret-2").await.is_err());
    }
    // It could not connect again, so this is its first connection.
    open.cluster(None).await?;
    users(&format!("delete {name}"), b"")?;
    logs(&cluster, "was deleted").await?;
    assert!(open.cluster(None).await.is_err());
    assert!(users(&format!("delete {name}"), b"").is_err() && users("set empty", b"\n").is_err());

    cluster.kill(1);
    cluster.start(1)?;
    assert!(connect(&cluster, SHA_512, name, "secret-3").await.is_err());
    assert_eq!(connect(&cluster, SHA_256, "admin", "secret-1").await?.users().await?.len(), 2);
    assert!(!cluster.log(1).contains("secret-"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn any_broker_changes_users_and_none_tells_which_exist() -> Result<()> {
    let cluster = start(2, "")?;
    let rows = [
        ("", 1, 4096),
        ("alice", 1, 4096),
        ("few", 1, 4095),
        ("many", 2, 16_385),
        ("other", 3, 4096),
        ("twice", 1, 4096),
        ("twice", 2, 4096),
    ];
    let set = rows.map(|(name, mechanism, iterations)| {
        let new = ScramCredentialUpsertion::default()
            .with_salt("salt".into())
            .with_salted_password("salted".into());
        new.with_name(name.into()).with_mechanism(mechanism).with_iterations(iterations)
    });
    let delete = ScramCredentialDeletion::default().with_name("unknown".into()).with_mechanism(1);
    let request =
        AlterUserScramCredentialsRequest::default().with_upsertions(set.into()).with_deletions(vec![delete]);
    let mut client = Raw::new(&cluster, 2)?;
    client.begin("PLAIN", ALICE)?;
    let results = client.call(0, &request)?.results;
    assert_eq!(Vec::from_iter(results.iter().map(|result| result.error_code)), [93, 0, 93, 93, 33, 92, 91]);

    let salt = |id: u16, user: &str| -> Result<String> {
        let challenge = Raw::new(&cluster, id)?.begin(SHA_256, &format!("n,,n={user},r=x"))?.auth_bytes;
        Ok(str::from_utf8(&challenge)?.split_once(',').unwrap().1.to_owned())
    };
    assert_eq!(salt(2, "alice")?, "s=c2FsdA==,i=4096");
    assert!(salt(1, "nobody")? == salt(2, "nobody")? && salt(1, "nobody")? != salt(1, "twice")?);
    for mechanism in ["PLAIN", SHA_256] {
        let refusal = async |user: &str| {
            let started = Instant::now();
            let said = connect(&cluster, mechanism, user, "secret-x").await.unwrap_err().to_string();
            assert!(
                said.contains("SASL_AUTHENTICATION_FAILED")
                    && started.elapsed() >= Duration::from_millis(100)
            );
            said
        };
        assert_eq!(refusal("alice").await, refusal("secret-a").await);
        logs(&cluster, &format!("{mechanism}: a wrong password for \"alice\"")).await?;
        logs(&cluster, &format!("{mechanism}: an unknown user")).await?;
    }
    assert_eq!(counter(&cluster, "authentication_failures")?, 4);
    assert!(!cluster.log(1).contains("secret-"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_without_users_of_its_own_takes_those_of_the_cluster() -> Result<()> {
    let mut cluster = Cluster::new(0, "sasl.enabled.mechanisms: PLAIN")?;
    let data = cluster.dir(1).join("data");
    cluster.shell.output(&format!("users set admin --data-dir {}", data.display()), b"secret-1")?;
    cluster.start(1)?;
    let admin = properties(&cluster, "PLAIN", "admin", "secret-1")?;
    let set = format!("users set alice --mechanism {SHA_512} --config {admin}");
    cluster.shell.output(&set, b"secret-2")?;
    let mut open = connect(&cluster, "PLAIN", "alice", "secret-2").await?;
    cluster.shell.output(&set, "\u{feff}secret-3\r\n".as_bytes())?;
    connect(&cluster, "PLAIN", "alice", "secret-3").await?;
    for (user, words) in [("alice", "a wrong password for \"alice\""), ("nobody", "an unknown user")] {
        assert!(connect(&cluster, "PLAIN", user, "secret-2").await.is_err());
        logs(&cluster, words).await?;
    }
    // It could not connect again, so this is its first connection.
    open.cluster(None).await?;

    cluster.kill(1);
    cluster.settings = start(0, "")?.settings;
    cluster.start(1)?;
    assert!(
        connect(&cluster, "PLAIN", "alice", "secret-3").await.is_err(),
        "its own users replace the others"
    );
    Ok(())
}
