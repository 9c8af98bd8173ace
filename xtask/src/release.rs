//! `cargo xtask release DIR`: everything that users install, with a software bill of materials (SBOM) and checksums.

mod charts;
mod programs;
mod sbom;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::conda::HELM;
use chronik_rig::system::on_path;
use sbom::Sbom;

use crate::VERSION;
use crate::images::{self, Destination, IMAGES, Image, sha256_of_file};

/// The programs that are also files of their own: package, program, file. The operator is the kubectl plugin, too.
const PROGRAMS: [(&str, &str, &str); 2] =
    [("chronik-broker", "chronik", "chronik"), ("chronik-operator", "chronik-operator", "kubectl-chronik")];

/// Build a release: charts, images, the broker, the kubectl plugin, an SBOM and checksums.
#[derive(clap::Args)]
pub struct Args {
    /// Output directory; it must be empty or absent
    #[arg(value_name = "DIR")]
    out: PathBuf,
    /// Where the images will be, such as registry.example.com/chronik. The charts then use them by default
    #[arg(long, value_name = "PREFIX", value_parser = parse_registry)]
    registry: Option<String>,
    /// Use programs from this directory instead of building them. The SBOM assumes that they are built from this source
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The Helm program [default: the one in PATH, or else a download]
    #[arg(long, value_name = "PROGRAM")]
    helm: Option<PathBuf>,
    /// Leave out the charts, which are the same for all architectures
    #[arg(long, conflicts_with = "helm")]
    no_charts: bool,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let out = &args.out;
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    ensure!(file_names(out)?.is_empty(), "{} is not empty: choose another directory", out.display());
    // A failure leaves nothing behind that looks like a release.
    let unfinished = tempfile::tempdir_in(out)?;
    write(root, args, unfinished.path())?;
    for name in file_names(unfinished.path())? {
        let file = out.join(&name);
        std::fs::rename(unfinished.path().join(name), &file)?;
        println!("{:>8} KiB  {}", file.metadata()?.len().div_ceil(1024), file.display());
    }
    if let Some(registry) = &args.registry {
        println!("\nTo push the images:");
        for image in released() {
            let (file, name) = (out.join(image.file_name()), image.name);
            println!(
                "  skopeo copy oci-archive:{} docker://{registry}/chronik-{name}:{VERSION}",
                file.display()
            );
        }
    }
    Ok(())
}

fn write(root: &Path, args: &Args, out: &Path) -> Result<()> {
    // First, so that a missing Helm is noticed before the long build.
    let helm = (!args.no_charts).then(|| helm(root, args.helm.clone())).transpose()?;
    let programs = args.bin_dir.clone().map_or_else(|| programs::build(root), Ok)?;
    let mut sbom = Sbom::new(&crate::charts::text_of(&root.join("Cargo.lock"))?);

    let mut packed = BTreeMap::new();
    for image in released() {
        let file = out.join(image.file_name());
        let (names, libraries) = images::pack(image, destination(image, args), &programs, &file)?;
        let reference = names.reference();
        packed.insert(image.name, names);
        sbom.add_file("container", &reference, &file)?;
        for (package, _) in image.programs {
            sbom.add_crates(&reference, &sbom::linked_crates(root, package)?)?;
        }
        for library in libraries {
            sbom.add_library(&reference, &library)?;
        }
    }
    if let Some(helm) = helm {
        charts::package(root, &helm, &packed, out)?;
    }

    for (package, program, name) in PROGRAMS {
        let (program, file) = (programs.join(program), out.join(name));
        programs::warn_of_other_builds(&program)?;
        if !images::strip(&program, &file) {
            std::fs::copy(&program, &file)?;
        }
        sbom.add_file("application", name, &file)?;
        sbom.add_crates(name, &sbom::linked_crates(root, package)?)?;
    }
    std::fs::write(out.join("chronik.cdx.json"), format!("{:#}\n", sbom.document()))?;

    let mut sums = String::new();
    for name in file_names(out)? {
        sums += &format!("{}  {name}\n", sha256_of_file(&out.join(&name))?);
    }
    Ok(std::fs::write(out.join("SHA256SUMS"), sums)?)
}

fn released() -> impl Iterator<Item = &'static Image> {
    IMAGES.iter().filter(|image| matches!(image.name, "broker" | "dev" | "operator"))
}

/// The Helm that is given or in PATH, or else a download.
pub fn helm(root: &Path, given: Option<PathBuf>) -> Result<PathBuf> {
    let helm = given.or_else(|| on_path("helm")).map_or_else(|| HELM.program(root), Ok);
    let working = helm.and_then(|helm| stdout_of(Command::new(&helm).arg("version")).map(|_| helm));
    working.context("install Helm, or name it with --helm")
}

fn destination<'a>(image: &Image, args: &'a Args) -> Destination<'a> {
    match &args.registry {
        Some(registry) => Destination::Registry(registry),
        // No chart names it.
        None if image.name == "dev" => Destination::Any,
        None => Destination::Nodes,
    }
}

fn parse_registry(text: &str) -> Result<String> {
    let prefix = text.trim_end_matches('/');
    let mut parts = prefix.split('/');
    let host = parts.next().unwrap_or_default();
    let host =
        host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(host, _)| host);
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_name = |part: &str| {
        part.starts_with(plain)
            && part.ends_with(plain)
            && part.chars().all(|c| plain(c) || "._-".contains(c))
    };
    ensure!(
        is_name(host) && parts.all(is_name),
        "expected HOST[:PORT][/PATH] in lowercase, without a scheme or tag"
    );
    Ok(prefix.to_owned())
}

fn file_names(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Runs a program, and returns what it prints.
pub fn stdout_of(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_a_host_and_a_path() {
        assert_eq!(parse_registry("example.com:5000/a/b-c/").unwrap(), "example.com:5000/a/b-c");
        for wrong in ["", "https://example.com", "example.com/Team", "example.com/a:1", "a//b", "a:b", "a b"]
        {
            assert!(parse_registry(wrong).is_err(), "{wrong}");
        }
    }
}
