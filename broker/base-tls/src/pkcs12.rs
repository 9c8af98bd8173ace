//! Stores in PKCS #12, as keytool and openssl write them.

use anyhow::{Result, anyhow};
use p12_keystore::error::Error;
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, Pkcs12ImportPolicy};

use crate::material::{Content, Password};

pub fn add(content: &mut Content, bytes: &[u8], password: Password<'_>) -> Result<()> {
    let store = KeyStore::from_pkcs12(bytes, password.value.unwrap_or_default(), Pkcs12ImportPolicy::Strict);
    let store = store.map_err(|e| match e {
        Error::MacError(_) | Error::Pkcs5Error(_) | Error::UnpadError => password.mismatch("the store"),
        Error::DerError(_) => anyhow!("this is not PEM, PKCS12 or JKS"),
        other => anyhow!("the PKCS12 store cannot be read: {other}"),
    })?;
    for (_, entry) in store.entries() {
        match entry {
            KeyStoreEntry::Certificate(certificate) => content.add_trusted(certificate.as_der()),
            KeyStoreEntry::PrivateKeyChain(entry) => {
                let chain: Vec<&[u8]> = entry.certs().iter().map(Certificate::as_der).collect();
                content.add_key_entry(&chain, || Ok(entry.key().as_der().to_vec()))?;
            }
            KeyStoreEntry::Secret(_) => (),
        }
    }
    Ok(())
}
