//! The OCI image layout: an index that names a manifest, which names a configuration and one layer, each by its digest.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::rootfs::header;
use crate::VERSION;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// A reference to a blob.
struct Blob {
    digest: String,
    size: u64,
}

impl Blob {
    fn describe(&self, media_type: &str) -> Value {
        json!({ "mediaType": media_type, "digest": self.digest, "size": self.size })
    }
}

/// Where an image goes, which decides on its names.
#[derive(Clone, Copy)]
pub enum Destination<'a> {
    /// Anywhere, under the tag `dev`.
    Any,
    /// It is imported into nodes, and also gets a tag that no other build has.
    Nodes,
    /// It is pushed to this registry, under the version.
    Registry(&'a str),
}

/// How an image is named.
pub struct Names {
    pub repository: String,
    /// The tags in its file.
    tags: Vec<String>,
    /// The tag for a chart. Unless the destination is `Any`, it changes with the content, so that an upgrade restarts pods.
    pub chart_tag: String,
}

impl Names {
    fn of(image: &str, destination: Destination<'_>, manifest: &Blob) -> Names {
        let local = format!("localhost/chronik-{image}");
        let (repository, tags, chart_tag) = match destination {
            Destination::Any => (local, vec!["dev".to_owned()], "dev".to_owned()),
            Destination::Nodes => {
                let own = format!("{VERSION}-{:.12}", manifest.digest.trim_start_matches("sha256:"));
                (local, vec!["dev".to_owned(), own.clone()], own)
            }
            Destination::Registry(registry) => {
                let pinned = format!("{VERSION}@{}", manifest.digest);
                (format!("{registry}/chronik-{image}"), vec![VERSION.to_owned()], pinned)
            }
        };
        Names { repository, tags, chart_tag }
    }

    /// The first name in its file.
    pub fn reference(&self) -> String {
        self.references().swap_remove(0)
    }

    fn references(&self) -> Vec<String> {
        self.tags.iter().map(|tag| format!("{}:{tag}", self.repository)).collect()
    }
}

/// Writes an image with one layer as a tar file. `process` has its user, environment and command.
pub fn write(
    file: &Path,
    image: &str,
    destination: Destination<'_>,
    process: &Value,
    layer: &Path,
) -> Result<Names> {
    let content = digest_of_file(layer)?;
    // A push would compress the layer, and so change the digest that the charts name.
    let (layer, layer_type) = match destination {
        Destination::Registry(_) => (compress(layer)?, format!("{LAYER}+gzip")),
        Destination::Any | Destination::Nodes => (layer.to_owned(), LAYER.to_owned()),
    };
    let layer_blob = digest_of_file(&layer)?;

    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": process,
        "rootfs": { "type": "layers", "diff_ids": [content.digest] },
    })
    .to_string();
    let config_blob = blob(&config);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config_blob.describe(CONFIG),
        "layers": [layer_blob.describe(&layer_type)],
    })
    .to_string();
    let manifest_blob = blob(&manifest);

    let names = Names::of(image, destination, &manifest_blob);
    let entry = |(tag, reference): (&String, String)| {
        let mut named = manifest_blob.describe(MANIFEST);
        named["platform"] = json!({ "architecture": architecture(), "os": "linux" });
        // containerd uses the first annotation as the name of the image, other tools the second one as its tag.
        named["annotations"] =
            json!({ "io.containerd.image.name": reference, "org.opencontainers.image.ref.name": tag });
        named
    };
    let entries: Vec<Value> = names.tags.iter().zip(names.references()).map(entry).collect();
    let index = json!({ "schemaVersion": 2, "manifests": entries }).to_string();
    // Docker reads the index only if it stores its images in containerd.
    let for_docker = json!([{ "Config": path_of(&config_blob), "RepoTags": names.references(), "Layers": [path_of(&layer_blob)] }]);

    let mut tar = tar::Builder::new(BufWriter::new(File::create(file).with_context(|| format!("{file:?}"))?));
    append(&mut tar, "oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#.as_bytes())?;
    append(&mut tar, "index.json", index.as_bytes())?;
    append(&mut tar, "manifest.json", for_docker.to_string().as_bytes())?;
    for directory in ["blobs/", "blobs/sha256/"] {
        let mut header = header(0o755);
        header.set_entry_type(tar::EntryType::Directory);
        tar.append_data(&mut header, directory, std::io::empty())?;
    }
    append(&mut tar, &path_of(&manifest_blob), manifest.as_bytes())?;
    append(&mut tar, &path_of(&config_blob), config.as_bytes())?;
    let mut header = header(0o644);
    header.set_size(layer_blob.size);
    tar.append_data(&mut header, path_of(&layer_blob), File::open(layer)?)?;
    tar.into_inner()?.flush()?;
    Ok(names)
}

/// Writes a compressed copy beside a file, and returns its path.
fn compress(file: &Path) -> Result<PathBuf> {
    let path = file.with_extension("gz");
    let mut encoder = GzEncoder::new(File::create(&path)?, Compression::default());
    std::io::copy(&mut File::open(file)?, &mut encoder)?;
    encoder.finish()?;
    Ok(path)
}

fn append(tar: &mut tar::Builder<BufWriter<File>>, path: &str, bytes: &[u8]) -> Result<()> {
    let mut header = header(0o644);
    header.set_size(bytes.len() as u64);
    Ok(tar.append_data(&mut header, path, bytes)?)
}

fn path_of(blob: &Blob) -> String {
    format!("blobs/{}", blob.digest.replace(':', "/"))
}

fn blob(text: &str) -> Blob {
    Blob { digest: digest(text.as_bytes()), size: text.len() as u64 }
}

/// The digest of some bytes in OCI format: `sha256:` and hex digits.
pub fn digest(bytes: &[u8]) -> String {
    format_digest(&Sha256::digest(bytes))
}

fn format_digest(hash: &[u8]) -> String {
    hash.iter().fold("sha256:".to_owned(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// The SHA-256 of a file, in hex digits.
pub fn sha256_of_file(path: &Path) -> Result<String> {
    let blob = digest_of_file(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(blob.digest.replace("sha256:", ""))
}

fn digest_of_file(path: &Path) -> Result<Blob> {
    let mut file = File::open(path)?;
    let (mut hash, mut size, mut buffer) = (Sha256::new(), 0, vec![0; 1 << 20]);
    loop {
        let read = file.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
        hash.update(bytes);
        size += bytes.len() as u64;
    }
    Ok(Blob { digest: format_digest(&hash.finalize()), size })
}

/// The OCI name of this machine's architecture.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_builds_never_give_the_charts_the_same_image() {
        let dir = tempfile::tempdir().unwrap();
        let (layer, file) = (dir.path().join("layer.tar"), dir.path().join("image.tar"));
        let names = |destination, content: &str| {
            std::fs::write(&layer, content).unwrap();
            write(&file, "broker", destination, &json!({}), &layer).unwrap()
        };
        for destination in [Destination::Nodes, Destination::Registry("example.com/x")] {
            let [one, again, other] =
                ["one", "one", "other"].map(|content| names(destination, content).chart_tag);
            assert!(one == again && one != other && one.starts_with(VERSION), "{one} {again} {other}");
        }

        let local = names(Destination::Nodes, "one");
        let own = format!("localhost/chronik-broker:{}", local.chart_tag);
        assert_eq!(local.references(), ["localhost/chronik-broker:dev".to_owned(), own]);
        let pushed = names(Destination::Registry("example.com/x"), "one");
        assert_eq!(pushed.references(), [format!("example.com/x/chronik-broker:{VERSION}")]);
    }

    #[test]
    fn digests_are_sha256() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(digest(b""), empty);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), vec![7; (1 << 20) + 1]).unwrap();
        let blob = digest_of_file(file.path()).unwrap();
        assert_eq!((blob.size, blob.digest), ((1 << 20) + 1, digest(&vec![7; (1 << 20) + 1])));
    }
}
