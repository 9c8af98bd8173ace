//! Certificates as people have them, and what is wrong with them.

use super::*;

/// What `chronik config check` says about a listener named SSL with these properties.
pub(super) fn check(ca: &Authority, properties: &str) -> Result<String, String> {
    let file = ca.file(
        "broker.properties",
        &format!("listeners=SSL://127.0.0.1:1\nlog.dirs=/nonexistent\n{properties}"),
    );
    let (shell, line) = (Shell { server: String::new() }, format!("config check {file}"));
    shell.output(&line, b"").map_err(|_| shell.refusal(&line, b"").unwrap())
}

#[test]
fn pem_is_read_as_people_save_it() {
    let ca = Authority::new("ca");
    let [certificate, key] = ca.issue("broker", 2200);
    let windows =
        format!("\u{feff}{key}Bag Attributes\n\tfriendlyName: b\n{certificate}").replace('\n', "\r\n");
    let inline = |pem: &str| pem.trim().replace('\n', " \\\n  ");
    for properties in [
        format!("ssl.keystore.type=pem\nssl.keystore.location={}", ca.file("windows.pem", &windows)),
        format!("ssl.keystore.key={}\nssl.keystore.certificate.chain={}", inline(&key), inline(&certificate)),
        format!(
            "ssl.certificate.location={}\nssl.key.location={}",
            ca.file("tls.crt", &certificate),
            ca.file("tls.key", &key)
        ),
        format!(
            "listener.name.SSL.ssl.keystore.location={}\nssl.enabled.protocols=TLSv1.2,TLSv1.1",
            ca.keystore("own")
        ),
    ] {
        assert!(!check(&ca, &properties).unwrap().contains("without effect"), "{properties}");
    }
    let overridden =
        format!("ssl.keystore.key=x\nlistener.name.ssl.ssl.keystore.location={}", ca.keystore("own"));
    assert!(check(&ca, &overridden).unwrap().contains("without effect: ssl.keystore.key"));
}

#[test]
fn errors_name_the_cause_and_never_the_key() {
    let ca = Authority::new("ca");
    let ([certificate, key], [other, _]) = (ca.issue("broker", 2200), ca.issue("other", 2200));
    let good = format!("{certificate}{key}");
    let pasted = format!("ssl.keystore.key={key}");
    let bare = format!("ssl.key.location={}", String::from_iter(key.lines().filter(|l| !l.starts_with('-'))));
    let named_admin =
        "listeners=ADMIN://127.0.0.1:1\nlistener.security.protocol.map=ADMIN:SSL\nchronik.admin.tls=true";
    let shared_trust = format!(
        "chronik.peer.listener=127.0.0.1:2\nchronik.peer.tls=required\nssl.truststore.location={}",
        ca.trust
    );
    for (store, more, words) in [
        (&good, "ssl.keystore.location=", "there is no certificate; set ssl.keystore.location"),
        (&good, "ssl.keystore.location=/nonexistent", "ssl.keystore.location=/nonexistent: No such file"),
        (&good, "ssl.keystore.type=PKCS11", "must be one of PEM, PKCS12, JKS"),
        (&"\u{1}binary".to_owned(), "", "not PEM"),
        (&certificate, "", "no private key for the certificate \"CN=broker\""),
        (&format!("{other}{key}"), "", "not that of the certificate \"CN=other\""),
        (&good[..good.len() - 40].to_owned(), "", "no END line"),
        (&good.replace("PRIVATE", "ENCRYPTED PRIVATE"), "", "openssl pkcs8"),
        (&ca.issue("old", 2020).concat(), "", "valid until 2020-01-01T00:00:00Z) has expired"),
        (&good, &pasted, "backslash"),
        (&good, "ssl.client.auth=true", "must be one of none, requested, required"),
        (&good, "ssl.client.auth=", "must be one of none, requested, required"),
        (&good, &bare, "ssl.key.location must name a file"),
        (&good, named_admin, "give the listener another name"),
        (&good, "ssl.client.auth=required", "no authority is trusted"),
        (&good, "ssl.enabled.protocols=TLSv1", "must contain one of TLSv1.3, TLSv1.2"),
        (&good, "ssl.cipher.suites=TLS_AES_128_GCM_SHA256\nssl.enabled.protocols=TLSv1.2", "has none for"),
        (&good, &shared_trust, "set listener.name.peer.ssl.truststore.location"),
    ] {
        let why =
            check(&ca, &format!("ssl.keystore.location={}\n{more}", ca.file("store", store))).unwrap_err();
        assert!(why.contains(words) && !why.contains(key.lines().nth(2).unwrap()), "{words}: {why}");
    }
}
