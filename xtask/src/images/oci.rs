//! The OCI image layout: an index that names a manifest, which names a configuration and one layer, each by its digest.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::rootfs::header;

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

/// Writes an image with one uncompressed layer as a tar file. `process` has its user, environment and command.
pub fn write(file: &Path, reference: &str, process: &Value, layer: &Path) -> Result<()> {
    let layer_blob = digest_of_file(layer)?;
    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": process,
        "rootfs": { "type": "layers", "diff_ids": [layer_blob.digest] },
    })
    .to_string();
    let config_blob = blob(&config);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config_blob.describe(CONFIG),
        "layers": [layer_blob.describe(LAYER)],
    })
    .to_string();
    let manifest_blob = blob(&manifest);
    let mut named = manifest_blob.describe(MANIFEST);
    named["platform"] = json!({ "architecture": architecture(), "os": "linux" });
    // containerd uses the first annotation as the name of the image, other tools the second one as its tag.
    named["annotations"] = json!({
        "io.containerd.image.name": reference,
        "org.opencontainers.image.ref.name": reference.rsplit(':').next().unwrap_or(reference),
    });
    let index = json!({ "schemaVersion": 2, "manifests": [named] }).to_string();
    // Docker reads the index only if it stores its images in containerd.
    let for_docker = json!([{ "Config": path_of(&config_blob), "RepoTags": [reference], "Layers": [path_of(&layer_blob)] }]);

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
    Ok(())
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
fn architecture() -> &'static str {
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
    fn digests_are_sha256() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(digest(b""), empty);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), vec![7; (1 << 20) + 1]).unwrap();
        let blob = digest_of_file(file.path()).unwrap();
        assert_eq!((blob.size, blob.digest), ((1 << 20) + 1, digest(&vec![7; (1 << 20) + 1])));
    }
}
