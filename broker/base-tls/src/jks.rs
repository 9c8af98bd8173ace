//! Stores in JKS, Java's own format: a header, entries, and a SHA-1 hash of the password and all that. Numbers are big-endian.

use anyhow::{Context, Result, bail, ensure};
use aws_lc_rs::digest::{self, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use x509_cert::der::{AnyRef, Decode};

use crate::material::{Content, Password};

pub const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// The only version since Java 1.2.
const VERSION: usize = 2;
const KEY_ENTRY: usize = 1;
const TRUSTED_ENTRY: usize = 2;
/// The format hashes these words between the password and the store.
const HASH_PREFIX: &[u8] = b"Mighty Aphrodite";
const DAMAGED: &str = "the JKS store is damaged";

/// As in Java, certificates can be read without a password, and the store's password is the default for keys.
pub fn add(content: &mut Content, bytes: &[u8], of_store: Password<'_>, of_key: Password<'_>) -> Result<()> {
    let (body, hash) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().context(DAMAGED)?;
    if of_store.value.is_some_and(|password| sha1(password, &[HASH_PREFIX, body]).as_ref() != hash) {
        return Err(of_store.mismatch("the store"));
    }

    let mut reader = Reader(body);
    reader.take(MAGIC.len())?;
    ensure!(reader.number(4)? == VERSION, DAMAGED);

    for _ in 0..reader.number(4)? {
        let kind = reader.number(4)?;
        let _alias = reader.sized(2)?;
        let _created = reader.take(8)?;
        match kind {
            TRUSTED_ENTRY => content.add_trusted(reader.certificate()?),
            KEY_ENTRY => {
                let key = reader.sized(4)?;
                let chain =
                    (0..reader.number(4)?).map(|_| reader.certificate()).collect::<Result<Vec<_>>>()?;
                content.add_key_entry(&chain, || {
                    let password = of_key.value.or(of_store.value);
                    password
                        .and_then(|password| decrypt(key, password))
                        .ok_or_else(|| of_key.mismatch("the key"))
                })?;
            }
            _ => bail!(DAMAGED),
        }
    }
    Ok(())
}

/// An EncryptedPrivateKeyInfo has a salt, the key XORed with a chain of hashes that begins at the salt, and the key's hash.
fn decrypt(der: &[u8], password: &str) -> Option<Vec<u8>> {
    let protected = Vec::<AnyRef<'_>>::from_der(der).ok()?.get(1)?.value();
    let (salt, rest) = protected.split_first_chunk::<SHA1_OUTPUT_LEN>()?;
    let (encrypted, hash) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;

    let mut key = Vec::new();
    let mut mask = sha1(password, &[salt]);
    for chunk in encrypted.chunks(SHA1_OUTPUT_LEN) {
        key.extend(chunk.iter().zip(mask.as_ref()).map(|(byte, mask)| byte ^ mask));
        mask = sha1(password, &[mask.as_ref()]);
    }

    // With a wrong password, the hash does not match.
    (sha1(password, &[&key]).as_ref() == hash).then_some(key)
}

fn sha1(password: &str, parts: &[&[u8]]) -> Digest {
    let mut hash = digest::Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for unit in password.encode_utf16() {
        hash.update(&unit.to_be_bytes());
    }
    for part in parts {
        hash.update(part);
    }
    hash.finish()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8]> {
        self.0.split_off(..bytes).context(DAMAGED)
    }

    fn number(&mut self, bytes: usize) -> Result<usize> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Bytes after their length.
    fn sized(&mut self, length_bytes: usize) -> Result<&'a [u8]> {
        let length = self.number(length_bytes)?;
        self.take(length)
    }

    fn certificate(&mut self) -> Result<&'a [u8]> {
        let _type = self.sized(2)?;
        self.sized(4)
    }
}
