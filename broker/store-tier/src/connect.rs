//! Builds the client of a store. Without credentials, the library would ask the cloud's metadata service, so the configured
//! source of credentials is checked to be complete.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_net::http_client;
use chronik_base_tls::{Role, Tls};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use crate::TierError;
use crate::progress::Transport;
use crate::settings::{Credentials, Kind, Location, Settings};

const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// The library's own retries, for throttling and lost connections. Longer failures are retried by the caller, which reports them.
const RETRIES: usize = 3;
const RETRY_LIMIT: Duration = Duration::from_secs(10);

/// The credentials, by the names of their environment variables. No `Debug`, since these are secret.
#[derive(Default, PartialEq, Eq)]
pub struct Variables(BTreeMap<&'static str, String>);

/// Alternative sets of required variables, and optional ones.
type Needs = (&'static [&'static [&'static str]], &'static [&'static str]);

fn needs(kind: Kind, credentials: &Credentials) -> Needs {
    use Credentials::{Directory, Environment, Instance, WorkloadIdentity};
    match (kind, credentials) {
        (Kind::S3, Environment | Directory(_)) => {
            (&[&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]], &["AWS_SESSION_TOKEN"])
        }
        (Kind::S3, WorkloadIdentity) => (
            &[
                &["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"],
                &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
            ],
            &["AWS_ENDPOINT_URL_STS"],
        ),
        (Kind::Google, Environment | Directory(_)) => (&[&["GOOGLE_SERVICE_ACCOUNT_KEY"]], &[]),
        (Kind::Azure, Environment | Directory(_)) => {
            (&[&["AZURE_STORAGE_ACCOUNT_KEY"], &["AZURE_STORAGE_SAS_TOKEN"]], &[])
        }
        (Kind::Azure, WorkloadIdentity) => (
            &[&["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"]],
            &["AZURE_AUTHORITY_HOST"],
        ),
        (Kind::Azure, Instance) => (&[&[]], &["AZURE_CLIENT_ID"]),
        // On GKE, the metadata service answers for the pod's service account.
        (Kind::Google, WorkloadIdentity) | (_, Instance) => (&[&[]], &[]),
    }
}

/// Reads the credentials from the environment, or from a directory with a file for each variable. The first complete set
/// among the alternatives of `needs` is used. A store that is not a bucket needs none. Blocks.
///
/// # Errors
/// If no source of credentials is set, no set is complete, or a value cannot be an HTTP header.
pub fn variables(settings: &Settings) -> Result<Variables, TierError> {
    let Some(Location::Bucket { kind, .. }) = &settings.location else { return Ok(Variables::default()) };
    let credentials = settings.credentials.as_ref();
    let credentials =
        credentials.ok_or_else(|| TierError::Settings("chronik.tier.credentials is not set".into()))?;

    let read = |name: &&'static str| {
        let text = match credentials {
            Credentials::Directory(dir) => std::fs::read_to_string(dir.join(name)).ok()?,
            _ => std::env::var(name).ok()?,
        };
        // A file may begin with a byte order mark, and end with a newline.
        let value = text.trim_start_matches('\u{feff}').trim();
        (!value.is_empty()).then(|| (*name, value.to_string()))
    };

    let (alternatives, optional) = needs(*kind, credentials);
    let found =
        alternatives.iter().find_map(|names| names.iter().map(read).collect::<Option<BTreeMap<_, _>>>());
    let Some(mut found) = found else {
        let names: Vec<String> = alternatives.iter().map(|names| names.join(" and ")).collect();
        let place = match credentials {
            Credentials::Directory(dir) => format!("as readable files in {}", dir.display()),
            _ => "in the environment".to_string(),
        };
        return Err(TierError::Settings(format!(
            "chronik.tier.credentials needs {} {place}",
            names.join(", or ")
        )));
    };
    found.extend(optional.iter().filter_map(read));

    // These values become HTTP headers, and the library panics if a header is invalid.
    let is_header = |name: &str| name.starts_with("AWS_") || name.starts_with("AZURE_STORAGE_");
    if let Some((name, _)) =
        found.iter().find(|(name, value)| is_header(name) && value.contains(char::is_control))
    {
        return Err(TierError::Settings(format!("{name} has several lines, or control characters")));
    }
    Ok(Variables(found))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn transport(settings: &Settings) -> Result<Transport, TierError> {
    let trust = settings
        .ca_file
        .iter()
        .map(|file| ("ssl.truststore.location".to_string(), file.display().to_string()));
    let tls = Tls::new(chronik_base_tls::Settings::new(&trust.collect(), ""), Role::Client);
    let is_plain = settings.endpoint.as_ref().is_some_and(|url| url.scheme() == "http");
    let tls = match tls {
        Err(_) if is_plain && settings.ca_file.is_none() => None,
        tls => Some(tls.map_err(|e| TierError::Settings(format!("chronik.tier.ca.file: {e:#}")))?),
    };
    let client = http_client::external(tls.as_ref()).http1_only().connect_timeout(CONNECT_LIMIT).build();
    client.map(Transport).map_err(|e| TierError::Settings(e.to_string()))
}

fn directory(path: &Path) -> Result<Arc<dyn ObjectStore>, TierError> {
    // It is not created: it may be a volume that is not mounted.
    let missing = |_| TierError::Unavailable(format!("the directory {} does not exist", path.display()));
    Ok(Arc::new(
        LocalFileSystem::new_with_prefix(path)
            .map_err(missing)?
            .with_fsync(true)
            .with_automatic_cleanup(true),
    ))
}

/// The clients of one store.
#[derive(Clone)]
pub struct Clients {
    pub usual: Arc<dyn ObjectStore>,
    /// For S3: it uploads with a checksum, which Object Lock needs and some servers reject, and deletes each key by itself.
    pub fallback: Option<Arc<dyn ObjectStore>>,
}

/// Whether requests have the bucket in their path. A name with dots does not match the certificate of Amazon's hosts.
pub(crate) fn is_path_style(settings: &Settings, bucket: &str) -> bool {
    let is_host_name = bucket.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    settings.path_style.unwrap_or(settings.endpoint.is_some() || !is_host_name)
}

/// Builds the clients, and sends no request. Blocks.
pub fn connect(settings: &Settings, variables: &Variables) -> Result<Clients, TierError> {
    let (kind, name, prefix) = match &settings.location {
        Some(Location::Bucket { kind, name, prefix }) => (kind, name, prefix),
        Some(Location::Directory(path)) => return Ok(Clients { usual: directory(path)?, fallback: None }),
        None => return Err(TierError::NoStore),
    };

    let bucket = Bucket { name, settings, variables, http: transport(settings)? };
    let prefix = object_store::path::Path::parse(prefix).map_err(|e| TierError::Settings(e.to_string()))?;
    let within_prefix = |built: Built| -> Result<Arc<dyn ObjectStore>, TierError> {
        let store = built.map_err(|e| variables.explain(&e))?;
        Ok(Arc::new(PrefixStore::new(store, prefix.clone())))
    };

    Ok(match kind {
        Kind::S3 => Clients {
            usual: within_prefix(bucket.s3(S3Client::Usual))?,
            fallback: Some(within_prefix(bucket.s3(S3Client::Fallback))?),
        },
        Kind::Google => Clients { usual: within_prefix(bucket.google())?, fallback: None },
        Kind::Azure => Clients { usual: within_prefix(bucket.azure())?, fallback: None },
    })
}

impl Variables {
    /// The variables by the library's names for them.
    fn as_config(&self) -> impl Iterator<Item = (String, &String)> {
        self.0.iter().map(|(name, value)| (name.to_ascii_lowercase(), value))
    }

    /// Why no client can be built. The library's message may quote a key that it cannot parse, so it is shown only without any.
    fn explain(&self, error: &object_store::Error) -> TierError {
        if self.0.is_empty() {
            return TierError::Settings(error.to_string());
        }
        let names: Vec<&str> = self.0.keys().copied().collect();
        TierError::Settings(format!("the credentials in {} are malformed", names.join(", ")))
    }
}

type Built = object_store::Result<Arc<dyn ObjectStore>>;

/// See [`Clients`].
#[derive(PartialEq, Eq)]
enum S3Client {
    Usual,
    Fallback,
}

/// What the client of a bucket is built from.
struct Bucket<'a> {
    name: &'a str,
    settings: &'a Settings,
    variables: &'a Variables,
    http: Transport,
}

fn retry_config() -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_LIMIT, ..RetryConfig::default() }
}

impl Bucket<'_> {
    fn endpoint(&self) -> Option<String> {
        self.settings.endpoint.as_ref().map(|url| url.as_str().trim_end_matches('/').to_string())
    }

    fn s3(&self, client: S3Client) -> Built {
        let path_style = is_path_style(self.settings, self.name);
        let region = self.settings.region.clone().or_else(|| std::env::var("AWS_REGION").ok());
        let mut s3 = AmazonS3Builder::new()
            .with_bucket_name(self.name)
            .with_region(region.as_deref().unwrap_or("us-east-1"))
            .with_virtual_hosted_style_request(!path_style);
        if client == S3Client::Fallback {
            s3 = s3.with_checksum_algorithm(Checksum::SHA256).with_disable_bulk_delete(true);
        }

        if let Some(mut endpoint) = self.endpoint() {
            // The library does not add the bucket to the host of an endpoint that it is given.
            if !path_style {
                endpoint = endpoint.replacen("://", &format!("://{}.", self.name), 1);
            }
            s3 = s3.with_endpoint(endpoint);
        }

        for (name, value) in self.variables.as_config() {
            s3 = s3.with_config(name.parse::<AmazonS3ConfigKey>()?, value);
        }
        Ok(Arc::new(s3.with_retry(retry_config()).with_http_connector(self.http.clone()).build()?))
    }

    fn google(&self) -> Built {
        // Google bills each key of a batch as a request. The library neither retries the keys of a batch, nor reports their statuses.
        let mut google =
            GoogleCloudStorageBuilder::new().with_bucket_name(self.name).with_disable_bulk_delete(true);
        if let Some(endpoint) = self.endpoint() {
            google = google.with_base_url(&endpoint);
        }

        for (name, value) in self.variables.as_config() {
            google = google.with_config(name.parse::<GoogleConfigKey>()?, value);
        }
        Ok(Arc::new(google.with_retry(retry_config()).with_http_connector(self.http.clone()).build()?))
    }

    fn azure(&self) -> Built {
        let account = self.settings.azure_account.clone().unwrap_or_default();
        let mut azure = MicrosoftAzureBuilder::new().with_account(account).with_container_name(self.name);
        if let Some(endpoint) = self.endpoint() {
            azure = azure.with_endpoint(endpoint);
        }

        for (name, value) in self.variables.as_config() {
            azure = azure.with_config(name.parse::<AzureConfigKey>()?, value);
        }
        Ok(Arc::new(azure.with_retry(retry_config()).with_http_connector(self.http.clone()).build()?))
    }
}
