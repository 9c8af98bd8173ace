//! Where the store is, and how to get access to it.

use std::path::PathBuf;

use reqwest::Url;

/// The static settings `chronik.tier.*`. None of them is secret.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub location: Option<Location>,
    pub endpoint: Option<Url>,
    pub region: Option<String>,
    /// If `None`, path style is used with an endpoint, or if the bucket's name has dots.
    pub path_style: Option<bool>,
    pub azure_account: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub credentials: Option<Credentials>,
    pub memory_bytes: usize,
    /// Limits objects to a smaller size than the memory allows, for the simulator.
    pub object_bytes_max: Option<usize>,
}

/// A bucket and a prefix in it, or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Bucket { kind: Kind, name: String, prefix: String },
    Directory(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    S3,
    Google,
    Azure,
}

const SCHEMES: [(&str, Kind); 3] = [("s3", Kind::S3), ("gs", Kind::Google), ("az", Kind::Azure)];

/// The source of credentials. Nothing else is tried if it has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// Keys in the environment.
    Environment,
    /// A file for each environment variable, as in a mounted Secret.
    Directory(PathBuf),
    /// The service account of a pod.
    WorkloadIdentity,
    /// The role of the machine, from the cloud's metadata service.
    Instance,
}

impl Location {
    pub const RULE: &str =
        "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";

    /// `None` if it does not follow [`Location::RULE`].
    pub fn parse(url: &str) -> Option<Location> {
        let (scheme, rest) = url.split_once("://")?;
        if scheme.eq_ignore_ascii_case("file") {
            return rest.starts_with('/').then(|| Location::Directory(rest.into()));
        }
        let (_, kind) = SCHEMES.into_iter().find(|(name, _)| scheme.eq_ignore_ascii_case(name))?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_matches('/');
        let is_name =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
        let is_prefix = !prefix.contains(['?', '#']) && object_store::path::Path::parse(prefix).is_ok();
        (is_name && is_prefix).then(|| Location::Bucket {
            kind,
            name: name.to_string(),
            prefix: prefix.to_string(),
        })
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "file://{}", path.display()),
            Location::Bucket { kind, name, prefix } => {
                let scheme = SCHEMES.iter().find(|(_, known)| known == kind).map_or("", |(scheme, _)| scheme);
                write!(f, "{scheme}://{name}{}{prefix}", if prefix.is_empty() { "" } else { "/" })
            }
        }
    }
}

impl Credentials {
    pub const RULE: &str = "environment, workload-identity, instance, or the absolute path of a directory";

    /// `None` if it does not follow [`Credentials::RULE`].
    pub fn parse(text: &str) -> Option<Credentials> {
        match text.to_ascii_lowercase().as_str() {
            "environment" => Some(Credentials::Environment),
            "workload-identity" => Some(Credentials::WorkloadIdentity),
            "instance" => Some(Credentials::Instance),
            _ => text.starts_with('/').then(|| Credentials::Directory(text.into())),
        }
    }
}

impl Settings {
    pub const ENDPOINT_RULE: &str = "a URL that begins with https:// or http://, without a user or a query";

    /// `None` if it does not follow [`Settings::ENDPOINT_RULE`].
    pub fn parse_endpoint(text: &str) -> Option<Url> {
        let url = Url::parse(text).ok().filter(|url| ["https", "http"].contains(&url.scheme()))?;
        (url.username().is_empty() && url.password().is_none() && url.query().is_none()).then_some(url)
    }

    /// A key that has to be set, or must not be, with the reason.
    pub fn contradiction(&self) -> Option<(&'static str, &'static str)> {
        let kind = match &self.location {
            Some(Location::Bucket { kind, .. }) => Some(*kind),
            _ => None,
        };
        let is_s3 = kind == Some(Kind::S3);
        let is_azure = kind == Some(Kind::Azure);

        let needs_bucket = "has an effect only if chronik.tier.url names a bucket";
        let needs_s3 = "has an effect only if chronik.tier.url begins with s3://";
        let rules = [
            (
                kind.is_some() && self.credentials.is_none(),
                "chronik.tier.credentials",
                "must be set for a bucket: environment, workload-identity, instance, or a directory with \
                 the keys",
            ),
            (is_azure && self.azure_account.is_none(), "chronik.tier.azure.account", "must be set for az://"),
            (kind.is_none() && self.credentials.is_some(), "chronik.tier.credentials", needs_bucket),
            (kind.is_none() && self.endpoint.is_some(), "chronik.tier.endpoint", needs_bucket),
            (kind.is_none() && self.ca_file.is_some(), "chronik.tier.ca.file", needs_bucket),
            (!is_s3 && self.region.is_some(), "chronik.tier.region", needs_s3),
            (!is_s3 && self.path_style.is_some(), "chronik.tier.path.style", needs_s3),
            (
                !is_azure && self.azure_account.is_some(),
                "chronik.tier.azure.account",
                "has an effect only if chronik.tier.url begins with az://",
            ),
        ];
        rules.into_iter().find(|(is_wrong, ..)| *is_wrong).map(|(_, key, why)| (key, why))
    }
}
