//! What the Kubernetes cluster runs: its programs, and a pause image.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chronik_rig::conda;

use chronik_failover::process::output;

/// The programs of Kubernetes, etcd, CoreDNS and Helm. Downloads those that are missing.
pub fn install(root: &Path) -> Result<Vec<PathBuf>> {
    let programs: Result<Vec<_>> = conda::KUBERNETES.iter().map(|package| package.install(root)).collect();
    Ok(programs?.concat())
}

/// Packs the program that holds a pod's namespaces as the image `localhost/pause:1` (an OCI archive).
pub fn pause_image(source: &Path, out: &Path) -> Result<()> {
    const PACK: &str = r#"
umask 022
gcc -static -Os -s -o root/pause "$1"
mkdir -p oci/blobs/sha256
put() { h=$(sha256sum "$1" | cut -d' ' -f1); s=$(stat -c %s "$1"); mv "$1" "oci/blobs/sha256/$h"; }
pack="tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner"
$pack -C root -cf layer .
put layer; layer=$h size=$s
printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":["/pause"],"User":"65535:65535"},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$2" $layer > config
put config
printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"sha256:%s","size":%s},"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":"sha256:%s","size":%s}]}' $h $s $layer $size > manifest
put manifest
printf '{"imageLayoutVersion":"1.0.0"}' > oci/oci-layout
printf '{"schemaVersion":2,"manifests":[{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"sha256:%s","size":%s,"platform":{"architecture":"%s","os":"linux"},"annotations":{"io.containerd.image.name":"localhost/pause:1","org.opencontainers.image.ref.name":"1"}}]}' $h $s "$2" > oci/index.json
$pack -C oci -cf "$3" oci-layout index.json blobs
"#;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let work = out.with_extension("work");
    let _ = std::fs::remove_dir_all(&work);
    std::fs::create_dir_all(work.join("root"))?;
    let (source, out) = (std::path::absolute(source)?, std::path::absolute(out)?);
    let mut pack = Command::new("sh");
    pack.args(["-e", "-c", PACK, "sh"]).arg(source).arg(architecture).arg(out).current_dir(&work);
    output(&mut pack).context("packing the pause image")?;
    std::fs::remove_dir_all(&work)?;
    Ok(())
}
