//! The client's side of OAUTHBEARER, for the tools and for links. The token comes from a file, or from the issuer for a
//! client id and a secret (RFC 6749, section 4.4).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use chronik_base_tls::Settings;
use chronik_client::{Beginning, Login};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::{Client, Url};
use serde_json::Value;
use tokio::sync::Mutex;

use super::OAUTHBEARER;
use super::endpoint::Endpoint;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

/// Authenticates with a token. Its clones share the token.
#[derive(Clone)]
pub struct TokenLogin(Arc<Issuer>);

struct Issuer {
    endpoint: Endpoint,
    authorization: String,
    form: String,
    /// The SASL extensions, encoded for the first message (KIP-342).
    extensions: String,
    /// The last token, and the time at which half of its lifetime has passed.
    token: Mutex<Option<(String, Instant)>>,
}

impl fmt::Debug for TokenLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(OAUTHBEARER)
    }
}

impl TokenLogin {
    /// Takes the settings of Java's clients with the `options` of their login module, or the settings of librdkafka.
    ///
    /// # Errors
    /// If a setting is missing or unusable.
    pub fn new(keys: &BTreeMap<String, String>, options: &BTreeMap<String, String>) -> Result<TokenLogin> {
        let key = |name: &str| keys.get(&format!("sasl.oauthbearer.{name}"));
        let url = keys.get(URL).with_context(|| {
            format!("set {URL} to the issuer's token endpoint, or to the file: URL of a token")
        })?;
        let endpoint = Endpoint::new(url.trim(), Settings::new(options, "")).context(URL)?;

        let id = key("client.credentials.client.id").or(key("client.id")).or(options.get("clientId"));
        let secret =
            key("client.credentials.client.secret").or(key("client.secret")).or(options.get("clientSecret"));
        ensure!(
            matches!(endpoint, Endpoint::File(_)) || (id.is_some() && secret.is_some()),
            "set clientId and clientSecret in sasl.jaas.config, or \
             sasl.oauthbearer.client.credentials.client.id and .secret"
        );

        let is_encoded =
            key("header.urlencode").is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        let [id, secret] = [id, secret].map(|part| match part.map_or("", |part| part.trim()) {
            part if is_encoded => form_urlencoded::byte_serialize(part.as_bytes()).collect(),
            part => part.to_owned(),
        });

        let scope = key("scope").or(options.get("scope")).map(|scope| ("scope", scope.trim()));
        let fields = [("grant_type", "client_credentials")].into_iter().chain(scope);
        let extension = |(name, value): (&String, &String)| {
            Some(format!("{}={value}\x01", name.strip_prefix("extension_")?))
        };
        Ok(TokenLogin(Arc::new(Issuer {
            endpoint,
            authorization: format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}"))),
            form: form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish(),
            extensions: options.iter().filter_map(extension).collect(),
            token: Mutex::default(),
        })))
    }
}

impl Issuer {
    async fn token(&self) -> Result<String> {
        if let Endpoint::File(_) = self.endpoint {
            return Ok(String::from_utf8_lossy(&self.endpoint.get().await?).trim().to_owned());
        }

        let mut last = self.token.lock().await;
        if let Some((token, _)) = last.as_ref().filter(|(_, due)| Instant::now() < *due) {
            return Ok(token.clone());
        }

        let request = |client: Client, url: Url| {
            client
                .post(url)
                .header(AUTHORIZATION, &self.authorization)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(self.form.clone())
        };
        let response = self.endpoint.read(request).await?;
        let response: Value = serde_json::from_slice(&response).unwrap_or_default();
        let token = response["access_token"].as_str().context("the response has no access_token")?;

        let half = Duration::from_secs(response["expires_in"].as_u64().unwrap_or(0)) / 2;
        *last = Instant::now().checked_add(half).map(|due| (token.to_owned(), due));
        Ok(token.to_owned())
    }
}

impl Login for TokenLogin {
    fn mechanism(&self) -> &'static str {
        OAUTHBEARER
    }

    fn begin(&mut self) -> Beginning<'_> {
        Box::pin(async {
            let token = self.0.token().await.map_err(|e| format!("cannot get a token from {URL}: {e:#}"))?;
            Ok(format!("n,,\x01auth=Bearer {token}\x01{}\x01", self.0.extensions))
        })
    }

    /// Kafka describes a refusal in a challenge, and returns the error when that is acknowledged (RFC 7628).
    fn step(&mut self, answer: &str) -> Result<Option<String>, &'static str> {
        Ok((!answer.is_empty()).then(|| "\x01".to_owned()))
    }
}
