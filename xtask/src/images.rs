//! `cargo xtask images DIR`: builds the container images as tar files in the OCI image layout, without a container
//! engine.
//!
//! An image has one layer: the programs in `/usr/bin`, the shared libraries that they need, the dynamic loader, and the
//! few files that the C library reads. Builds are reproducible: all times are zero, and names are sorted. `ctr images
//! import`, `k3s ctr images import`, `kind load image-archive`, `docker load`, `podman load` and `skopeo` read the files.

mod dev;
mod libraries;
mod oci;
pub mod rootfs;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::workspace::{profile_dir, succeed};
pub use oci::{Destination, Names, architecture, sha256_of_file};
use rootfs::{RootFs, USER};
use serde_json::json;

/// Build the container images as OCI tar files, without a container engine.
#[derive(clap::Args)]
pub struct Args {
    /// Output directory for the tar files
    #[arg(value_name = "DIR")]
    out: PathBuf,
    /// Cargo profile for building the programs
    #[arg(long, default_value = "dist", conflicts_with = "bin_dir")]
    profile: String,
    /// Accepted for older scripts; `dist` is the default
    #[arg(long = "release", hide = true, conflicts_with_all = ["profile", "bin_dir"])]
    _release: bool,
    /// Use programs from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Only this image; may be given more than once
    #[arg(long, value_name = "NAME", value_parser = clap::builder::PossibleValuesParser::new(IMAGES.map(|i| i.name)))]
    only: Vec<String>,
}

/// An image and its content.
pub struct Image {
    /// Name of the image, without the prefix `chronik-`.
    pub name: &'static str,
    /// Cargo package and binary name of the programs. The first one is the entry point.
    pub programs: &'static [(&'static str, &'static str)],
    /// Mount points for volumes, owned by the image's user.
    volumes: &'static [&'static str],
    shell: Shell,
}

enum Shell {
    None,
    /// For debugging, if this machine has a static busybox.
    Busybox,
    /// Bash, and the scripts, user and command that replace those of Kafka's images. There is no entry point.
    LikeKafka,
}

/// All images. To add one, add a row here.
pub const IMAGES: [Image; 4] = [
    Image {
        name: "broker",
        programs: &[("chronik-broker", "chronik")],
        volumes: &["var/lib/chronik", "var/lib/chronik-wal"],
        shell: Shell::None,
    },
    Image { name: "dev", programs: &[("chronik-broker", "chronik")], volumes: &[], shell: Shell::LikeKafka },
    Image {
        name: "operator",
        programs: &[("chronik-operator", "chronik-operator")],
        volumes: &[],
        shell: Shell::None,
    },
    // For tests only: the clients that run inside Kubernetes.
    Image {
        name: "e2e",
        programs: &[("chronik-e2e", "chronik-e2e-client"), ("chronik-broker", "chronik")],
        volumes: &[],
        shell: Shell::Busybox,
    },
];

impl Image {
    /// The name of the tar file.
    pub fn file_name(&self) -> String {
        format!("chronik-{}.tar", self.name)
    }
}

/// The source of the programs.
pub enum Programs {
    /// Build them with this cargo profile.
    Build(String),
    /// Use existing ones from this directory.
    Directory(PathBuf),
}

/// An image that has been written.
pub struct Written {
    pub reference: String,
    pub file: PathBuf,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let programs = match &args.bin_dir {
        Some(directory) => Programs::Directory(directory.clone()),
        None => Programs::Build(args.profile.clone()),
    };
    let only: Vec<&str> = args.only.iter().map(String::as_str).collect();
    for image in write(root, &args.out, &programs, &only)? {
        let bytes = std::fs::metadata(&image.file)?.len();
        println!("{:<34} {:>6.1} MiB  {}", image.reference, bytes as f64 / 1048576.0, image.file.display());
    }
    Ok(())
}

/// Writes the images in `only`, or all if it is empty, to the directory `out`.
pub fn write(root: &Path, out: &Path, programs: &Programs, only: &[&str]) -> Result<Vec<Written>> {
    let chosen: Vec<&Image> =
        IMAGES.iter().filter(|image| only.is_empty() || only.contains(&image.name)).collect();
    ensure!(!chosen.is_empty(), "there is no image {}", only.join(" or "));
    let directory = match programs {
        Programs::Directory(directory) => directory.clone(),
        Programs::Build(profile) => build(root, profile, &chosen)?,
    };
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let mut written = Vec::new();
    for image in chosen {
        let file = out.join(image.file_name());
        let (names, _) = pack(image, Destination::Any, &directory, &file)
            .with_context(|| format!("image {}", image.name))?;
        written.push(Written { reference: names.reference(), file });
    }
    Ok(written)
}

/// The cargo that runs this program, in the workspace.
pub fn cargo(root: &Path) -> Command {
    let mut cargo = crate::cargo();
    cargo.current_dir(root);
    cargo
}

/// Builds the programs of these images, and returns their directory.
fn build(root: &Path, profile: &str, images: &[&Image]) -> Result<PathBuf> {
    let mut programs: Vec<_> = images.iter().flat_map(|image| image.programs).collect();
    programs.sort();
    programs.dedup();
    let mut cargo = cargo(root);
    cargo.args(["build", "--profile", profile]);
    for (package, program) in programs {
        cargo.args(["--package", package, "--bin", program]);
    }
    succeed(&mut cargo)?;
    Ok(std::path::absolute(profile_dir(root, profile))?)
}

/// Writes one image. Returns its names, and the shared libraries and other programs of this machine in it.
pub fn pack(
    image: &Image,
    destination: Destination<'_>,
    programs: &Path,
    file: &Path,
) -> Result<(Names, Vec<PathBuf>)> {
    let scratch = tempfile::tempdir()?;
    let mut rootfs = RootFs::with_basics();
    rootfs.add_authorities(Path::new("/"))?;
    for (_, name) in image.programs {
        let program = programs.join(name);
        ensure!(program.is_file(), "{} is not built", program.display());
        let stripped = scratch.path().join(name);
        let is_stripped = strip(&program, &stripped);
        rootfs.add_program(name, if is_stripped { &stripped } else { &program })?;
    }
    for volume in image.volumes {
        rootfs.add_own_directory(volume);
    }
    let entry = Vec::from_iter(image.programs.first().map(|(_, name)| format!("/usr/bin/{name}")));
    let mut config =
        json!({ "User": format!("{USER}:{USER}"), "Env": ["PATH=/usr/bin:/bin"], "Entrypoint": entry });
    let mut tools = Vec::new();
    match image.shell {
        Shell::None => {}
        Shell::Busybox => _ = rootfs.add_shell(Path::new("/bin/busybox"))?,
        Shell::LikeKafka => (config, tools) = (dev::config(), dev::add(&mut rootfs, scratch.path())?),
    }
    let layer = scratch.path().join("layer.tar");
    rootfs.write(&layer)?;
    let names = oci::write(file, image.name, destination, &config, &layer)?;
    Ok((names, [rootfs.libraries(), tools].concat()))
}

/// Removes the debug information, if the build profile has any. Function names are kept for backtraces. Returns
/// `false` if this fails, such as without `strip`: the image is then larger.
pub fn strip(program: &Path, to: &Path) -> bool {
    let strip = Command::new("strip").arg("--strip-debug").arg("-o").arg(to).arg(program).output();
    strip.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read as _;

    use super::*;

    fn entries(file: &Path) -> BTreeMap<String, (tar::Header, Vec<u8>)> {
        let mut archive = tar::Archive::new(std::fs::File::open(file).unwrap());
        let mut found = BTreeMap::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).unwrap();
            let name = entry.path().unwrap().to_string_lossy().trim_end_matches('/').to_owned();
            let before = found.insert(name.clone(), (entry.header().clone(), bytes));
            assert!(before.is_none(), "{name} exists twice");
        }
        found
    }

    fn blob<'a>(image: &'a BTreeMap<String, (tar::Header, Vec<u8>)>, what: &serde_json::Value) -> &'a [u8] {
        let digest = what["digest"].as_str().unwrap();
        let bytes = &image[&format!("blobs/sha256/{}", digest.strip_prefix("sha256:").unwrap())].1;
        assert_eq!(bytes.len() as u64, what["size"].as_u64().unwrap());
        assert_eq!(oci::digest(bytes), digest);
        bytes
    }

    fn json(bytes: &[u8]) -> serde_json::Value {
        serde_json::from_slice(bytes).unwrap()
    }

    /// Uses the test program itself as a substitute for all programs: it is dynamically linked, too.
    fn programs(directory: &Path) {
        let program = std::env::current_exe().unwrap();
        for name in ["chronik", "chronik-operator", "chronik-e2e-client"] {
            std::os::unix::fs::symlink(&program, directory.join(name)).unwrap();
        }
    }

    #[test]
    fn an_image_is_a_complete_oci_layout() {
        let work = tempfile::tempdir().unwrap();
        programs(work.path());
        let out = work.path().join("out");
        let from = Programs::Directory(work.path().to_owned());
        let written = write(Path::new("/"), &out, &from, &["broker"]).unwrap();
        assert_eq!((written.len(), written[0].reference.as_str()), (1, "localhost/chronik-broker:dev"));
        let image = entries(&written[0].file);
        assert_eq!(json(&image["oci-layout"].1)["imageLayoutVersion"], "1.0.0");
        let index = json(&image["index.json"].1);
        let named = &index["manifests"][0];
        assert_eq!(named["annotations"]["io.containerd.image.name"], "localhost/chronik-broker:dev");
        assert_eq!(named["annotations"]["org.opencontainers.image.ref.name"], "dev");
        let manifest = json(blob(&image, named));
        let config = json(blob(&image, &manifest["config"]));
        assert_eq!(config["config"]["User"], "10001:10001");
        assert_eq!(config["config"]["Env"][0], "PATH=/usr/bin:/bin");
        assert_eq!(config["config"]["Entrypoint"][0], "/usr/bin/chronik");
        assert_eq!(manifest["layers"].as_array().unwrap().len(), 1);
        let layer = blob(&image, &manifest["layers"][0]);
        assert_eq!(config["rootfs"]["diff_ids"][0], oci::digest(layer).as_str());
        let for_docker = json(&image["manifest.json"].1);
        assert_eq!(for_docker[0]["RepoTags"][0], "localhost/chronik-broker:dev");
        assert!(image[for_docker[0]["Layers"][0].as_str().unwrap()].1 == layer);
        assert_eq!(json(&image[for_docker[0]["Config"].as_str().unwrap()].1), config);

        let tar = work.path().join("layer.tar");
        std::fs::write(&tar, layer).unwrap();
        let layer = entries(&tar);
        let mode = |name: &str| layer[name].0.mode().unwrap();
        assert_eq!((mode("usr/bin/chronik"), mode("tmp"), mode("etc/passwd")), (0o755, 0o1777, 0o644));
        assert_eq!(mode("etc/ssl/certs/ca-certificates.crt"), 0o644);
        assert_eq!(layer["var/lib/chronik"].0.uid().unwrap(), 10_001);
        assert_eq!(layer["usr/bin"].0.uid().unwrap(), 0);
        assert!(layer.keys().any(|name| name.ends_with("/libc.so.6")), "{:?}", layer.keys());
        assert!(layer.keys().any(|name| name.contains("/ld-linux")), "{:?}", layer.keys());
        for (name, (header, _)) in &layer {
            assert_eq!(header.mtime().unwrap(), 0, "{name}");
            let parent = Path::new(name).parent().unwrap().to_string_lossy().into_owned();
            assert!(parent.is_empty() || layer.contains_key(&parent), "{name} has no directory");
        }
    }

    #[test]
    fn builds_are_reproducible() {
        let work = tempfile::tempdir().unwrap();
        programs(work.path());
        let from = Programs::Directory(work.path().to_owned());
        let (one, two) = (work.path().join("1"), work.path().join("2"));
        let all = write(Path::new("/"), &one, &from, &[]).unwrap();
        assert_eq!(all.len(), IMAGES.len());
        write(Path::new("/"), &two, &from, &[]).unwrap();
        for image in &IMAGES {
            let read = |directory: &Path| std::fs::read(directory.join(image.file_name())).unwrap();
            assert!(read(&one) == read(&two), "{}", image.name);
        }
    }

    #[test]
    fn a_missing_program_is_an_error() {
        let work = tempfile::tempdir().unwrap();
        let from = Programs::Directory(work.path().to_owned());
        let error = write(Path::new("/"), &work.path().join("out"), &from, &["operator"]).err().unwrap();
        assert!(format!("{error:#}").contains("chronik-operator is not built"), "{error:#}");
        assert!(write(Path::new("/"), work.path(), &from, &["unknown"]).is_err());
    }
}
