//! What a truststore vouches for: an authority for the certificates that it has signed, and any other certificate only
//! for itself.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustls::pki_types::CertificateDer;
use rustls::server::VerifierBuilderError;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};

use crate::Role;
use crate::certificate::{describe, is_authority, issuer_der};
use crate::material::Material;

/// The trusted certificates, in verifiers of rustls. These treat each certificate that they are given as an authority.
#[derive(Debug)]
pub struct Trust<V: ?Sized> {
    /// Knows all trusted certificates, so it must not judge a chain.
    pub all: Arc<V>,
    authorities: Option<Arc<V>>,
    /// The trusted certificates that are not authorities. Each is trusted only for itself.
    pinned: Vec<CertificateDer<'static>>,
}

impl<V: ?Sized> Trust<V> {
    pub fn new(
        material: &Material,
        role: Role,
        verifier: impl Fn(Arc<RootCertStore>) -> Result<Arc<V>, VerifierBuilderError>,
    ) -> Result<Trust<V>> {
        let mut all = RootCertStore::empty();
        let mut trusted = material.trusted.clone();
        for certificate in &trusted {
            all.add(certificate.clone())
                .with_context(|| format!("cannot trust {}", describe(certificate)))?;
        }

        // Only a client falls back on the system's authorities. For a server, that would let in everybody with a public
        // certificate.
        if trusted.is_empty() && role == Role::Client {
            trusted = rustls_native_certs::load_native_certs().certs;
            all.add_parsable_certificates(trusted.iter().cloned());
            ensure!(
                !all.is_empty(),
                "no authority is trusted: none is configured, and /etc/ssl/certs has none (package ca-certificates)"
            );
        }
        ensure!(!all.is_empty(), "no authority is trusted; set ssl.truststore.location");

        let (signing, pinned): (Vec<_>, Vec<_>) = trusted.into_iter().partition(|one| is_authority(one));
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(signing);
        let authorities = (!authorities.is_empty()).then(|| verifier(Arc::new(authorities))).transpose()?;
        Ok(Trust { all: verifier(Arc::new(all))?, authorities, pinned })
    }

    /// The issuers of the certificates that are trusted by themselves. Clients offer a certificate only if its issuer is named.
    pub fn pinned_issuers(&self) -> impl Iterator<Item = DistinguishedName> {
        self.pinned.iter().filter_map(|pinned| issuer_der(pinned)).map(DistinguishedName::from)
    }

    /// Checks the certificate of the other side. `verify` asks a verifier about it, with these issuers.
    pub fn check(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        verify: impl FnOnce(&V, &[CertificateDer<'_>]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        use CertificateError::{BadSignature, UnknownIssuer};
        if !self.pinned.iter().any(|pinned| pinned[..] == own[..]) {
            return verify(self.authorities.as_deref().ok_or(UnknownIssuer)?, issuers);
        }
        match verify(&self.all, &[]) {
            // Its issuer does not matter, and is looked for after dates and usage were checked.
            Err(Error::InvalidCertificate(UnknownIssuer | BadSignature)) => Ok(()),
            result => result,
        }
    }
}
