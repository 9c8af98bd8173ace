//! Issues certificates, and tells when they are due for renewal. All texts are PEM.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::jiff::Timestamp;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::context::fnv;

/// The validity of a certificate authority. It is renewed after two thirds, and the last third outlasts any certificate that
/// it signs.
const AUTHORITY_DAYS: i32 = 3650;
/// Certificates begin this much earlier, for machines whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// A certificate and its PKCS #8 key.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// What a certificate is valid for, with the hosts of a server.
#[derive(Clone, Copy, Debug)]
pub enum Usage<'a> {
    Client,
    Server(&'a [String]),
    Peer(&'a [String]),
}

impl<'a> Usage<'a> {
    pub fn hosts(self) -> &'a [String] {
        match self {
            Usage::Client => &[],
            Usage::Server(hosts) | Usage::Peer(hosts) => hosts,
        }
    }
}

/// A self-signed certificate authority.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority(Issued);

impl Authority {
    pub fn new(now: Timestamp) -> Result<Authority> {
        Authority::with_key(&KeyPair::generate()?, now)
    }

    pub fn load(certificate: &str, key: &str) -> Result<Authority> {
        // The parser's error may quote the key.
        let pair = KeyPair::from_pem(key).ok().context("the key is not PKCS #8 in PEM")?;
        let subject =
            parse(certificate).context("the certificate is not PEM")?.tbs_certificate().subject().to_string();
        ensure!(
            subject == format!("CN={}", name_of(&pair)),
            "the certificate is not one that the operator has made for this key"
        );
        Ok(Authority(Issued { certificate: certificate.to_string(), key: key.to_string() }))
    }

    /// A new certificate with the same key and name, so that whoever trusts the old or the new one accepts certificates
    /// signed by either.
    pub fn renewed(&self, now: Timestamp) -> Result<Authority> {
        Authority::with_key(&KeyPair::from_pem(&self.0.key)?, now)
    }

    fn with_key(key: &KeyPair, now: Timestamp) -> Result<Authority> {
        let certificate = own_parameters(key, now)?.self_signed(key)?.pem();
        Ok(Authority(Issued { certificate, key: key.serialize_pem() }))
    }

    pub fn own(&self) -> &Issued {
        &self.0
    }

    pub fn needs_renewal(&self, now: Timestamp) -> bool {
        is_old(&self.0.certificate, now)
    }

    /// A certificate with the subject `CN=name` and a new key.
    pub fn issue(&self, name: &str, usage: Usage<'_>, days: i32, now: Timestamp) -> Result<Issued> {
        let mut wanted = parameters(name, usage.hosts(), self.mark(name), days, now)?;
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = match usage {
            Usage::Client => vec![ClientAuth],
            Usage::Server(_) => vec![ServerAuth],
            Usage::Peer(_) => vec![ServerAuth, ClientAuth],
        };

        // The issuer is rebuilt from its key, which determines its name.
        let own_key = KeyPair::from_pem(&self.0.key)?;
        let key = KeyPair::generate()?;
        let issuer = Issuer::new(own_parameters(&own_key, now)?, own_key);
        Ok(Issued { certificate: wanted.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
    }

    /// Whether a certificate has to be issued again: it is old or unreadable, has another name, or the authority has been renewed
    /// or replaced since.
    pub fn is_due(&self, certificate: &str, name: &str, now: Timestamp) -> bool {
        let is_marked = |found: Certificate| {
            found.tbs_certificate().serial_number().as_bytes().ends_with(&self.mark(name))
        };
        !parse(certificate).is_some_and(is_marked) || is_old(certificate, now)
    }

    /// The end of a serial number. Unlike the issuer's name, it changes when the authority is renewed.
    fn mark(&self, name: &str) -> [u8; 8] {
        fnv(format!("{}{name}", self.0.certificate).as_bytes()).to_be_bytes()
    }
}

/// Some clients try only the first trusted authority of a name, so each key gets a name of its own.
fn name_of(key: &KeyPair) -> String {
    format!("Chronik authority {:016x}", fnv(key.public_key_raw()))
}

fn own_parameters(key: &KeyPair, now: Timestamp) -> Result<CertificateParams> {
    let mut own = parameters(&name_of(key), &[], [0; 8], AUTHORITY_DAYS, now)?;
    own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(own)
}

/// What all certificates have. The serial number is positive, unique by its random bytes, and ends with `mark`.
fn parameters(
    name: &str,
    hosts: &[String],
    mark: [u8; 8],
    days: i32,
    now: Timestamp,
) -> Result<CertificateParams> {
    let mut random = [0; 10];
    getrandom::fill(&mut random).map_err(|e| anyhow!("cannot generate random numbers: {e}"))?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now.as_second().try_into()?);

    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.serial_number = Some(SerialNumber::from_slice(&[&[1], &random[..], &mark].concat()));
    parameters.not_before = now - CLOCK_SKEW;
    parameters.not_after = now + Duration::from_secs(u64::from(u16::try_from(days)?) * 86_400);
    Ok(parameters)
}

/// The first certificate of a text.
pub fn der(text: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(text.as_bytes()).ok()
}

fn parse(text: &str) -> Option<Certificate> {
    Certificate::from_der(&der(text)?).ok()
}

fn validity(certificate: &str) -> Option<Range<i64>> {
    let valid = *parse(certificate)?.tbs_certificate().validity();
    let [start, end] =
        [valid.not_before, valid.not_after].map(|time| time.to_unix_duration().as_secs().try_into().ok());
    Some(start?..end?)
}

pub fn expiry(certificate: &str) -> Option<Timestamp> {
    Timestamp::from_second(validity(certificate)?.end).ok()
}

/// Whether `now` is outside the first two thirds of the certificate's validity.
fn is_old(certificate: &str, now: Timestamp) -> bool {
    validity(certificate)
        .is_none_or(|Range { start, end }| !(start..end - (end - start) / 3).contains(&now.as_second()))
}

/// Whether a certificate is valid for a host or wildcard. True for a malformed name: no new certificate would help.
pub fn covers(certificate: &str, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host.replace('*', "any-name")) else { return true };
    let is_valid = der(certificate).is_some_and(|der| {
        ParsedCertificate::try_from(&der)
            .is_ok_and(|parsed| rustls::client::verify_server_name(&parsed, &name).is_ok())
    });
    // rustls accepts no wildcard as short as `*.local`, but other clients do.
    is_valid || lists(certificate, host)
}

/// Whether a certificate has exactly this host name.
fn lists(certificate: &str, host: &str) -> bool {
    let names = parse(certificate).and_then(|found| found.tbs_certificate().get_extension().ok()?);
    names.is_some_and(|(_, SubjectAltName(names))| {
        names.iter().any(|name| matches!(name, GeneralName::DnsName(name) if name.as_str() == host))
    })
}
