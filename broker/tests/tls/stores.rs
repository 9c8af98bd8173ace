//! Stores and encrypted keys, as keytool and openssl make them.

use std::path::Path;
use std::process::Command;

use chronik_rig::system::{KEYTOOL, Missing, OPENSSL, skip};

use super::settings::check;
use super::*;

/// Runs commands in the directory of the authority's files, and returns that.
pub(super) fn make(ca: &Authority, commands: &[&str]) -> Result<String> {
    let dir = Path::new(&ca.trust).parent().unwrap();
    for line in commands {
        let (program, arguments) = line.split_once(' ').unwrap();
        let output = Command::new(program).args(arguments.split(' ')).current_dir(dir).output()?;
        ensure!(output.status.success(), "{line}: {output:?}");
    }
    Ok(dir.display().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_and_tools_use_the_stores_of_java_and_encrypted_keys() -> Result<()> {
    if let Some(missing) = Missing::of(&[OPENSSL, KEYTOOL]) {
        return skip(missing);
    }
    let ca = Authority::new("ca");
    let [certificate, key] = ca.issue("both", 2200);
    ca.file("tls.crt", &certificate);
    ca.file("tls.key", &key);
    let export =
        "openssl pkcs12 -export -in tls.crt -inkey tls.key -certfile ca.pem -name own -passout pass:secret-s";
    let trust = "keytool -importcert -noprompt -file ca.pem -storepass secret-t";
    let dir = make(
        &ca,
        &[
            &format!("{export} -out own.p12"),
            &format!("{export} -out old.p12 -keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1"),
            "keytool -importkeystore -srckeystore own.p12 -srcstorepass secret-s -srcalias own -destkeystore own.jks \
             -deststoretype JKS -deststorepass secret-s -destkeypass secret-k",
            &format!("{trust} -keystore trust.jks -storetype JKS"),
            &format!("{trust} -keystore trust.p12"),
            "openssl pkcs8 -topk8 -in tls.key -out encrypted.key -passout pass:secret-k",
        ],
    )?;
    let own = |file: &str| format!("ssl.keystore.location={dir}/{file}\nssl.keystore.password=secret-s\n");
    let trusting = |file: &str| format!("ssl.truststore.location={dir}/{file}\n");
    let (key_password, trust_password) =
        ("ssl.key.password=secret-k\n", "ssl.truststore.password=secret-t\n");
    let encrypted = format!("ssl.certificate.location={dir}/tls.crt\nssl.key.location={dir}/encrypted.key\n");

    let settings = own("own.jks") + key_password + &trusting("trust.p12") + trust_password;
    let cluster = Cluster::new(1, &(settings + "ssl.client.auth=required").replace('=', ": "))?;
    let server = cluster.running[&1].bootstrap.clone();
    let client =
        |properties: &str| ca.file("java.properties", &format!("security.protocol=SSL\n{properties}"));
    for properties in [
        own("own.p12") + &trusting("trust.jks"),
        own("old.p12") + &trusting("trust.jks") + trust_password,
        encrypted.clone()
            + key_password
            + &trusting("trust.p12")
            + trust_password
            + "ssl.truststore.type=JKS",
    ] {
        let described =
            connect(&server, &client(&properties)).await?.describe_configs(&Resource::Broker(1)).await?;
        assert!(!format!("{described:?} {}", cluster.log(1)).contains("secret-"));
    }
    // A store with a key trusts the certificate of that key, but not its issuer.
    let by_key = client(&(own("own.p12") + &trusting("own.jks")));
    connect(&server, &by_key).await?;
    let sibling = start(&ca, "")?;
    let untrusted = connect(&sibling.shell.server, &by_key).await.unwrap_err();
    assert!(format!("{untrusted:#}").contains("not from a trusted authority"), "{untrusted:#}");

    let store = std::fs::read(format!("{dir}/own.jks"))?;
    std::fs::write(format!("{dir}/cut.jks"), &store[..store.len() / 2])?;
    for (properties, words) in [
        (own("own.p12").replace("secret-s", "secret-x"), "ssl.keystore.password is wrong"),
        (own("own.jks").replace("secret-s", "secret-x"), "ssl.keystore.password is wrong"),
        (own("own.p12").replace("secret-s", ""), "the store has a password; set ssl.keystore.password"),
        (own("own.jks"), "the key has a password; set ssl.key.password"),
        (own("cut.jks").replace("secret-s", ""), "the JKS store is damaged"),
        (own("own.p12") + &trusting("trust.p12"), "set ssl.truststore.password"),
        (own("trust.jks").replace("secret-s", "secret-t"), "there is no certificate"),
        (encrypted.clone(), "set ssl.key.password"),
        (encrypted + "ssl.key.password=secret-x", "ssl.key.password is wrong"),
    ] {
        let why = check(&ca, &properties).unwrap_err();
        assert!(why.contains(words) && !why.contains("secret-"), "{words}: {why}");
    }
    Ok(())
}
