//! `chronik-e2e`: starts a Kubernetes cluster, runs the test scenarios in it, and stops it. `cargo xtask e2e` builds
//! everything that it needs and runs it.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use chronik_e2e::kubernetes::{Kubernetes, Lock, clean, programs, requirements};
use chronik_e2e::scenarios;
use chronik_e2e::stage::{BROKER_IMAGE, CLIENT_IMAGE, FAILED, OPERATOR_IMAGE, Stage};
use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// One node for the operator and the clients, and one for the brokers, which the tests may kill. Scenarios with several
/// brokers start more.
const NODES: u32 = 2;
/// The container images that the scenarios need.
const IMAGES: [&str; 3] = [BROKER_IMAGE, OPERATOR_IMAGE, CLIENT_IMAGE];
/// The exit status of `check` if this machine cannot run the tests.
const UNABLE: u8 = 3;

/// End-to-end tests in a real Kubernetes cluster, which they start themselves.
#[derive(Parser)]
#[command(name = "chronik-e2e")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Check whether this machine can run the tests; if not, print why and exit with status 3
    Check,
    /// Start Kubernetes, run the scenarios, and stop Kubernetes
    Run(Run),
    /// Run the scenarios in the running Kubernetes cluster
    Scenarios(Scenarios),
    /// Start Kubernetes and leave it running
    Up(Place),
    /// Stop Kubernetes, whatever state it is in
    Down,
    /// Run a program in the network namespace of the control plane, with kubectl and helm in its PATH
    Sh {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<String>,
    },
    /// Kill a node and all its containers
    KillNode { node: u32 },
    /// Start a killed node, or a further one
    StartNode { node: u32 },
}

#[derive(Args)]
struct Place {
    /// Root directory of the repository
    #[arg(long, default_value = ".")]
    root: PathBuf,
    /// Directory for the data of the Kubernetes cluster; must be on a real disk
    #[arg(long, default_value = "target/e2e")]
    dir: PathBuf,
    /// Directory with the container images as tar files
    #[arg(long, default_value = "target/e2e/images")]
    images: PathBuf,
}

#[derive(Args)]
struct Run {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    scenarios: Scenarios,
    /// Leave Kubernetes running afterwards
    #[arg(long)]
    keep: bool,
}

#[derive(Args)]
struct Scenarios {
    /// Run only these scenarios [default: those of the short run]
    #[arg(value_name = "SCENARIO", value_parser = clap::builder::PossibleValuesParser::new(scenarios::ALL.map(|s| s.name)))]
    names: Vec<String>,
    /// Run all scenarios, in their long version
    #[arg(long)]
    full: bool,
    /// Path of chronik-e2e-client [default: in the directory of this program]
    #[arg(long)]
    client: Option<PathBuf>,
    /// Directory with the charts and images of the versions that the scenarios `upgrade` and `release` need
    #[arg(long, default_value = "target/e2e/old")]
    old: PathBuf,
    /// Root directory of the repository
    #[arg(long = "in", default_value = ".", id = "scenarios_root")]
    root: PathBuf,
    /// Directory for ledgers and for diagnostics after a failure
    #[arg(long, default_value = "target/e2e/out")]
    out: PathBuf,
}

fn main() -> ExitCode {
    let result = match Cli::parse().task {
        Task::Check => match requirements::why_not() {
            None => Ok(()),
            Some(why) => {
                println!("{why}");
                return ExitCode::from(UNABLE);
            }
        },
        Task::Run(args) => run(&args),
        Task::Scenarios(args) => run_scenarios(&args),
        Task::Up(place) => Lock::take().and_then(|_lock| up(&place)).map(|_| ()),
        Task::Down => Lock::take().and_then(|_lock| clean::down()),
        Task::Sh { command } => sh(&command),
        Task::KillNode { node } => Kubernetes::open().and_then(|kubernetes| kubernetes.kill_node(node)),
        Task::StartNode { node } => Kubernetes::open().and_then(|kubernetes| kubernetes.start_nodes(&[node])),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("chronik-e2e: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn up(place: &Place) -> Result<Kubernetes> {
    let programs = programs::install(&place.root)?;
    let images = images(place)?;
    println!("starting Kubernetes with {NODES} nodes and {} images", images.len());
    let begun = Instant::now();
    let kubernetes = Kubernetes::up(
        &place.dir,
        &programs,
        NODES,
        &images,
        &place.root.join("e2e/kubernetes/src/kubernetes/pause.c"),
    )?;
    println!("Kubernetes is running after {:.1} s", begun.elapsed().as_secs_f64());
    Ok(kubernetes)
}

fn images(place: &Place) -> Result<Vec<PathBuf>> {
    let mut images = Vec::new();
    // Without images, Kubernetes can still be used.
    let Ok(entries) = std::fs::read_dir(&place.images) else { return Ok(images) };
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "tar") {
            images.push(std::path::absolute(path)?);
        }
    }
    images.sort();
    Ok(images)
}

/// Starts Kubernetes, runs the scenarios and stops Kubernetes, also after Ctrl-C. If Ctrl-C comes before Kubernetes is
/// running, the next run or `down` cleans up.
fn run(args: &Run) -> Result<()> {
    let _lock = Lock::take()?;
    clear_failures(&args.scenarios.out)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = up(&args.place).and_then(|kubernetes| {
        for image in IMAGES {
            ensure!(
                kubernetes.has_image(image)?,
                "image {image} is missing in {}",
                args.place.images.display()
            );
        }
        runtime.block_on(spawn_scenarios(&kubernetes, args))
    });
    if args.keep {
        println!(
            "\nKubernetes keeps running: see `chronik-e2e sh kubectl get pods -A`, and stop it with `chronik-e2e down`"
        );
        return result;
    }
    if result.is_err() {
        keep_logs(&args.scenarios.out);
    }
    let begun = Instant::now();
    let down = clean::down().context("cannot stop Kubernetes");
    println!("Kubernetes stopped after {:.1} s", begun.elapsed().as_secs_f64());
    result.and(down)
}

/// Deletes the diagnostics of earlier runs, so that they cannot be mistaken for those of this one.
fn clear_failures(out: &Path) -> Result<()> {
    for entry in std::fs::read_dir(out).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(FAILED) {
            std::fs::remove_dir_all(entry.path()).with_context(|| entry.path().display().to_string())?;
        }
    }
    Ok(())
}

/// Copies the logs of Kubernetes itself. They are in a tmpfs that is removed with the cluster.
fn keep_logs(out: &Path) {
    let Ok(kubernetes) = Kubernetes::open() else { return };
    let target = out.join(format!("{FAILED}kubernetes"));
    let copied = std::fs::create_dir_all(&target).and_then(|()| {
        for entry in std::fs::read_dir(kubernetes.logs())? {
            let entry = entry?;
            std::fs::copy(entry.path(), target.join(entry.file_name()))?;
        }
        Ok(())
    });
    match copied {
        Ok(()) => println!("logs of Kubernetes: {}", target.display()),
        Err(error) => println!("cannot copy the logs of Kubernetes: {error}"),
    }
}

/// Runs the scenarios in a separate process, in the network namespace of the control plane.
async fn spawn_scenarios(kubernetes: &Kubernetes, args: &Run) -> Result<()> {
    let mut command = kubernetes.command(&std::env::current_exe()?.to_string_lossy());
    command.arg("scenarios").args(&args.scenarios.names);
    command.arg("--in").arg(&args.place.root).arg("--out").arg(&args.scenarios.out);
    command.arg("--old").arg(&args.scenarios.old);
    if args.scenarios.full {
        command.arg("--full");
    }
    if let Some(client) = &args.scenarios.client {
        command.arg("--client").arg(client);
    }
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let status: ExitStatus = tokio::select! {
        status = child.wait() => status?,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    };
    ensure!(status.success(), "the scenarios exited with {status}");
    Ok(())
}

#[tokio::main(worker_threads = 2)]
async fn run_scenarios(args: &Scenarios) -> Result<()> {
    let client = match &args.client {
        Some(client) => client.clone(),
        None => std::env::current_exe()?.with_file_name("chronik-e2e-client"),
    };
    ensure!(client.is_file(), "{} does not exist", client.display());
    let root = std::path::absolute(&args.root)?;
    let (out, old) = (std::path::absolute(&args.out)?, std::path::absolute(&args.old)?);
    let stage = Stage::open(root, out, old, client, args.full).await?;
    scenarios::run(&stage, &args.names).await
}

fn sh(command: &[String]) -> Result<()> {
    let (program, args) = command.split_first().context("no program given")?;
    let mut command: Command = Kubernetes::open()?.command(program);
    let status = command.args(args).status().with_context(|| format!("cannot start {program}"))?;
    ensure!(status.success(), "{program} exited with {status}");
    Ok(())
}
