//! A real S3 server on loopback: [SeaweedFS](crate::conda::SEAWEEDFS).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::directory::empty_directory;
use crate::http;
use crate::ports::{address, free_ports};
use crate::process::{Run, Running, until};

const LIMIT: Duration = Duration::from_secs(600);

pub const BUCKET: &str = "chronik";
/// The only keys that the server accepts, by the names of their variables.
pub const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-s3cr3t")];

/// Dropping it ends the server.
pub struct S3 {
    pub process: Running,
    pub address: String,
    /// If it has a certificate.
    pub tls_address: String,
    /// Has a file for each of the [`KEYS`].
    pub keys_dir: PathBuf,
}

impl S3 {
    /// Starts a server with the empty [`BUCKET`] in `dir`, which is emptied first. `pem` has its key and certificate for TLS.
    pub fn start(program: &Path, dir: &Path, pem: Option<&str>) -> Result<S3> {
        empty_directory(dir)?;
        let keys_dir = dir.join("keys");
        fs::create_dir_all(&keys_dir)?;
        KEYS.iter().try_for_each(|(name, value)| fs::write(keys_dir.join(name), value))?;
        let [(_, id), (_, secret)] = KEYS;
        // An administrator's requests would create missing buckets.
        let user = format!(
            r#"{{"name":"test","credentials":[{{"accessKey":"{id}","secretKey":"{secret}"}}],"actions":["Read","Write","List"]}}"#
        );
        fs::write(dir.join("users.json"), format!(r#"{{"identities":[{user}]}}"#))?;
        let port = free_ports(9)?;
        let ports = (port..).step_by(2).zip(["s3", "filer", "master", "volume"]);
        let ports = ports.flat_map(|(port, part)| {
            [format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", port + 1)]
        });
        let options = "server -s3 -ip=127.0.0.1 -dir=. -s3.config=users.json -s3.port.iceberg=0 -master.telemetry=false \
            -master.volumeSizeLimitMB=4096 -volume.max=100 -volume.minFreeSpace=1GiB -master.raftHashicorp \
            -filer.localSocket=filer.sock -s3.localSocket=s3.sock";
        let mut server = Run::new(program).dir(dir).args(options.split_whitespace()).args(ports);
        if let Some(pem) = pem {
            fs::write(dir.join("server.pem"), pem)?;
            server = server.args([
                "-s3.key.file=server.pem",
                "-s3.cert.file=server.pem",
                &format!("-s3.port.https={}", port + 8),
            ]);
        }
        let mut process = server.start_with_log(&dir.join("server.log"))?;
        let send = |port: u16, line: &str| {
            http::exchange(&address(port), &format!("{line} HTTP/1.0\r\nContent-Length: 0\r\n\r\n"))
        };
        until("the S3 server answers", LIMIT, || {
            process.check_alive().map(|()| send(port, "GET /").is_ok())
        })?;
        let created = send(port + 2, &format!("POST /buckets/{BUCKET}/"))?;
        ensure!(created.contains(" 201 "), "cannot create the bucket: {created}");
        Ok(S3 { process, address: address(port), tls_address: address(port + 8), keys_dir })
    }

    /// The settings of a broker that reaches this server at `endpoint`.
    pub fn settings(&self, endpoint: &str) -> Vec<String> {
        vec![
            format!("chronik.tier.url=s3://{BUCKET}/tests"),
            format!("chronik.tier.endpoint={endpoint}"),
            format!("chronik.tier.credentials={}", self.keys_dir.display()),
        ]
    }
}
