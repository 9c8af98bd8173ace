//! `cargo xtask quickstart`: from a clone to three brokers in a Kubernetes on this machine.

mod checks;
mod distribution;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use chronik_rig::workspace::{profile_dir, succeed};
use distribution::Distribution;
use serde_json::Value;

use crate::images::{self, Destination, IMAGES};
use crate::release::{self, stdout_of};

/// The images, and the values of the operator's chart that name them.
const CHART_IMAGES: [(&str, &str); 2] = [("broker", "brokerImage"), ("operator", "image")];

#[derive(clap::Args)]
pub struct Args {
    /// Use programs from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The Helm program [default: the one in PATH, or else a download]
    #[arg(long, value_name = "PROGRAM")]
    helm: Option<PathBuf>,
}

/// The context that was current at the start. It stays in use if somebody selects another one during the build.
struct Kubernetes {
    config: tempfile::NamedTempFile,
}

impl Kubernetes {
    fn current() -> Result<Kubernetes> {
        let view =
            stdout_of(Command::new("kubectl").args(["config", "view", "--raw", "--minify", "--flatten"]));
        let text = view.context("this needs kubectl, with a local Kubernetes as its current context")?;
        let config = tempfile::NamedTempFile::new()?;
        std::fs::write(&config, text)?;
        Ok(Kubernetes { config })
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env("KUBECONFIG", self.config.path());
        command
    }

    fn context(&self) -> Result<String> {
        Ok(stdout_of(self.command("kubectl").args(["config", "current-context"]))?.trim().to_owned())
    }

    fn list(&self, kind: &str) -> Result<Vec<Value>> {
        let list =
            stdout_of(self.command("kubectl").args(["get", kind, "-o", "json", "--request-timeout=10s"]))?;
        Ok(serde_json::from_value(serde_json::from_str::<Value>(&list)?["items"].take())?)
    }
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let begun = Instant::now();
    let kubernetes = Kubernetes::current()?;
    let distribution = checks::before_build(&kubernetes)?;
    let helm = release::helm(root, args.helm.clone())?;
    let programs = std::path::absolute(args.bin_dir.clone().map_or_else(|| build(root), Ok)?)?;

    println!("Loading the images into {}.", distribution.name());
    let mut install = kubernetes.command(helm);
    install.args(["upgrade", "--install", "chronik-operator"]).arg(root.join("charts/chronik-operator"));
    install.args([
        "--namespace",
        "chronik-system",
        "--create-namespace",
        "--wait",
        "--reset-then-reuse-values",
    ]);
    for (image, value) in CHART_IMAGES {
        let load = || -> Result<images::Names> {
            let names = load_image(root, image, &programs, &distribution)?;
            checks::image_starts(&kubernetes, &format!("{}:{}", names.repository, names.chart_tag))?;
            Ok(names)
        };
        // `k3d image import` sometimes reports success without having loaded the image.
        let names =
            if matches!(distribution, Distribution::K3d(_)) { load().or_else(|_| load()) } else { load() }?;
        install.arg("--set-string").arg(format!("{value}.repository={}", names.repository));
        install.arg("--set-string").arg(format!("{value}.tag={}", names.chart_tag));
    }

    println!("Installing the operator in the namespace chronik-system.");
    stdout_of(&mut install).context("see `kubectl -n chronik-system get pods`")?;
    let plugin = programs.join("kubectl-chronik");
    if !plugin.exists() {
        std::os::unix::fs::symlink("chronik-operator", &plugin)?;
    }

    println!("Starting three brokers from examples/cluster.yaml.");
    stdout_of(kubernetes.command("kubectl").args(["apply", "-f"]).arg(root.join("examples/cluster.yaml")))?;
    let wait = ["wait", "--for=condition=Ready", "chronikcluster/first", "--timeout=5m"];
    if stdout_of(kubernetes.command("kubectl").args(wait)).is_err() {
        succeed(kubernetes.command(plugin).args(["why", "first"]))?;
        anyhow::bail!("the cluster is not ready after five minutes: see docs/kubernetes/troubleshooting.md");
    }

    print_next_steps(begun, &programs);
    Ok(())
}

/// The build of the README's `cargo run`, and the operator.
fn build(root: &Path) -> Result<PathBuf> {
    succeed(images::cargo(root).args(["build", "--bin", "chronik", "--bin", "chronik-operator"]))?;
    Ok(profile_dir(root, "dev"))
}

fn load_image(
    root: &Path,
    name: &str,
    programs: &Path,
    distribution: &Distribution,
) -> Result<images::Names> {
    let image = IMAGES.iter().find(|image| image.name == name).context("no such image")?;
    // Tools that are installed as snaps cannot read /tmp.
    let dir = tempfile::tempdir_in(crate::target_dir(root))?;
    let file = std::path::absolute(dir.path().join(image.file_name()))?;
    let (names, _) = images::pack(image, Destination::Nodes, programs, &file)?;
    succeed(&mut distribution.load_command(&file)?)?;
    Ok(names)
}

fn print_next_steps(begun: Instant, programs: &Path) {
    let (seconds, programs) = (begun.elapsed().as_secs(), programs.display());
    println!(
        "
The cluster `first` is ready after {seconds} s. Its programs are not optimised, so do not measure it. Try:

  export PATH=\"{programs}:$PATH\"
  kubectl chronik status
  kubectl exec first-main-0 -- chronik topics create greetings
  echo hello | kubectl exec -i first-main-0 -- chronik produce --topic greetings
  kubectl exec first-main-0 -- chronik consume --topic greetings
  kubectl chronik forward --add-listener     # for clients on this machine

To remove it, see docs/kubernetes/install.md#uninstall."
    );
}
