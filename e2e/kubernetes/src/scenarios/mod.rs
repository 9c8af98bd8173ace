//! The scenarios, one file each, and the table of what they came to.

mod admission;
mod adoption;
mod conditions;
mod deletion;
mod disks;
mod disturbances;
mod fields;
mod growth;
mod hygiene;
mod install;
mod large_kubernetes;
mod lockdown;
mod losses;
mod mending;
mod node_pools;
mod operations;
mod passthrough;
mod pools;
mod profiles;
mod quickstart;
mod recovery;
mod refusals;
mod release;
mod restore;
mod seccomp;
mod securing;
mod security;
mod shared_nodes;
mod standby;
mod traffic;
mod upgrade;
mod waiting;

use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::stage::Stage;

/// What a scenario found, for the table at the end.
#[derive(Debug, Default)]
pub struct Figures {
    lines: Mutex<Vec<String>>,
}

impl Figures {
    /// Adds a line, and prints it now.
    pub fn add(&self, line: impl Into<String>) {
        let line = line.into();
        println!("   {line}");
        if let Ok(mut lines) = self.lines.lock() {
            lines.push(line);
        }
    }

    fn take(&self) -> Vec<String> {
        self.lines.lock().map(|mut lines| std::mem::take(&mut *lines)).unwrap_or_default()
    }
}

type Running<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// A scenario. It brings what it needs, and can be run alone.
pub struct Scenario {
    pub name: &'static str,
    pub what: &'static str,
    run: for<'a> fn(&'a Stage, &'a Figures) -> Running<'a>,
}

macro_rules! scenario {
    ($name:ident, $what:literal) => {
        Scenario {
            name: stringify!($name),
            what: $what,
            run: |stage, figures| Box::pin($name::run(stage, figures)),
        }
    };
}

/// How many of [`ALL`] the short run has.
const SHORT: usize = 11;

/// All scenarios, in the order in which they run. Those that start further nodes come late.
pub const ALL: [Scenario; 31] = [
    scenario!(install, "both charts by helm; clients inside and outside; helm test"),
    scenario!(profiles, "WAL profiles of topics and clusters change live; another cluster notices nothing"),
    scenario!(disturbances, "restarts, a killed pod, a killed node, a killed operator, under load"),
    scenario!(refusals, "what is refused when it is applied"),
    scenario!(mending, "what becomes a condition, and how good YAML mends it"),
    scenario!(adoption, "existing topics under each adoption policy, and drift"),
    scenario!(seccomp, "a container that may not use io_uring"),
    scenario!(hygiene, "examples, pod security, idle cost, names of metrics"),
    scenario!(deletion, "deleting in every order; old volumes serve old records"),
    scenario!(security, "TLS, passwords and ACLs; unknown clients; new certificates under load"),
    scenario!(operations, "three brokers by helm: restarts, scaling and lost nodes, under load"),
    scenario!(
        conditions,
        "conditions during a creation, with an unready sidecar and with dead nodes; tools in a pod"
    ),
    scenario!(losses, "node ports behind one address; the StatefulSet is deleted, and then all disks"),
    scenario!(recovery, "a new broker takes the node of an old one; two of three nodes are lost"),
    scenario!(shared_nodes, "three nodes with two brokers each: a drain and a lost node, under load"),
    scenario!(restore, "a cluster with a tier is deleted under load, and restored from YAML alone"),
    scenario!(standby, "a link keeps a standby; the first cluster is killed; promotion by force"),
    scenario!(growth, "one broker becomes three, and its topics get replicas; all pods deleted at once"),
    scenario!(pools, "roles and WAL volumes; a pool replaces another"),
    scenario!(waiting, "maintenance windows, too few brokers, and the kubectl plugin"),
    scenario!(fields, "load balancers, the pod template, default resources"),
    scenario!(passthrough, "listeners of the types ingress, route and tlsroute"),
    scenario!(securing, "a running cluster is secured under load, and goes back"),
    scenario!(lockdown, "a cluster from the chart gives up its plaintext listeners"),
    scenario!(
        admission,
        "rewritten images, injected containers, several quotas, and a volume that cannot be mounted"
    ),
    scenario!(node_pools, "all nodes are replaced under load, in three ways; no last copy is deleted"),
    scenario!(disks, "cordons, denied deletions, late nodes and a scale-down meet disposable disks"),
    scenario!(quickstart, "the one command, with a stand-in for kind; a client through forwarded ports"),
    scenario!(release, "helm upgrade from the previous release by the manual, under load"),
    scenario!(
        upgrade,
        "charts, operator and broker of the previous release one by one; nothing restarts unasked"
    ),
    scenario!(large_kubernetes, "the operator's memory and requests beside 5,000 nodes and 25,000 volumes"),
];

/// What became of a scenario.
struct Outcome {
    name: &'static str,
    failed: Option<String>,
    took: Duration,
    figures: Vec<String>,
}

/// Runs the scenarios that are named, or all of the short or the full run.
///
/// # Errors
/// If one fails, or a node was not ready that nobody had killed.
pub async fn run(stage: &Stage, names: &[String]) -> Result<()> {
    let mut outcomes = Vec::new();
    let offered = if stage.full || !names.is_empty() { &ALL } else { &ALL[..SHORT] };
    let chosen =
        offered.iter().filter(|scenario| names.is_empty() || names.iter().any(|n| n == scenario.name));
    for scenario in chosen {
        println!("\n--> {}: {}", scenario.name, scenario.what);
        let (begun, figures) = (Instant::now(), Figures::default());
        let failed = (scenario.run)(stage, &figures).await.err().map(|error| format!("{error:#}"));
        let took = begun.elapsed();
        match &failed {
            None => println!("<-- {} passed in {:.1} s", scenario.name, took.as_secs_f64()),
            Some(why) => {
                println!("<-- {} FAILED after {:.1} s: {why}", scenario.name, took.as_secs_f64());
                stage.diagnose(scenario.name).await;
                if let Err(error) = stage.recover().await {
                    println!("   what it left stays in the way: {error:#}");
                }
            }
        }
        outcomes.push(Outcome { name: scenario.name, failed, took, figures: figures.take() });
    }
    let cleared = stage.all_cleared().await;
    println!("\n{:<14} {:<7} {:>8}", "scenario", "result", "seconds");
    for outcome in &outcomes {
        let result = if outcome.failed.is_some() { "FAILED" } else { "passed" };
        println!("{:<14} {result:<7} {:>8.1}", outcome.name, outcome.took.as_secs_f64());
        for line in &outcome.figures {
            println!("    {line}");
        }
        if let Some(why) = &outcome.failed {
            println!("    FAILED: {why}");
        }
    }
    let surprises = stage.nodes.surprises();
    for surprise in &surprises {
        println!("    {surprise}");
    }
    let failed = outcomes.iter().filter(|outcome| outcome.failed.is_some()).count();
    ensure!(failed == 0, "{failed} of {} scenarios failed", outcomes.len());
    cleared?;
    ensure!(
        surprises.is_empty(),
        "a node was not ready that nobody had killed: this machine is too slow, or too busy"
    );
    Ok(())
}
