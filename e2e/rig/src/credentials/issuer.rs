//! An issuer of tokens for OAUTHBEARER, which signs by RS256.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use serde_json::json;

use super::openssl;

const NAME: &str = "test-issuer";
const AUDIENCE: &str = "kafka";

pub struct Issuer {
    dir: PathBuf,
}

impl Issuer {
    pub fn new(parent: &Path) -> Result<Issuer> {
        let dir = parent.join(NAME);
        fs::create_dir_all(&dir)?;
        openssl(&dir, "genrsa -out key.pem 2048")?;
        let public = openssl(&dir, "rsa -in key.pem -RSAPublicKey_out -outform DER")?.stdout;
        // After the headers of the sequence and of the number, and a zero for its sign.
        let modulus = BASE64.encode(public.get(9..9 + 256).context("the public key is too short")?);
        let keys = json!({"keys": [{"kty": "RSA", "kid": "1", "n": modulus, "e": "AQAB"}]});
        fs::write(dir.join("keys.json"), keys.to_string())?;
        Ok(Issuer { dir })
    }

    /// With these, a broker accepts its tokens.
    pub fn settings(&self) -> [String; 3] {
        [
            format!("sasl.oauthbearer.jwks.endpoint.url=file:{}/keys.json", self.dir.display()),
            format!("sasl.oauthbearer.expected.issuer={NAME}"),
            format!("sasl.oauthbearer.expected.audience={AUDIENCE}"),
        ]
    }

    /// Valid for an hour.
    pub fn token(&self, user: &str) -> Result<String> {
        let now = UNIX_EPOCH.elapsed()?.as_secs();
        let claims = json!({"iss": NAME, "aud": AUDIENCE, "sub": user, "iat": now, "exp": now + 3600});
        let parts = [json!({"alg": "RS256", "kid": "1"}), claims];
        let signed = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        fs::write(self.dir.join(user), &signed)?;
        let signature = openssl(&self.dir, &format!("dgst -sha256 -sign key.pem {user}"))?.stdout;
        Ok(format!("{signed}.{}", BASE64.encode(signature)))
    }
}
