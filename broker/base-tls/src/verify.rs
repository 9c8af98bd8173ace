//! Leaves the checks of certificates to rustls, and says which certificate a handshake has failed with, and why.

use std::cell::Cell;
use std::error::Error as StdError;
use std::io;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, InvalidMessage, SignatureScheme,
};

use crate::certificate::describe;
use crate::trust::Trust;

tokio::task_local! {
    /// The rejected certificate of this handshake. An error that carried it would change the alert that the other side gets.
    static REJECTED: Cell<Option<String>>;
}

fn note_rejected(certificate: &[u8]) {
    let _ = REJECTED.try_with(|rejected| rejected.set(Some(describe(certificate))));
}

/// Runs `work`, which makes a handshake. If TLS has caused its error, also says in plain words what was wrong.
///
/// # Errors
/// The error of `work`, with the explanation if there is one.
pub async fn explained<T, E: StdError + 'static>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, (E, Option<String>)> {
    let (result, rejected) =
        REJECTED.scope(Cell::new(None), async { (work.await, REJECTED.with(Cell::take)) }).await;
    result.map_err(|e| {
        let why = tls_cause(&e).map(|cause| match (cause, rejected) {
            (Error::InvalidCertificate(e), Some(certificate)) => format!("{certificate} {}", rejection(e)),
            (Error::NoCertificatesPresented, _) => "the client has sent no certificate".to_owned(),
            (Error::AlertReceived(alert), _) => {
                format!("the other side has refused it with a TLS alert ({alert:?})")
            }
            (Error::InvalidMessage(InvalidMessage::InvalidContentType), _) => {
                "the other side does not use TLS".to_owned()
            }
            (other, _) => other.to_string(),
        });
        (e, why)
    })
}

fn tls_cause<'a>(e: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    // The `source` of an I/O error skips the error that it wraps.
    match e.downcast_ref::<io::Error>() {
        Some(e) => tls_cause(e.get_ref()?),
        None => e.downcast_ref().or_else(|| tls_cause(e.source()?)),
    }
}

/// What is wrong with a certificate, as the rest of a sentence about it.
pub fn rejection(e: &CertificateError) -> String {
    let text = e.to_string();
    match e {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired, or one of its issuers has".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not from a trusted authority (ssl.truststore.location)".to_owned()
        }
        // Both are what `openssl` makes without further options.
        _ if text.contains("CaUsedAsEndEntity") => {
            "is a CA certificate; issue one with basicConstraints=CA:FALSE".to_owned()
        }
        _ if text.contains("UnsupportedCertVersion") => {
            "is X.509 version 1; issue it with an extension, such as subjectAltName".to_owned()
        }
        _ if text.contains("UnsupportedCriticalExtension") => {
            "has a critical extension that is not supported, such as certificatePolicies, or an issuer has; \
             issue it without `critical`"
                .to_owned()
        }
        _ if text.contains("UnsupportedSignatureAlgorithm") => {
            "is signed with an algorithm that is not supported, or an issuer is; \
             use SHA-256, SHA-384 or SHA-512 with RSA or ECDSA, or Ed25519"
                .to_owned()
        }
        _ => format!("is rejected: {text}"),
    }
}

/// The methods that both kinds of verifiers have.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.trust.all.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.trust.all.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trust.all.supported_verify_schemes()
        }
    };
}

#[derive(Debug)]
pub struct ClientVerifier {
    trust: Trust<dyn ClientCertVerifier>,
    is_required: bool,
    issuers: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub fn new(trust: Trust<dyn ClientCertVerifier>, is_required: bool) -> ClientVerifier {
        let issuers = trust.all.root_hint_subjects().iter().cloned().chain(trust.pinned_issuers()).collect();
        ClientVerifier { trust, is_required, issuers }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let checked = self
            .trust
            .check(own, issuers, |with, issuers| with.verify_client_cert(own, issuers, now).map(drop));
        checked.map(|()| ClientCertVerified::assertion()).inspect_err(|_| note_rejected(own))
    }

    delegate_signatures!();
}

#[derive(Debug)]
pub struct ServerVerifier {
    pub trust: Trust<WebPkiServerVerifier>,
    pub checks_host: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = self.trust.check(own, issuers, |with, issuers| {
            match with.verify_server_cert(own, issuers, host, ocsp, now) {
                // The name is checked last, so everything else is in order.
                Err(Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
                )) => Ok(()),
                result => result.map(drop),
            }
        });

        let checked = checked.and_then(|()| {
            if self.checks_host {
                verify_server_name(&ParsedCertificate::try_from(own)?, host)
            } else {
                Ok(())
            }
        });
        checked.map(|()| ServerCertVerified::assertion()).inspect_err(|_| note_rejected(own))
    }

    delegate_signatures!();
}
