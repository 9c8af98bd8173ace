//! What a certificate says: its subject, when it is valid, and whether it may sign others.

use std::io;
use std::ops::Range;
use std::time::SystemTime;

use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{AnyRef, Decode, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage};

/// Other attributes, such as an email address, are written as numbers.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub fn validity(certificate: &[u8]) -> Option<Range<SystemTime>> {
    let valid = *Certificate::from_der(certificate).ok()?.tbs_certificate().validity();
    Some(valid.not_before.to_system_time()..valid.not_after.to_system_time())
}

/// The name of a certificate's issuer, in DER.
pub(crate) fn issuer_der(certificate: &[u8]) -> Option<Vec<u8>> {
    Certificate::from_der(certificate).ok()?.tbs_certificate().issuer().to_der().ok()
}

/// Whether a certificate may sign others (RFC 5280, 4.2.1.3 and 4.2.1.9). Version 1 has no extensions that could say so, and
/// counts if it is self-issued. Only the fields that matter are decoded: old authorities break the rules for others.
pub fn is_authority(certificate: &[u8]) -> bool {
    may_sign_certificates(certificate).unwrap_or(false)
}

/// `None` if a field that is needed is missing or cannot be decoded.
fn may_sign_certificates(certificate: &[u8]) -> Option<bool> {
    const VERSION_TAG: u32 = 0;
    const EXTENSIONS_TAG: u32 = 3;
    let is_tagged = |field: &AnyRef<'_>, number| {
        field.tag() == Tag::ContextSpecific { constructed: true, number: TagNumber(number) }
    };
    let fields: Vec<AnyRef<'_>> = Vec::<AnyRef<'_>>::from_der(certificate).ok()?.first()?.decode_as().ok()?;

    // Version 1 is the default, which is left out.
    if !is_tagged(fields.first()?, VERSION_TAG) {
        let issuer = fields.get(2)?;
        let subject = fields.get(4)?;
        return Some(issuer == subject);
    }

    let extensions = fields.iter().find(|field| is_tagged(field, EXTENSIONS_TAG))?;
    let extensions = Extensions::from_der(extensions.value()).ok()?;
    let value = |oid| extensions.iter().find(|one| one.extn_id == oid).map(|one| one.extn_value.as_bytes());
    let usage_allows_it = match value(KeyUsage::OID) {
        Some(usage) => KeyUsage::from_der(usage).ok()?.key_cert_sign(),
        None => true,
    };
    Some(usage_allows_it && BasicConstraints::from_der(value(BasicConstraints::OID)?).ok()?.ca)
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

/// The subject of a certificate in DER, written as Java writes RFC 2253, so that ACLs made for Kafka match.
///
/// # Errors
/// If that cannot be read.
pub fn subject(certificate: &[u8]) -> io::Result<String> {
    let certificate = Certificate::from_der(certificate).map_err(io::Error::other)?;
    let mut parts = Vec::new();
    for part in certificate.tbs_certificate().subject().iter_rdn() {
        parts.push(part.iter().map(attribute).collect::<io::Result<Vec<_>>>()?.join("+"));
    }
    parts.reverse();
    Ok(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue) -> io::Result<String> {
    let oid = attribute.oid.to_string();
    let bytes = attribute.value.value();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let text = match attribute.value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            str::from_utf8(bytes).ok()
        }
        _ => None,
    };

    // An attribute without a keyword, or one that is not text, is written in hexadecimal.
    let mut written = format!("{}=", keyword.unwrap_or(&oid));
    let Some(text) = keyword.and(text) else {
        written.push('#');
        written.extend(
            attribute.value.to_der().map_err(io::Error::other)?.iter().map(|byte| format!("{byte:02x}")),
        );
        return Ok(written);
    };

    // Blanks are escaped only at the beginning and at the end.
    let blanks = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(blanks).len()..text.trim_end_matches(blanks).len();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => written.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => written.extend(['\\', c]),
            _ => written.push(c),
        }
    }
    Ok(written)
}
