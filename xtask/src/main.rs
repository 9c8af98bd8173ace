//! `cargo xtask`: runs all of the project's tasks. CI uses the same commands.

mod arm64;
mod charts;
mod crash;
mod definitions;
mod dev_image;
mod e2e;
mod failover;
mod fuzz;
mod images;
mod kernel;
mod lifecycle;
#[cfg(test)]
mod module_tests;
mod programs;
mod quickstart;
mod release;
mod seeds;
mod shapes;
mod smoke;
mod test;
mod versions;
#[cfg(test)]
mod workspace_tests;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use chronik_bench::{
    self as bench, coordinators, cost, endurance, figures, partitions, power_failure, throughput,
};
use chronik_clients::{self as clients, monitoring};
#[cfg(test)]
use chronik_deps as _;
use chronik_differential_runner::{compare, differential, link, mirror};
use chronik_rig::workspace::{cargo, target_dir};
use clap::Parser;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Parser)]
#[command(name = "cargo xtask")]
enum Task {
    /// Run the checks and tests: those of a push, the full run, or the nightly one.
    Test(test::Args),
    /// Install the operator and three brokers in a Kubernetes on this machine: kind, k3d, minikube or k3s.
    Quickstart(quickstart::Args),
    /// Benchmark Chronik, Apache Kafka and a minimal reference server (the floor), and print a table.
    Bench(bench::Args),
    /// Measure all figures that the manual publishes, and write its tables and its charts.
    Figures(figures::Args),
    /// Test the broker with real Kafka clients.
    Clients(clients::Args),
    /// Compact the same records with Kafka and with Chronik, and compare the results.
    Compare(compare::Args),
    /// Benchmark transactions and consumer groups with the Java clients, for Chronik and Kafka.
    Coordinators(coordinators::Args),
    /// Send the same requests to Kafka and to Chronik, and compare the responses.
    Differential(differential::Args),
    /// Copy topics with MirrorMaker 2 from Kafka to Chronik and back, with all their settings.
    Mirror(mirror::Args),
    /// Copy topics from Kafka with a link and move an application.
    Link(link::Args),
    /// Run crash, power loss and fault tests with the real broker.
    Crash(crash::Args),
    /// Run many partitions under load for a long time, and check resource usage, latency and every record.
    Endurance(endurance::Args),
    /// Run three brokers under load, with faults of their processes and of the network between them.
    Failover(failover::Args),
    /// Grow, shrink, restart and upgrade a cluster under load, and replace a disk.
    Lifecycle(failover::Args),
    /// Give three brokers with 512 MiB bursts of clients that need much memory.
    Memory(failover::Args),
    /// Compare the costs of a broker at two sizes, and fill one with a memory limit until it refuses.
    Growth(failover::Args),
    /// Measure the CPU time for compressed batches and for a backlog, for Chronik and Kafka.
    Cost(cost::Args),
    /// Build the older versions that `lifecycle` and `e2e` upgrade.
    Versions,
    /// Give five brokers on small disks a skewed load, without and with balancing.
    Balance(failover::Args),
    /// Measure three brokers with thousands of partitions of which few are written to, and the death of a broker.
    Partitions(partitions::Args),
    /// Measure how long three brokers take to acknowledge records again after all of them were killed.
    PowerFailure(power_failure::Args),
    /// Benchmark throughput in MB/s with Kafka's own tools, for Chronik and Kafka.
    Throughput(throughput::Args),
    /// Test the tier with a real S3 server and real clients, or measure it.
    Tier(clients::tier::Args),
    /// Test share groups with real clients over failovers.
    Share(clients::share::Args),
    /// Run the end-to-end tests in a real Kubernetes cluster.
    E2e(e2e::Args),
    /// Run seeds of the simulator in the background, and keep those that fail.
    Seeds(seeds::Args),
    /// Generate the table of request schemas for the broker's request guard.
    Shapes(shapes::Args),
    /// Build the container images as OCI tar files, without a container engine.
    Images(images::Args),
    /// Test the image chronik-dev in a private Docker, with Testcontainers and Compose.
    DevImage(dev_image::Args),
    /// Build a release: charts, images, the broker, the kubectl plugin, an SBOM and checksums.
    Release(release::Args),
    /// Build the broker for arm64, and test it under QEMU.
    Arm64(arm64::Args),
    /// Test the broker on Linux 6.1 with cgroups v2, in a virtual machine.
    Kernel(kernel::Args),
    /// Generate the tables in the READMEs of the charts, or check charts and documents.
    Charts(charts::Args),
    /// Apply the CRDs and the examples to the API server of the oldest Kubernetes that the charts promise.
    Definitions(definitions::Args),
    /// Test the alerts of the operator's chart with promtool.
    Alerts(monitoring::AlertsArgs),
    /// Test the status page in headless Chromium, and take its screenshot.
    Page(monitoring::PageArgs),
    /// Fuzz the decoders with libFuzzer, on the stable toolchain.
    Fuzz(fuzz::Args),
}

fn main() -> ExitCode {
    match run(&Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: &Task) -> Result<()> {
    let root = root()?;
    match task {
        Task::Test(args) => test::run(&root, args),
        Task::Quickstart(args) => quickstart::run(&root, args),
        Task::Bench(args) => bench::run(&root, args),
        Task::Figures(args) => {
            let build = &|| versions::previous_release(&root);
            figures::run(&root, args, &figures::Previous { commit: versions::PREVIOUS, build })
        }
        Task::Clients(args) => clients::run(&root, args),
        Task::Compare(args) => compare::run(&root, args),
        Task::Coordinators(args) => coordinators::run(&root, args),
        Task::Differential(args) => differential::run(&root, args),
        Task::Mirror(args) => mirror::run(&root, args),
        Task::Link(args) => link::run(&root, args),
        Task::Crash(args) => crash::run(&root, args),
        Task::Endurance(args) => endurance::run(&root, args),
        Task::Failover(args) => failover::run(&root, args),
        Task::Lifecycle(args) => lifecycle::run(&root, args),
        Task::Memory(args) => args.run(&root, "memory", Vec::new()),
        Task::Growth(args) => args.run(&root, "growth", Vec::new()),
        Task::Cost(args) => cost::run(&root, args),
        Task::Versions => versions::build_all(&root),
        Task::Balance(args) => args.run(&root, "lifecycle", vec![("--part", "balance".into())]),
        Task::Partitions(args) => partitions::run(&root, args),
        Task::PowerFailure(args) => power_failure::run(&root, args),
        Task::Throughput(args) => throughput::run(&root, args),
        Task::Share(args) => clients::share::run(&root, args),
        Task::Tier(args) => clients::tier::run(&root, args),
        Task::E2e(args) => e2e::run(&root, args),
        Task::Seeds(args) => seeds::run(&root, args),
        Task::Shapes(args) => shapes::run(&root, args),
        Task::Images(args) => images::run(&root, args),
        Task::DevImage(args) => dev_image::run(&root, args),
        Task::Release(args) => release::run(&root, args),
        Task::Arm64(args) => arm64::run(&root, args),
        Task::Kernel(args) => kernel::run(&root, args),
        Task::Charts(args) => charts::run(&root, args),
        Task::Definitions(args) => definitions::run(&root, args),
        Task::Alerts(args) => monitoring::alerts(&root, args),
        Task::Page(args) => monitoring::page(&root, args),
        Task::Fuzz(args) => fuzz::run(&root, args),
    }
}

/// The root directory of the workspace.
fn root() -> Result<PathBuf> {
    let xtask = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(xtask.parent().context("xtask is not in a workspace")?.to_owned())
}
