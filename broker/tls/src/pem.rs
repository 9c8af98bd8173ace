//! Reads certificates and keys from files and from settings.

use std::ops::Range;
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::settings::{IDENTITY, Settings, TRUST, TYPES};

/// Ten times a bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;
const CONVERT: &str = "convert a PKCS12 store with `openssl pkcs12 -in STORE -nodes -out FILE.pem`, and a JKS store to PKCS12 with `keytool -importkeystore`";

/// What the files and settings contain.
#[derive(PartialEq)]
pub struct Material {
    /// The own certificate, then those of its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: Option<PrivateKeyDer<'static>>,
    pub trusted: Vec<CertificateDer<'static>>,
}

impl Material {
    pub fn read(settings: &Settings) -> Result<Material> {
        for (name, kind) in TYPES.iter().filter_map(|key| settings.get(key)) {
            ensure!(kind.eq_ignore_ascii_case("PEM"), "{name}={kind}: only PEM is supported; {CONVERT}");
        }
        let (mut own, trust) = (Pem::read(settings, &IDENTITY)?, Pem::read(settings, &TRUST)?);
        // Both may be named twice, by the same file for certificate and key.
        own.keys.dedup();
        own.certificates.dedup();
        ensure!(
            own.keys.len() <= 1,
            "there are {} private keys; keep the one of the certificate",
            own.keys.len()
        );
        if let Some((name, _)) = TRUST.iter().find_map(|key| settings.get(key)) {
            ensure!(!trust.certificates.is_empty(), "{name} has no certificate");
        }
        Ok(Material { chain: own.certificates, key: own.keys.pop(), trusted: trust.certificates })
    }
}

#[derive(Default)]
struct Pem {
    certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
}

impl Pem {
    fn read(settings: &Settings, keys: &[&str]) -> Result<Pem> {
        let mut pem = Pem::default();
        for (name, value) in keys.iter().filter_map(|key| settings.get(key)) {
            // A key that is pasted in the place of its file must not end up in a message.
            if name.ends_with(".location") && !value.contains("-----") {
                read_file(value).and_then(|text| pem.add(&text)).with_context(|| {
                    if is_base64(value) {
                        format!("{name} must name a file")
                    } else {
                        format!("{name}={value}")
                    }
                })?;
            } else {
                pem.add(value).context(name.to_owned())?;
            }
        }
        Ok(pem)
    }

    /// The usual parsers need line breaks, which a value in a properties file has lost.
    fn add(&mut self, text: &str) -> Result<()> {
        ensure!(text.contains("-----BEGIN "), "this is not PEM; {CONVERT}");
        for block in text.split("-----BEGIN ").skip(1) {
            let parts = block.split_once("-----END ").and_then(|(block, _)| block.split_once("-----"));
            let (label, body) = parts.context("a PEM block has no END line")?;
            if label.starts_with("ENCRYPTED") || body.contains("Proc-Type:") {
                bail!(
                    "encrypted keys are not supported; decrypt it with `openssl pkey -in FILE -out KEY.pem`"
                );
            }
            let der = BASE64_STANDARD.decode(String::from_iter(body.split_whitespace()));
            let der = der.ok().context("a PEM block is not valid base64")?;
            match label {
                "CERTIFICATE" => self.certificates.push(der.into()),
                "PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs8(der.into())),
                "RSA PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs1(der.into())),
                "EC PRIVATE KEY" => self.keys.push(PrivateKeyDer::Sec1(der.into())),
                _ => (),
            }
        }
        Ok(())
    }
}

/// Whether this may be a key without its BEGIN line, or as a Secret of Kubernetes shows it.
fn is_base64(value: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_alphanumeric() || c.is_whitespace() || "+/=".contains(c);
    value.len() >= 64 && !value.starts_with('/') && value.chars().all(is_digit)
}

fn read_file(path: &str) -> Result<String> {
    let found = std::fs::metadata(path)?;
    ensure!(found.is_file() && found.len() <= FILE_BYTES_MAX, "this is not a file of at most 4 MiB");
    let bytes = std::fs::read(path)?;
    ensure!(
        !matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]),
        "the text is UTF-16; save it as UTF-8"
    );
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub fn validity(certificate: &[u8]) -> Option<Range<SystemTime>> {
    let valid = *Certificate::from_der(certificate).ok()?.tbs_certificate().validity();
    Some(valid.not_before.to_system_time()..valid.not_after.to_system_time())
}

/// Names a certificate in a message. Anybody may have written it, so its texts are cut and quoted.
pub fn describe(certificate: &[u8]) -> String {
    let Ok(parsed) = Certificate::from_der(certificate) else {
        return "an unreadable certificate".to_owned();
    };
    let found = parsed.tbs_certificate();
    let [subject, issuer] =
        [found.subject(), found.issuer()].map(|name| format!("{:.200}", name.to_string()));
    format!("the certificate {subject:?} (issued by {issuer:?}, valid until {})", found.validity().not_after)
}
