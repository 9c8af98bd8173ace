//! Encryption, authentication and authorization.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

/// The certificate of a listener.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListenerTls {
    /// A Secret with `tls.crt`, `tls.key` and optionally `ca.crt`, as from cert-manager. Default: the operator issues a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub secret_name: Option<String>,
    /// Host names and IP addresses for the certificate, besides the advertised and bootstrap addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 253), regex(pattern = r"^(\*\.)?[-A-Za-z0-9.:]+$")))]
    pub extra_names: Vec<String>,
}

impl ListenerTls {
    /// A boolean or an object. Such a field has no type, so the API server neither removes its unknown keys nor runs CEL rules on
    /// it, and the allowed shapes have to be listed.
    pub(super) fn schema(generator: &mut SchemaGenerator) -> Schema {
        // Keywords for objects hold for all other values. So only an object can fail these limits, and every object does.
        let is_object = json!({"not": {"minProperties": 1, "maxProperties": 0}});
        let only = |keys: &[&str]| json!({"required": keys, "maxProperties": keys.len()});
        let mut objects = vec![json!({"maxProperties": 0}), only(&["enabled"])];
        for more in [&["enabled"][..], &[]] {
            let mut both = only(&[&["secretName", "extraNames"], more].concat());
            // Only `secretName: null` passes.
            both["allOf"] = json!([{"properties": {"secretName": {"maxLength": 0}}}]);
            let single = ["secretName", "extraNames"].map(|key| only(&[&[key], more].concat()));
            objects.splice(0..0, single.into_iter().chain([both]));
        }
        let shapes = json!([{"anyOf": [{"enum": [true, false]}, is_object]}, {"anyOf": objects}]);

        let mut schema = Self::json_schema(generator);
        if let Some(Value::Object(properties)) = schema.get_mut("properties") {
            let description =
                "May only be true, which is implied. To turn encryption off, write `tls: false`.";
            let enabled = json!({"type": "boolean", "enum": [true], "description": description});
            properties.insert("enabled".to_string(), enabled);
        }
        schema.remove("type");
        schema.insert("x-kubernetes-preserve-unknown-fields".to_string(), true.into());
        schema.insert("nullable".to_string(), true.into());
        schema.insert("allOf".to_string(), shapes);
        schema
    }

    pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ListenerTls>, D::Error> {
        match Value::deserialize(from)? {
            Value::Bool(is_on) => Ok(is_on.then(ListenerTls::default)),
            other => serde_json::from_value(other).map_err(D::Error::custom),
        }
    }
}

/// How the clients of a listener authenticate.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("(self.type == 'oauth') == has(self.oauth)")
    .message("oauth must be set for type oauth, and only for it"))]
#[x_kube(validation = Rule::new("self.type == 'tls' || !has(self.caSecretName)")
    .message("caSecretName can only be set for type tls"))]
#[serde(rename_all = "camelCase")]
pub struct Authentication {
    /// By a password (`scram-sha-512`, `scram-sha-256`), a certificate (`tls`), or a token (`oauth`).
    #[serde(rename = "type")]
    pub kind: AuthenticationType,
    /// For `tls`: a Secret whose `ca.crt` signs the clients' certificates. Default: only the certificates of ChronikUsers
    /// are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub ca_secret_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuth>,
}

impl Authentication {
    /// The Secret with the certificate authorities of the clients' certificates, or of the issuer of their tokens.
    pub fn issuer_secret(&self) -> Option<&String> {
        self.ca_secret_name.as_ref().or(self.oauth.as_ref().and_then(|oauth| oauth.ca_secret_name.as_ref()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AuthenticationType {
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
    #[serde(rename = "scram-sha-256")]
    ScramSha256,
    Tls,
    OAuth,
}

impl AuthenticationType {
    /// The SASL mechanism of this type. `None` for client certificates.
    pub fn mechanism(self) -> Option<&'static str> {
        match self {
            AuthenticationType::ScramSha512 => Some("SCRAM-SHA-512"),
            AuthenticationType::ScramSha256 => Some("SCRAM-SHA-256"),
            AuthenticationType::OAuth => Some("OAUTHBEARER"),
            AuthenticationType::Tls => None,
        }
    }
}

/// Which OAuth tokens are accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OAuth {
    /// The required value of the claim `iss`.
    #[schemars(length(min = 1, max = 1024))]
    pub issuer: String,
    /// What the claim `aud` must contain.
    #[schemars(length(max = 1024), regex(pattern = "^[^, ][^,]*$"))]
    pub audience: String,
    /// The URL of the issuer's JSON Web Key Set.
    #[schemars(length(max = 1024), regex(pattern = "^https://[^@ ]+$"))]
    pub jwks_url: String,
    /// A Secret whose `ca.crt` is trusted for `jwksUrl`. Default: the public certificate authorities in the broker's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub ca_secret_name: Option<String>,
    /// The claim with the user's name. Default: `sub`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub user_claim: Option<String>,
    /// Send the token of the brokers' ServiceAccount to `jwksUrl`. Kubernetes' own issuer needs that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub service_account_token: bool,
}

/// What clients may do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Authorization {
    /// `acl`: clients may do only what ACLs allow.
    #[serde(default, rename = "type")]
    pub kind: AuthorizationType,
    /// Users that may do everything, such as `User:admin`, `User:CN=admin` or `User:ANONYMOUS`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 512), regex(pattern = "^User:[^;]+$")))]
    pub super_users: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AuthorizationType {
    #[default]
    Acl,
}

/// The certificates that the operator issues.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Certificates {
    /// How long new certificates of brokers and users are valid. They are renewed after two thirds of that.
    #[schemars(range(min = 1, max = 825))]
    pub validity_days: i32,
    /// While the keys of the certificate authorities are replaced: how long clients have to reload their Secrets, after each
    /// of two steps.
    #[schemars(range(min = 5))]
    pub key_overlap_seconds: i32,
}

impl Default for Certificates {
    fn default() -> Self {
        Certificates { validity_days: 365, key_overlap_seconds: 7 * 86_400 }
    }
}

/// The state of a secured cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct SecurityStatus {
    /// The lowest stage of TLS between brokers among all brokers: disabled, allowed, preferred or required.
    pub peer_tls: String,
    /// Whether the operator connects to its own listener, and not to a plaintext one.
    pub uses_operator_listener: bool,
    /// When the first of the brokers' certificates expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificates_expire_at: Option<Time>,
    /// Identifies the current certificates. Missing until all running brokers have loaded them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_revision: Option<String>,
    /// The next step, while the keys of the certificate authorities are replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_replacement: Option<String>,
}
