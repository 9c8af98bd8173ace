//! Ready-made programs from conda-forge, at fixed versions. They are kept in `target/tools`, and need no root.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::Run;
use crate::system::on_path;
use crate::workspace::target_dir;

const LIMIT: Duration = Duration::from_secs(600);

/// A package of conda-forge for x86-64.
#[derive(Clone, Copy, Debug)]
pub struct Package {
    /// `NAME-VERSION-BUILD.EXTENSION`
    file: &'static str,
    sha256: &'static str,
    /// Each as the command that prints its version.
    programs: &'static [&'static str],
}

pub const ACTIONLINT: Package = Package {
    file: "actionlint-1.7.12-h8bc977c_0.conda",
    sha256: "1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209",
    programs: &["actionlint -version"],
};
pub const CARGO_DENY: Package = Package {
    file: "cargo-deny-0.19.0-hb17b654_0.conda",
    sha256: "2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8",
    programs: &["cargo-deny --version"],
};
pub const DOCKER_COMPOSE: Package = Package {
    file: "docker-compose-5.5.1-hfc2019e_0.conda",
    sha256: "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0",
    programs: &["docker-compose version"],
};
pub const ETCD: Package = Package {
    file: "etcd-3.4.16-ha8f183a_0.tar.bz2",
    sha256: "0ecaf7feef2caa0eb0d9f7fb5054c40a54d269167020ec870f8697617361e8a4",
    programs: &["etcd --version"],
};
pub const HELM: Package = Package {
    file: "kubernetes-helm-3.19.0-h519d9b9_0.conda",
    sha256: "fe3c66055645592d83f85603ad03392cb1df5fa205786f6b3dd5e8548009a899",
    programs: &["helm version --short"],
};
/// The API server of the oldest Kubernetes that the charts' `kubeVersion` promises.
pub const OLDEST_API_SERVER: Package = Package {
    file: "kubernetes-server-1.31.4-h6d84b8b_0.conda",
    sha256: "ff4ff75dcfa1b8642d89129c31eca5b10898364553d1e4a8815766a5e8a636f8",
    programs: &["kube-apiserver --version"],
};
pub const SEAWEEDFS: Package = Package {
    file: "seaweedfs-4.18-hfc2019e_0.conda",
    sha256: "9267bfd6eaa3b3c0fd8278f28cca98b8f63c8593b1ab02b309aad26043445288",
    programs: &["weed version"],
};
/// All that a Kubernetes cluster runs, and its tools.
pub const KUBERNETES: [Package; 6] = [
    Package {
        file: "kubernetes-server-1.34.3-h6950dcc_0.conda",
        sha256: "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907",
        programs: &[
            "kube-apiserver --version",
            "kube-controller-manager --version",
            "kube-scheduler --version",
        ],
    },
    Package {
        file: "kubernetes-node-1.34.3-h6950dcc_0.conda",
        sha256: "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16",
        programs: &["kubelet --version", "kube-proxy --version"],
    },
    Package {
        file: "kubernetes-client-1.34.3-h6950dcc_0.conda",
        sha256: "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e",
        programs: &["kubectl version --client"],
    },
    HELM,
    ETCD,
    Package {
        file: "coredns-1.8.4-ha8f183a_0.tar.bz2",
        sha256: "c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e",
        programs: &["coredns -version"],
    },
];

impl Package {
    /// Its name and version, as in `etcd-3.4.16`.
    pub fn name(&self) -> &'static str {
        self.file.rsplit_once('-').map_or(self.file, |(name, _build)| name)
    }

    /// Its major and minor version.
    fn release(&self) -> String {
        let version = self.name().rsplit('-').next().unwrap_or_default();
        Vec::from_iter(version.split('.').take(2)).join(".")
    }

    fn dir(&self, root: &Path) -> Result<PathBuf> {
        Ok(std::path::absolute(target_dir(root))?.join("tools").join(self.name()))
    }

    /// Its programs: from `PATH` if all are there with the same major and minor version, or else the downloaded ones.
    /// `None` if they are in neither place.
    pub fn find(&self, root: &Path) -> Option<Vec<PathBuf>> {
        let installed = |command: &&str| {
            let mut words = command.split(' ');
            let program = on_path(words.next()?)?;
            let printed = Run::new(&program).args(words).output().ok()?;
            names_release(&(printed.text() + &printed.stderr), &self.release()).then_some(program)
        };
        let downloaded = |command: &&str| {
            let program = self.dir(root).ok()?.join("bin").join(command.split(' ').next()?);
            program.is_file().then_some(program)
        };
        let from_path: Option<Vec<PathBuf>> = self.programs.iter().map(installed).collect();
        from_path.or_else(|| self.programs.iter().map(downloaded).collect())
    }

    /// Like [`Package::find`], but downloads what is missing.
    pub fn install(&self, root: &Path) -> Result<Vec<PathBuf>> {
        if let Some(programs) = self.find(root) {
            return Ok(programs);
        }
        let name = self.name();
        ensure!(
            cfg!(target_arch = "x86_64"),
            "{name} is downloaded only on x86-64; put its programs on PATH"
        );
        println!("downloading {name} from conda-forge");
        let dir = self.dir(root)?;
        self.download(&dir).with_context(|| format!("cannot download {name}"))?;
        self.find(root).with_context(|| format!("{} is incomplete; delete it", dir.display()))
    }

    /// The first program of [`Package::install`].
    pub fn program(&self, root: &Path) -> Result<PathBuf> {
        self.install(root)?.into_iter().next().context("a package without programs")
    }

    fn download(&self, dir: &Path) -> Result<()> {
        let tools = dir.parent().context("no directory for tools")?;
        fs::create_dir_all(tools)?;
        let work = tempfile::tempdir_in(tools)?;
        let run = |program: &str, args: &[&str]| {
            Run::new(program).args(args).dir(work.path()).limit(LIMIT).output()
        };
        let url = format!("https://conda.anaconda.org/conda-forge/linux-64/{}", self.file);
        run("curl", &["-fsSL", "--retry", "3", "-o", "package", &url])?;
        ensure!(
            run("sha256sum", &["package"])?.text().starts_with(self.sha256),
            "{url} has another checksum"
        );
        let files = work.path().join("files");
        if let Some(stem) = self.file.strip_suffix(".conda") {
            run("python3", &["-m", "zipfile", "-e", "package", "."])?;
            let archive = fs::File::open(work.path().join(format!("pkg-{stem}.tar.zst")))?;
            tar::Archive::new(zstd::Decoder::new(archive)?).unpack(&files)?;
        } else {
            run("python3", &["-m", "tarfile", "-e", "package", "files"])?;
        }
        // Another task may have done the same meanwhile.
        fs::rename(files, dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error.into()) })
    }
}

/// Whether the first version in a program's output has this major and minor version.
fn names_release(printed: &str, release: &str) -> bool {
    let first = printed.split(|c: char| !c.is_ascii_digit() && c != '.').find(|number| number.contains('.'));
    first.is_some_and(|version| version.split('.').take(2).eq(release.split('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_counts_only_with_the_same_minor_version() {
        assert_eq!((HELM.name(), HELM.release().as_str()), ("kubernetes-helm-3.19.0", "3.19"));
        assert_eq!(KUBERNETES[0].release(), "1.34");
        assert!(names_release("go version go1.26.8 linux/amd64", "1.26"));
        assert!(names_release("version 30GB 4.18 linux amd64", "4.18"));
        assert!(!names_release("go version go1.19.8 linux/amd64", "1.26"));
        assert!(!names_release("CoreDNS-1.14.3\nlinux/amd64, go1.8.1", "1.8"));
        assert!(!names_release("etcd Version: 3.41.0", "3.4"));
    }
}
