//! PEM. The usual parsers need line breaks, which a value in a properties file has lost.

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::PrivateKeyDer;

use crate::material::{Content, Password, Purpose};

pub const BEGIN: &str = "-----BEGIN ";
const OLD_ENCRYPTION: &str = "the key's encryption is not supported; \
                              convert it with `openssl pkcs8 -topk8 -v2 aes256 -in FILE -out KEY.pem`";

pub fn add(content: &mut Content, text: &str, password: Password<'_>) -> Result<()> {
    for block in text.split(BEGIN).skip(1) {
        let parts = block.split_once("-----END ").and_then(|(block, _)| block.split_once("-----"));
        let (label, body) = parts.context("a PEM block has no END line")?;
        let decode = || {
            let der = BASE64_STANDARD.decode(body.split_whitespace().collect::<String>());
            der.ok().context("a PEM block is not valid base64")
        };

        match label {
            "CERTIFICATE" => content.certificates.push(decode()?.into()),
            _ if content.purpose == Purpose::Trust => (),
            _ if body.contains("Proc-Type:") => bail!(OLD_ENCRYPTION),
            "ENCRYPTED PRIVATE KEY" => content.keys.push(decrypt(&decode()?, password)?),
            "PRIVATE KEY" => content.keys.push(PrivateKeyDer::Pkcs8(decode()?.into())),
            "RSA PRIVATE KEY" => content.keys.push(PrivateKeyDer::Pkcs1(decode()?.into())),
            "EC PRIVATE KEY" => content.keys.push(PrivateKeyDer::Sec1(decode()?.into())),
            _ => (),
        }
    }
    Ok(())
}

fn decrypt(der: &[u8], password: Password<'_>) -> Result<PrivateKeyDer<'static>> {
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(der).ok();
    let encrypted =
        encrypted.filter(|key| key.encryption_algorithm.pbes2().is_some()).context(OLD_ENCRYPTION)?;
    let key = password.value.and_then(|value| encrypted.decrypt(value).ok());
    let key = key.ok_or_else(|| password.mismatch("the key"))?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}
