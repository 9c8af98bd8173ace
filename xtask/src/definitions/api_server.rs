//! A Kubernetes API server and its etcd on loopback. It has no nodes and no controllers, so it needs no root.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::credentials::Authority;
use chronik_rig::http;
use chronik_rig::ports::{address, free_addresses, free_ports};
use chronik_rig::process::{Run, Running, until};
use serde_json::Value;
use tempfile::TempDir;

/// For a start on a slow machine that runs other steps too.
const LIMIT: Duration = Duration::from_secs(300);
/// A key with its certificate. It serves TLS, identifies the client, and would sign the tokens of service accounts.
const IDENTITY: &str = "identity.pem";
const AUTHORITY: &str = "authority.pem";

/// Dropping it kills both programs, and then removes their files.
pub struct ApiServer {
    server: Running,
    etcd: Running,
    client: Client,
}

/// What the API server says to a new object.
pub enum Verdict {
    Accepted,
    Refused { message: String },
}

impl ApiServer {
    /// Returns when it is ready.
    pub fn start(server_program: &Path, etcd_program: &Path) -> Result<ApiServer> {
        let dir = tempfile::tempdir()?;
        let authority = Authority::new(dir.path(), "authority")?;
        fs::write(dir.path().join(AUTHORITY), &authority.certificate)?;
        fs::write(dir.path().join(IDENTITY), authority.issue("admin", 1)?)?;

        // The API server gives up if etcd takes too long, so it starts second.
        let [etcd_address, peer_address] = free_addresses()?;
        let options = format!(
            "--unsafe-no-fsync --listen-client-urls=http://{etcd_address} \
             --advertise-client-urls=http://{etcd_address} --listen-peer-urls=http://{peer_address}"
        );
        let mut etcd = Run::new(etcd_program).args(options.split(' ')).dir(dir.path()).start()?;
        until("etcd is healthy", LIMIT, || {
            etcd.check_alive()?;
            Ok(http::get(&etcd_address, "/health").is_ok())
        })?;

        // Without the plugin NamespaceLifecycle, an object may name a namespace that does not exist.
        let port = free_ports(1)?;
        let options = format!(
            "--etcd-servers=http://{etcd_address} --bind-address=127.0.0.1 --secure-port={port} \
             --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=. \
             --tls-cert-file={IDENTITY} --tls-private-key-file={IDENTITY} --client-ca-file={AUTHORITY} \
             --service-account-key-file={IDENTITY} --service-account-signing-key-file={IDENTITY} \
             --service-account-issuer=chronik --disable-admission-plugins=NamespaceLifecycle \
             --request-timeout={}s",
            LIMIT.as_secs()
        );
        let server = Run::new(server_program).args(options.split(' ')).dir(dir.path()).start()?;
        let mut started = ApiServer { server, etcd, client: Client { address: address(port), dir } };
        started.wait_for("/readyz")?;
        Ok(started)
    }

    /// Waits until it answers a GET of `path` with success.
    pub fn wait_for(&mut self, path: &str) -> Result<()> {
        let waited = until(&format!("the API server serves {path}"), LIMIT, || {
            self.etcd.check_alive()?;
            self.server.check_alive()?;
            // Each try starts a program, which takes the processor from the server.
            std::thread::sleep(Duration::from_millis(100));
            Ok(self.client.request(path).output().is_ok())
        });
        waited.with_context(|| format!("the API server's log ends with:\n{}\n", self.server.tail()))
    }

    /// Its major and minor version, as in `1.31`.
    pub fn release(&self) -> Result<String> {
        let version: Value = serde_json::from_slice(&self.client.request("/version").output()?.stdout)?;
        let version = version["gitVersion"].as_str().context("the API server names no version")?;
        Ok(super::release_of(version.trim_start_matches('v')))
    }

    /// Sends an object in YAML or JSON to `path`.
    ///
    /// # Errors
    /// If the request fails for another reason than the object's content.
    pub fn create(&self, path: &str, object: &str) -> Result<Verdict> {
        fs::write(self.client.dir.path().join("object"), object)?;
        let body = ["--header", "Content-Type: application/yaml", "--data-binary", "@object"];
        let output = self.client.request(path).args(body).may_fail().output()?;
        if output.success {
            return Ok(Verdict::Accepted);
        }

        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let is_refusal = status["reason"] == "Invalid" || status["reason"] == "BadRequest";
        let message = status["message"].as_str().filter(|_| is_refusal);
        let message = message.with_context(|| format!("{path}: {}{}", output.stderr, output.text()))?;
        Ok(Verdict::Refused { message: message.to_owned() })
    }
}

struct Client {
    address: String,
    dir: TempDir,
}

impl Client {
    /// The command fails if the response has the status of an error.
    fn request(&self, path: &str) -> Run {
        Run::new("curl")
            .args(["--disable", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*"])
            .args(["--cacert", AUTHORITY, "--cert", IDENTITY])
            .args([format!("https://{}{path}", self.address)])
            .dir(self.dir.path())
            .limit(LIMIT)
    }
}
