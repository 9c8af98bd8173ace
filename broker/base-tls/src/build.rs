//! Builds the configurations of rustls.

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, Error, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use crate::Role;
use crate::certificate::{describe, validity};
use crate::material::{Material, Sources};
use crate::settings::{CIPHER_SUITES, PROTOCOLS, Settings};
use crate::trust::Trust;
use crate::verify::{ClientVerifier, ServerVerifier, rejection};

const NO_IDENTITY: &str = "set ssl.keystore.location to a file with certificate and key, \
                           or ssl.certificate.location and ssl.key.location";

/// The configurations for one version of the files.
pub struct Loaded {
    pub sources: Sources,
    pub material: Material,
    pub server: Option<Arc<ServerConfig>>,
    pub client: Option<Arc<ClientConfig>>,
}

impl Loaded {
    pub fn new(settings: &Settings, role: Role, sources: Sources) -> Result<Loaded> {
        let material = Material::parse(settings, &sources)?;
        let provider = Arc::new(provider(settings)?);
        let versions = [("TLSv1.3".to_owned(), &TLS13), ("TLSv1.2".to_owned(), &TLS12)];
        let versions: Vec<&'static SupportedProtocolVersion> = selected(settings, PROTOCOLS, &versions)?;
        let identity = identity(&material, &provider)?;

        let builder = Builder { settings, role, material: &material, provider, versions, identity };
        let server = if role == Role::Client { None } else { Some(builder.server()?) };
        let client = if role == Role::Server { None } else { Some(builder.client()?) };
        Ok(Loaded { sources, material, server, client })
    }
}

/// What the configurations of the server and of the client are both made from.
struct Builder<'a> {
    settings: &'a Settings,
    role: Role,
    material: &'a Material,
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    identity: Option<Arc<SingleCertAndKey>>,
}

impl Builder<'_> {
    fn server(&self) -> Result<Arc<ServerConfig>> {
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .with_context(no_usable_suite)?;
        let verifier = client_verifier(self.settings, self.role, self.material, &self.provider)?;
        let identity =
            self.identity.clone().with_context(|| format!("there is no certificate; {NO_IDENTITY}"))?;
        let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(identity);

        // A resumed session would outlive the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    fn client(&self) -> Result<Arc<ClientConfig>> {
        let trust = Trust::new(self.material, self.role, |roots| {
            WebPkiServerVerifier::builder_with_provider(roots, self.provider.clone()).build()
        })?;
        let verifier = ServerVerifier { trust, checks_host: self.settings.checks_host() };

        // To rustls, every verifier but its own is "dangerous".
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .with_context(no_usable_suite)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

fn no_usable_suite() -> String {
    format!("no usable cipher suite: {CIPHER_SUITES} has none for {PROTOCOLS}")
}

/// The own certificate chain with its private key, if they are configured.
fn identity(material: &Material, provider: &CryptoProvider) -> Result<Option<Arc<SingleCertAndKey>>> {
    let (own, key) = match (material.chain.first(), &material.key) {
        (Some(own), Some(key)) => (own, key),
        (None, None) => return Ok(None),
        (None, Some(_)) => bail!("there is a private key, but no certificate; {NO_IDENTITY}"),
        (Some(own), None) => bail!("there is no private key for {}; {NO_IDENTITY}", describe(own)),
    };

    if let Some(valid) = validity(own) {
        ensure!(SystemTime::now() <= valid.end, "{} has expired", describe(own));
        ensure!(SystemTime::now() >= valid.start, "{} is not valid yet", describe(own));
    }

    let pair =
        CertifiedKey::from_der(material.chain.clone(), key.clone_key(), provider).map_err(|e| match e {
            Error::InconsistentKeys(_) => {
                anyhow!("the private key is not that of {}, which is the first in the chain", describe(own))
            }
            Error::InvalidCertificate(e) => anyhow!("{} {}", describe(own), rejection(&e)),
            _ => anyhow!(
                "unsupported private key; use RSA with 2048 to 8192 bits, ECDSA P-256, P-384 or P-521, or Ed25519"
            ),
        })?;
    Ok(Some(Arc::new(pair.into())))
}

fn client_verifier(
    settings: &Settings,
    role: Role,
    material: &Material,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>> {
    let (name, value) = settings.client_auth();
    let is_required = match value.to_lowercase().as_str() {
        _ if role == Role::Peer => true,
        "required" => true,
        "requested" => false,
        "none" => return Ok(WebPkiClientVerifier::no_client_auth()),
        _ => bail!("{name}={value}: must be one of none, requested, required"),
    };

    let trust = Trust::new(material, role, |roots| {
        WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()
    })?;
    Ok(Arc::new(ClientVerifier::new(trust, is_required)))
}

fn provider(settings: &Settings) -> Result<CryptoProvider> {
    let named =
        |suite: &SupportedCipherSuite| (format!("{:?}", suite.suite()).replace("TLS13_", "TLS_"), *suite);
    let suites: Vec<_> = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().map(named).collect();
    Ok(CryptoProvider {
        cipher_suites: selected(settings, CIPHER_SUITES, &suites)?,
        ..aws_lc_rs::default_provider()
    })
}

/// The entries of `all` that the setting `key` lists; all of them if it is empty. Lists for Java often have obsolete entries,
/// which are ignored.
fn selected<T: Copy>(settings: &Settings, key: &str, all: &[(String, T)]) -> Result<Vec<T>> {
    let (name, list) = settings.get(key).unwrap_or_default();
    let is_listed =
        |one: &str| list.is_empty() || list.split(',').any(|listed| listed.trim().eq_ignore_ascii_case(one));
    let found: Vec<T> = all.iter().filter(|(one, _)| is_listed(one)).map(|(_, value)| *value).collect();
    let names: Vec<&str> = all.iter().map(|(one, _)| one.as_str()).collect();
    ensure!(!found.is_empty(), "{name}={list}: must contain one of {}", names.join(", "));
    Ok(found)
}
