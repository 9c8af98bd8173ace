//! OAUTHBEARER with signed tokens (RFC 7515, 7518). A token's own `jwk` and `jku` are never used.

use std::time::Duration;

use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use chronik_base_clock::now_ms;
use chronik_logic_data::security::users::claims::Expected;
use chronik_logic_data::security::users::messages;
use serde_json::Value;

use super::key_set::KeySet;
use super::{AuthError, AuthenticatedUser};

/// Checks the tokens of one listener.
pub struct OAuth {
    pub keys: KeySet,
    pub expected: Expected,
}

impl OAuth {
    pub(super) async fn verify(&self, message: &str) -> Result<AuthenticatedUser, AuthError> {
        let (acts_as, token) = messages::bearer(message).ok_or(AuthError::Malformed)?;
        let token = Token::parse(token).ok_or(AuthError::NotSignedJwt)?;

        let is_signed = || self.keys.current().iter().any(|key| token.verify(key).is_some());
        if !is_signed() {
            // The issuer may have a new key.
            let is_current = self.keys.refresh().await;
            if !is_signed() {
                return Err(if is_current {
                    AuthError::UnknownSigningKey
                } else {
                    AuthError::SigningKeysUnavailable
                });
            }
        }

        let checked = self.expected.check(&token.claims, now_ms());
        let (user, left_ms) = checked.map_err(|why| AuthError::Claims(why.to_string()))?;
        if acts_as.is_some_and(|name| name != user) {
            return Err(AuthError::Malformed);
        }
        Ok(AuthenticatedUser { user, valid_for: Some(Duration::from_millis(left_ms)) })
    }
}

struct Token<'a> {
    header: Value,
    claims: Vec<u8>,
    signed: &'a [u8],
    signature: Vec<u8>,
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

impl Token<'_> {
    fn parse(token: &str) -> Option<Token<'_>> {
        let (signed, signature) = token.rsplit_once('.').filter(|(_, signature)| !signature.is_empty())?;
        let (header, claims) = signed.split_once('.')?;
        let header: Value = serde_json::from_slice(&decode(header)?).ok()?;
        // `crit` lists extensions that must be understood, and none is supported.
        if header.get("crit").is_some() {
            return None;
        }
        // Only `alg` and `kid` are kept while the keys are fetched, since parsed JSON takes many times its size.
        let header = serde_json::json!({"alg": header["alg"].as_str(), "kid": header["kid"].as_str()});
        Some(Token {
            header,
            claims: decode(claims)?,
            signed: signed.as_bytes(),
            signature: decode(signature)?,
        })
    }

    /// `Some` if the token is signed with this key (RFC 7517).
    fn verify(&self, key: &Value) -> Option<()> {
        // As in Kafka, the key's own `alg` does not count: issuers give one key for all algorithms of its type.
        let (of_key, of_token) = (&key["kid"], &self.header["kid"]);
        if !of_key.is_null() && !of_token.is_null() && of_key != of_token {
            return None;
        }

        // Some issuers use the standard alphabet of Base64, and write numbers with a sign byte or without leading zeros.
        let part = |name: &str| decode(&key[name].as_str()?.replace('+', "-").replace('/', "_"));
        let number =
            |name: &str| Some(part(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
        let rsa = |algorithm| {
            let key = RsaPublicKeyComponents { n: number("n")?, e: number("e")? };
            key.verify(algorithm, self.signed, &self.signature).ok()
        };
        let curve = |algorithm: &'static dyn signature::VerificationAlgorithm, point: Vec<u8>| {
            UnparsedPublicKey::new(algorithm, point).verify(self.signed, &self.signature).ok()
        };
        let coordinate = |name: &str, bytes: usize| {
            let number = number(name)?;
            Some([vec![0; bytes.checked_sub(number.len())?], number].concat())
        };
        let point = |bytes| Some([vec![4], coordinate("x", bytes)?, coordinate("y", bytes)?].concat());

        // The algorithm must fit the type of the key, so that a token cannot choose how a key is interpreted.
        match (
            self.header["alg"].as_str()?,
            key["kty"].as_str().filter(|kind| *kind == "RSA").or(key["crv"].as_str())?,
        ) {
            ("RS256", "RSA") => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            ("RS384", "RSA") => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            ("RS512", "RSA") => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            ("PS256", "RSA") => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            ("PS384", "RSA") => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            ("PS512", "RSA") => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            ("ES256", "P-256") => curve(&signature::ECDSA_P256_SHA256_FIXED, point(32)?),
            ("ES384", "P-384") => curve(&signature::ECDSA_P384_SHA384_FIXED, point(48)?),
            ("ES512", "P-521") => curve(&signature::ECDSA_P521_SHA512_FIXED, point(66)?),
            ("EdDSA", "Ed25519") => curve(&signature::ED25519, part("x")?),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use base64::prelude::BASE64_STANDARD;
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_may_be_written_as_kafka_accepts_them() {
        // One key in 256 has a coordinate that begins with a zero.
        let generate = || EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        let pair = std::iter::repeat_with(generate).find(|pair| pair.public_key().as_ref()[1] == 0).unwrap();
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let signed =
            [r#"{"alg":"ES256","kid":"a"}"#, "{}"].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        let token = format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));

        let is_accepted = |kid: &str, x: &[u8], y: &[u8]| {
            let (x, y) = (BASE64_STANDARD.encode(x), BASE64_STANDARD.encode(y));
            let key = json!({"kty": "EC", "crv": "P-256", "alg": "ECDSA", "kid": kid, "x": x, "y": y});
            Token::parse(&token).unwrap().verify(&key).is_some()
        };
        assert!(is_accepted("a", x, y) && is_accepted("a", &x[1..], &[&[0], y].concat()));
        assert!(
            !is_accepted("b", x, y) && !is_accepted("a", y, x) && !is_accepted("a", x, &[&[1], y].concat())
        );
    }
}
