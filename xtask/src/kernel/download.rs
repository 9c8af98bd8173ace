//! Gets Debian 12's kernel for virtual machines, on any distribution. Debian keeps only recent builds, so its index is asked.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::workspace::target_dir;

use crate::images::sha256_of_file;

const ARCHIVE: &str = "https://deb.debian.org/debian";
const INDEX: &str = "dists/bookworm/main/binary-amd64/Packages.xz";
/// It depends on the newest build.
const METAPACKAGE: &str = "linux-image-cloud-amd64";
/// What the disks and their file systems need, in the order of loading.
const MODULES: [&str; 13] = [
    "drivers/virtio/virtio.ko",
    "drivers/virtio/virtio_ring.ko",
    "drivers/virtio/virtio_pci_legacy_dev.ko",
    "drivers/virtio/virtio_pci_modern_dev.ko",
    "drivers/virtio/virtio_pci.ko",
    "drivers/block/virtio_blk.ko",
    "crypto/crc32c_generic.ko",
    "lib/libcrc32c.ko",
    "fs/xfs/xfs.ko",
    "crypto/xor.ko",
    "lib/raid6/raid6_pq.ko",
    "lib/zstd/zstd_compress.ko",
    "fs/btrfs/btrfs.ko",
];
const LIMIT: Duration = Duration::from_secs(600);

pub struct Kernel {
    pub image: PathBuf,
    pub modules: Vec<PathBuf>,
}

impl Kernel {
    /// Downloads it into `target/tools`, unless it is there.
    pub fn install(root: &Path) -> Result<Kernel> {
        let tools = std::path::absolute(target_dir(root))?.join("tools");
        let dir = tools.join("linux-6.1");
        if !dir.exists() {
            println!("downloading Linux 6.1 from Debian");
            fs::create_dir_all(&tools)?;
            let work = tempfile::tempdir_in(&tools)?;
            download(work.path()).context("cannot download the kernel")?;
            fs::rename(work.path().join("files"), &dir)?;
        }

        let build = fs::read_dir(dir.join("lib/modules"))?.next().context("the kernel has no modules")??;
        let image = dir.join(format!("boot/vmlinuz-{}", build.file_name().display()));
        let modules = MODULES.iter().map(|module| build.path().join("kernel").join(module));
        // The others are built in.
        Ok(Kernel { image, modules: modules.filter(|module| module.exists()).collect() })
    }
}

/// Unpacks the package into `work/files`.
fn download(work: &Path) -> Result<()> {
    let run = |program: &str, args: &[&str]| Run::new(program).args(args).dir(work).limit(LIMIT).output();
    let get = |path: &str, file: &str| {
        run("curl", &["-fsSL", "--retry", "3", "-o", file, &format!("{ARCHIVE}/{path}")])
    };

    get(INDEX, "index.xz")?;
    let index = run("busybox", &["xzcat", "index.xz"])?.text();
    let package = field(&index, METAPACKAGE, "Depends")?.split(' ').next().unwrap_or_default();

    get(field(&index, package, "Filename")?, "kernel.deb")?;
    let sha256 = sha256_of_file(&work.join("kernel.deb"))?;
    ensure!(
        sha256 == field(&index, package, "SHA256")?,
        "{package} has another checksum than its index says"
    );
    run("busybox", &["dpkg-deb", "-x", "kernel.deb", "files"]).map(drop)
}

fn field<'a>(index: &'a str, package: &str, name: &str) -> Result<&'a str> {
    let (heading, prefix) = (format!("Package: {package}\n"), format!("{name}: "));
    let entry = index.split("\n\n").find(|entry| entry.starts_with(&heading));
    let value = entry.and_then(|entry| entry.lines().find_map(|line| line.strip_prefix(&prefix)));
    value.with_context(|| format!("Debian's index has no {name} of {package}"))
}
