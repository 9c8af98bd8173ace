//! The keys `listener.name.NAME.ssl.*` that can be altered for one broker: its certificates, and whom it trusts (KIP-226).

use super::ConfigKind;

const ALTERABLE: [(&str, ConfigKind); 13] = [
    ("ssl.ca.location", ConfigKind::String),
    ("ssl.certificate.location", ConfigKind::String),
    ("ssl.key.location", ConfigKind::String),
    ("ssl.key.password", ConfigKind::Password),
    ("ssl.keystore.certificate.chain", ConfigKind::Password),
    ("ssl.keystore.key", ConfigKind::Password),
    ("ssl.keystore.location", ConfigKind::String),
    ("ssl.keystore.password", ConfigKind::Password),
    ("ssl.keystore.type", ConfigKind::String),
    ("ssl.truststore.certificates", ConfigKind::Password),
    ("ssl.truststore.location", ConfigKind::String),
    ("ssl.truststore.password", ConfigKind::Password),
    ("ssl.truststore.type", ConfigKind::String),
];

/// A key for TLS, with or without the prefix of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsKey<'a> {
    pub listener: Option<&'a str>,
    /// `None` if the key cannot be altered.
    pub kind: Option<ConfigKind>,
}

impl TlsKey<'_> {
    /// `None` for the name of any other setting.
    pub fn parse(name: &str) -> Option<TlsKey<'_>> {
        let prefixed = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
        let (listener, key) = prefixed.map_or((None, name), |(listener, key)| (Some(listener), key));
        let kind = ALTERABLE.iter().find(|(alterable, _)| *alterable == key).map(|(_, kind)| *kind);
        key.starts_with("ssl.").then_some(TlsKey { listener, kind })
    }
}
