//! Reads certificates and keys from files and from settings, in any of their formats.

use anyhow::{Context, Result, bail, ensure};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::settings::{
    IDENTITY, KEY_PASSWORD, KEYSTORE_PASSWORD, Settings, TRUST, TRUSTSTORE_PASSWORD, TYPES,
};
use crate::{jks, pem, pkcs12};

/// Ten times a bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;
const FORMATS: [&str; 3] = ["PEM", "PKCS12", "JKS"];

/// The bytes of the files and settings. These are compared to notice a change, since decrypting them is slow.
#[derive(PartialEq)]
pub struct Sources {
    identity: Vec<Source>,
    trust: Vec<Source>,
}

#[derive(PartialEq)]
struct Source {
    /// Names the source in messages.
    origin: String,
    bytes: Vec<u8>,
}

impl Sources {
    pub fn read(settings: &Settings) -> Result<Sources> {
        let read = |keys: &[&str]| -> Result<Vec<Source>> {
            keys.iter()
                .filter_map(|key| settings.get(key))
                .map(|(name, value)| Source::read(name, value))
                .collect()
        };
        Ok(Sources { identity: read(&IDENTITY)?, trust: read(&TRUST)? })
    }
}

impl Source {
    fn read(name: &str, value: &str) -> Result<Source> {
        // A key that is pasted in the place of its file must not end up in a message.
        if !name.ends_with(".location") || value.contains("-----") {
            return Ok(Source { origin: name.to_owned(), bytes: value.into() });
        }
        let origin =
            if is_base64(value) { format!("{name} must name a file") } else { format!("{name}={value}") };
        let bytes = read_file(value).context(origin.clone())?;
        Ok(Source { origin, bytes })
    }
}

/// Whether this may be a key without its BEGIN line, or as a Secret of Kubernetes shows it.
fn is_base64(value: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_alphanumeric() || c.is_whitespace() || "+/=".contains(c);
    value.len() >= 64 && !value.starts_with('/') && value.chars().all(is_digit)
}

fn read_file(path: &str) -> Result<Vec<u8>> {
    let found = std::fs::metadata(path)?;
    ensure!(found.is_file() && found.len() <= FILE_BYTES_MAX, "this is not a file of at most 4 MiB");
    Ok(std::fs::read(path)?)
}

/// What the files and settings contain.
pub struct Material {
    /// This end's certificate, then those of its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: Option<PrivateKeyDer<'static>>,
    pub trusted: Vec<CertificateDer<'static>>,
}

impl Material {
    pub fn parse(settings: &Settings, sources: &Sources) -> Result<Material> {
        for (name, format) in TYPES.iter().filter_map(|key| settings.get(key)) {
            let is_known = FORMATS.iter().any(|known| known.eq_ignore_ascii_case(format));
            ensure!(is_known, "{name}={format}: must be one of {}", FORMATS.join(", "));
        }
        let mut own = Content::parse(&sources.identity, settings, Purpose::Identity)?;
        let trust = Content::parse(&sources.trust, settings, Purpose::Trust)?;
        // Both may be named twice, by the same file for certificate and key.
        own.keys.dedup();
        own.certificates.dedup();
        ensure!(
            own.keys.len() <= 1,
            "there are {} private keys; keep only the one that belongs to the certificate",
            own.keys.len()
        );
        if let Some((name, _)) = TRUST.iter().find_map(|key| settings.get(key)) {
            ensure!(!trust.certificates.is_empty(), "{name} has no certificate");
        }
        Ok(Material { chain: own.certificates, key: own.keys.pop(), trusted: trust.certificates })
    }
}

/// What a source is read for. A store of Java may serve both purposes.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    Identity,
    Trust,
}

/// A password, with the name of its setting for messages.
#[derive(Clone, Copy)]
pub struct Password<'a> {
    pub name: &'a str,
    pub value: Option<&'a str>,
}

impl<'a> Password<'a> {
    fn of(settings: &'a Settings, key: &'a str) -> Password<'a> {
        let found = settings.get(key);
        Password { name: found.map_or(key, |(name, _)| name), value: found.map(|(_, value)| value) }
    }

    /// The error for when this password does not decrypt `what`.
    pub fn mismatch(self, what: &str) -> anyhow::Error {
        match self.value {
            Some(_) => anyhow::anyhow!("{} is wrong, or {what} is damaged", self.name),
            None => anyhow::anyhow!("{what} has a password; set {}", self.name),
        }
    }
}

/// Collects what the sources have for one purpose.
pub struct Content {
    pub purpose: Purpose,
    pub certificates: Vec<CertificateDer<'static>>,
    pub keys: Vec<PrivateKeyDer<'static>>,
}

impl Content {
    fn parse(sources: &[Source], settings: &Settings, purpose: Purpose) -> Result<Content> {
        let mut content = Content { purpose, certificates: Vec::new(), keys: Vec::new() };
        for source in sources {
            content.add(&source.bytes, settings).with_context(|| source.origin.clone())?;
        }
        Ok(content)
    }

    /// The bytes tell the format, as in Java, whose stores of the type JKS are often PKCS12.
    fn add(&mut self, bytes: &[u8], settings: &Settings) -> Result<()> {
        let of_key = Password::of(settings, KEY_PASSWORD);
        let of_store = match self.purpose {
            Purpose::Identity => Password::of(settings, KEYSTORE_PASSWORD),
            Purpose::Trust => Password::of(settings, TRUSTSTORE_PASSWORD),
        };
        let text = String::from_utf8_lossy(bytes);
        match bytes {
            _ if bytes.starts_with(&jks::MAGIC) => jks::add(self, bytes, of_store, of_key),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => bail!("the text is UTF-16; save it as UTF-8"),
            _ if text.contains(pem::BEGIN) => pem::add(self, &text, of_key),
            _ => pkcs12::add(self, bytes, of_store),
        }
    }

    /// Adds a trusted certificate entry of a store.
    pub fn add_trusted(&mut self, certificate: &[u8]) {
        if self.purpose == Purpose::Trust {
            self.certificates.push(certificate.to_vec().into());
        }
    }

    /// Adds an entry of a store with a private key, as PKCS #8. As in Java, its own certificate is trusted, but not its issuers.
    pub fn add_key_entry(&mut self, chain: &[&[u8]], key: impl FnOnce() -> Result<Vec<u8>>) -> Result<()> {
        let count = if self.purpose == Purpose::Trust { 1 } else { chain.len() };
        self.certificates.extend(chain.iter().take(count).map(|certificate| certificate.to_vec().into()));
        if self.purpose == Purpose::Identity {
            self.keys.push(PrivateKeyDer::Pkcs8(key()?.into()));
        }
        Ok(())
    }
}
