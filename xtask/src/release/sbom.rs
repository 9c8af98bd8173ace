//! The software bill of materials, in CycloneDX 1.6: the images and the programs, their crates and shared libraries.
//!
//! The crates come from `cargo tree`. `cargo metadata` resolves features for the whole workspace with its tests, and so
//! lists crates that are not in the program.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::{VERSION, stdout_of};
use crate::images::{cargo, sha256_of_file};

/// The `bom-ref` of the whole release. That of the program is `chronik`.
const RELEASE: &str = "chronik-release";

#[derive(Default)]
pub struct Sbom {
    /// The SHA-256 of the crates from a registry, by `name@version`.
    checksums: BTreeMap<String, String>,
    /// By `bom-ref`.
    components: BTreeMap<String, Value>,
    /// What each file of the release contains. Crates are listed here, and not below each other, because their
    /// dependencies differ between programs.
    contents: BTreeMap<String, BTreeSet<String>>,
}

/// The crates in the programs of a package, as lines for [`Sbom::add_crates`]: without those for macros, build scripts,
/// tests and other platforms.
pub fn linked_crates(root: &Path, package: &str) -> Result<String> {
    let mut cargo = cargo(root);
    cargo.args(["tree", "--locked", "--package", package, "--edges=normal,no-proc-macro"]);
    stdout_of(cargo.args(["--color=never", "--prefix=none", "--format={l}|{p}"]))
}

impl Sbom {
    /// `lock` is the text of `Cargo.lock`.
    pub fn new(lock: &str) -> Sbom {
        let checksums = lock.split("[[package]]").filter_map(|package| {
            let field = |name: &str| {
                package
                    .lines()
                    .find_map(|line| line.strip_prefix(name)?.strip_prefix(" = \"")?.strip_suffix('"'))
            };
            Some((format!("{}@{}", field("name")?, field("version")?), field("checksum")?.to_owned()))
        });
        Sbom { checksums: checksums.collect(), ..Sbom::default() }
    }

    fn add(&mut self, owner: &str, id: &str, mut component: Value) {
        component["bom-ref"] = json!(id);
        self.components.insert(id.to_owned(), component);
        self.contents.entry(owner.to_owned()).or_default().insert(id.to_owned());
    }

    /// Adds a file of the release. `name` is the `owner` of what it contains.
    pub fn add_file(&mut self, kind: &str, name: &str, file: &Path) -> Result<()> {
        let hashes = hashes(&sha256_of_file(file)?);
        self.add(RELEASE, name, json!({"type": kind, "name": name, "version": VERSION, "hashes": hashes}));
        Ok(())
    }

    pub fn add_crates(&mut self, owner: &str, lines: &str) -> Result<()> {
        for line in lines.lines() {
            let (licence, package) = line.split_once('|').unwrap_or_default();
            let [name, version, ..] = package.split(' ').collect::<Vec<_>>()[..] else {
                bail!("unexpected line from cargo tree: {line}");
            };
            let version = version.trim_start_matches('v');
            let id = format!("{name}@{version}");
            let mut component = json!({"type": "library", "name": name, "version": version});
            if !licence.is_empty() {
                // Old crates write `MIT/Apache-2.0`, which is not SPDX.
                component["licenses"] = json!([{"expression": licence.replace('/', " OR ")}]);
            }
            // The workspace's own crates get no package URL: it would mean those of that name on crates.io.
            if let Some(checksum) = self.checksums.get(&id) {
                component["hashes"] = hashes(checksum);
                component["purl"] = json!(format!("pkg:cargo/{}", id.replace('+', "%2B")));
            }
            self.add(owner, &id, component);
        }
        Ok(())
    }

    /// Adds a shared library that has the same path in the image and on this machine.
    pub fn add_library(&mut self, owner: &str, library: &Path) -> Result<()> {
        let name = library.file_name().context("a library without a name")?.to_string_lossy();
        let path = library.to_string_lossy();
        let mut component = json!({
            "type": "library",
            "name": name,
            "hashes": hashes(&sha256_of_file(library)?),
            "evidence": {"occurrences": [{"location": path}]},
        });
        match debian_package(&path) {
            Some((version, url)) => (component["version"], component["purl"]) = (json!(version), json!(url)),
            None => {
                eprintln!("Warning: dpkg does not know {path}; the SBOM has its checksum, but no version")
            }
        }
        self.add(owner, &path, component);
        Ok(())
    }

    /// Has no time and no serial number, so that the same release has the same SBOM.
    pub fn document(&self) -> Value {
        let dependencies =
            self.contents.iter().map(|(owner, parts)| json!({"ref": owner, "dependsOn": parts}));
        json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.6",
            "version": 1,
            "metadata": {"component": {
                "type": "application", "bom-ref": RELEASE, "name": "chronik", "version": VERSION,
                "licenses": [{"expression": env!("CARGO_PKG_LICENSE")}],
            }},
            "components": self.components.values().collect::<Vec<_>>(),
            "dependencies": dependencies.collect::<Vec<_>>(),
        })
    }
}

fn hashes(sha256: &str) -> Value {
    json!([{"alg": "SHA-256", "content": sha256}])
}

/// The version and package URL of the package that installed a file. Vulnerability scanners go by these.
fn debian_package(path: &str) -> Option<(String, String)> {
    let query = |args: &[&str]| stdout_of(Command::new("dpkg-query").args(args)).ok();
    // `/lib` is a link to `/usr/lib`, and dpkg knows only one of the two names.
    let owners = query(&["--search", &format!("*{}", path.trim_start_matches("/usr"))])?;
    // The lines with several words before the colon describe diversions.
    let package =
        owners.lines().filter_map(|line| line.split(": ").next()).find(|name| !name.contains(' '))?;
    let shown = query(&["--show", "--showformat=${Package} ${Version} ${Architecture}", package])?;
    let [name, version, arch] = shown.split(' ').collect::<Vec<_>>()[..] else { return None };
    let system = std::fs::read_to_string("/etc/os-release").ok()?;
    let field = |key: &str| system.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_matches('"')));
    let vendor = field("ID=")?;
    let distro = field("VERSION_ID=").map(|number| format!("&distro={vendor}-{number}")).unwrap_or_default();
    let url = format!("pkg:deb/{vendor}/{name}@{version}?arch={arch}{distro}");
    Some((version.to_owned(), url.replace('+', "%2B")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_lists_its_own_crates_once_and_without_paths() {
        let mut sbom = Sbom::new("[[package]]\nname = \"z\"\nversion = \"1.0.0+c\"\nchecksum = \"ab\"\n");
        sbom.add_crates("a", "|own v0.1.0 (/home/me)\nMIT/ISC|z v1.0.0+c\nMIT/ISC|z v1.0.0+c (*)\n").unwrap();
        sbom.add_crates("b", "MIT/ISC|z v1.0.0+c\n").unwrap();
        let components = json!([
            {"bom-ref": "own@0.1.0", "type": "library", "name": "own", "version": "0.1.0"},
            {"bom-ref": "z@1.0.0+c", "type": "library", "name": "z", "version": "1.0.0+c", "hashes": hashes("ab"),
                "purl": "pkg:cargo/z@1.0.0%2Bc", "licenses": [{"expression": "MIT OR ISC"}]},
        ]);
        assert_eq!(sbom.document()["components"], components);
        let dependencies = json!([
            {"ref": "a", "dependsOn": ["own@0.1.0", "z@1.0.0+c"]},
            {"ref": "b", "dependsOn": ["z@1.0.0+c"]},
        ]);
        assert_eq!(sbom.document()["dependencies"], dependencies);
        assert!(sbom.add_crates("a", "something else").is_err());
    }
}
