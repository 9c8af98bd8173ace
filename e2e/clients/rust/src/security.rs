//! The settings for TLS and SASL: ../../README.md

use anyhow::{Result, bail};
use krafka::auth::{AuthConfig, TlsConfig};

pub fn settings() -> Result<AuthConfig> {
    let Ok(dir) = std::env::var("CLIENT_SECURITY") else { return Ok(AuthConfig::plaintext()) };
    let path = |name| format!("{dir}/{name}");
    let read = |name| std::fs::read_to_string(path(name));
    let (user, secret, tls) = (read("user")?, read("secret")?, TlsConfig::new().with_ca_cert(path("ca.crt")));
    Ok(match read("mechanism")?.as_str() {
        "certificate" => AuthConfig::ssl(tls.with_client_cert(path("secret"), path("secret"))),
        "PLAIN" => AuthConfig::sasl_plain(user, secret).with_tls(tls),
        "SCRAM-SHA-256" => AuthConfig::sasl_scram_sha256(user, secret).with_tls(tls),
        "SCRAM-SHA-512" => AuthConfig::sasl_scram_sha512(user, secret).with_tls(tls),
        "OAUTHBEARER" => AuthConfig::sasl_oauthbearer(secret).with_tls(tls),
        other => bail!("unknown mechanism {other}"),
    })
}
