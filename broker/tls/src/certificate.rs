//! What a certificate says: its subject, and when it is valid.

use std::io;
use std::ops::Range;
use std::time::SystemTime;

use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Decode, Encode, Tag, Tagged};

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
    let (oid, bytes) = (attribute.oid.to_string(), attribute.value.value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let text = match attribute.value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            str::from_utf8(bytes).ok()
        }
        _ => None,
    };
    let mut written = format!("{}=", keyword.unwrap_or(&oid));
    let Some(text) = keyword.and(text) else {
        written.push('#');
        written.extend(
            attribute.value.to_der().map_err(io::Error::other)?.iter().map(|byte| format!("{byte:02x}")),
        );
        return Ok(written);
    };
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
