//! Checks the claims of a JSON Web Token (RFC 7519), whose signature is already verified.

use serde_json::Value;

/// The `sasl.oauthbearer.*` keys for claims.
#[derive(Clone, Debug)]
pub struct Expected {
    pub issuer: String,
    /// If empty, a token must name no audience, since it would be meant for somebody else.
    pub audiences: Vec<String>,
    pub skew_ms: i64,
    pub user_claim: String,
}

impl Expected {
    /// The user, and for how many more milliseconds the token is accepted.
    ///
    /// # Errors
    /// Why the token is rejected, for the log.
    pub fn check(&self, claims: &[u8], now_ms: i64) -> Result<(String, u64), String> {
        let claims: Value =
            serde_json::from_slice(claims).map_err(|_| "the claims of the token are not JSON")?;
        let user = claims[&self.user_claim].as_str().map(str::trim).filter(|user| !user.is_empty());
        let user = user.ok_or_else(|| format!("the token has no claim {:?}", self.user_claim))?;
        let refuse = |why: &str| Err(format!("the token of {user:?} {why}"));

        // A valid signature is not enough: the same keys may sign tokens for other services.
        if claims["iss"] != self.issuer {
            return refuse(&format!(
                "has the unexpected issuer {} (sasl.oauthbearer.expected.issuer)",
                claims["iss"]
            ));
        }
        if !self.accepts_audience(&claims["aud"]) {
            return refuse(&format!(
                "is for the audience {} (sasl.oauthbearer.expected.audience)",
                claims["aud"]
            ));
        }

        // Claims have times in seconds since 1970. The issuer's clock may differ from this one by `skew_ms`.
        let until_ms = |time: &Value| Some(((time.as_f64()? * 1000.0) as i64).saturating_sub(now_ms));
        if claims.get("nbf").is_some_and(|start| until_ms(start).is_none_or(|ms| ms > self.skew_ms)) {
            return refuse("is not valid yet");
        }
        match until_ms(&claims["exp"]).map(|ms| ms.saturating_add(self.skew_ms)) {
            Some(left_ms @ 1..) => Ok((user.to_owned(), left_ms.unsigned_abs())),
            Some(_) => refuse("has expired"),
            None => refuse("does not say when it expires"),
        }
    }

    /// Whether the claim `aud` has one of the expected audiences. It may be missing only if none is expected.
    fn accepts_audience(&self, claim: &Value) -> bool {
        let is_expected = |audience: &Value| self.audiences.iter().any(|expected| audience == expected);
        match claim {
            Value::Null => self.audiences.is_empty(),
            Value::Array(all) => all.iter().any(is_expected),
            one => is_expected(one),
        }
    }
}
