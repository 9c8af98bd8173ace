//! `chronik-operator`: command line, leader election, and the controllers for clusters, topics, users and links. Under the name
//! `kubectl-chronik`, the plugin for kubectl.

// For the proof that the controllers' futures are `Send`.
#![recursion_limit = "256"]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use chronik_base_threads::panic;
use chronik_operator::context::{Context, Options};
use chronik_operator::crd::{ChronikLink, ChronikTopic, ChronikUser};
use chronik_operator::http::{self, Server};
use chronik_operator::leader::Leader;
use chronik_operator::metrics::Metrics;
use chronik_operator::{cluster, cluster_domain, dependent, kubeconfig, plugin, seccomp, unwatched, version};
use clap::{Args, Parser, Subcommand};
use futures::FutureExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing_subscriber::EnvFilter;

/// Kubernetes operator for Chronik clusters, topics, users and links.
#[derive(Parser)]
#[command(name = "chronik-operator", version = version(), about, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Run the operator (default)
    Run(RunArgs),
    /// Install a seccomp profile on a node and keep it up to date (used by the chart's DaemonSet)
    InstallSeccomp(seccomp::Args),
    #[command(flatten)]
    Plugin(plugin::Command),
}

#[derive(Args)]
struct RunArgs {
    /// Namespaces to watch, separated by commas [default: all namespaces]
    #[arg(long, env = "CHRONIK_OPERATOR_NAMESPACES", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Broker image of clusters that do not set spec.image
    #[arg(long, env = "CHRONIK_BROKER_IMAGE", default_value = "localhost/chronik-broker:dev")]
    broker_image: String,
    /// DNS domain of the Kubernetes cluster [default: that of the operator's pod, or cluster.local]
    #[arg(long, env = "CHRONIK_OPERATOR_CLUSTER_DOMAIN")]
    cluster_domain: Option<String>,
    /// Address of the HTTP server with /livez, /readyz and /metrics [default: port 8080 on IPv4 and IPv6]
    #[arg(long, env = "CHRONIK_OPERATOR_LISTEN")]
    listen: Option<SocketAddr>,
    /// Name of the Lease for leader election
    #[arg(long, env = "CHRONIK_OPERATOR_LEASE_NAME", default_value = "chronik-operator")]
    lease_name: String,
    /// Namespace of the Lease [default: the operator's own namespace]
    #[arg(long)]
    lease_namespace: Option<String>,
    /// The operator's own namespace; NetworkPolicies allow its pods to reach the brokers' admin port
    #[arg(long, env = "POD_NAMESPACE")]
    namespace: Option<String>,
    /// Name of this replica in leader election and Events
    #[arg(long, env = "POD_NAME")]
    identity: Option<String>,
    /// The first address of the operator's own pod; if it is one of IPv6, all brokers listen on IPv6
    #[arg(long, env = "POD_IP")]
    pod_ip: Option<IpAddr>,
    /// Run without leader election; only for a single process outside of Kubernetes
    #[arg(long, env = "CHRONIK_OPERATOR_NO_LEADER_ELECTION")]
    no_leader_election: bool,
    /// Interval in seconds at which objects are reconciled if nothing changes
    #[arg(long, env = "CHRONIK_OPERATOR_RESYNC_SECONDS", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    resync_seconds: u64,
}

fn main() -> Result<ExitCode> {
    panic::exit_on_panic("chronik-operator");
    kubeconfig::restart_with_valid_no_proxy()?;
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let result = runtime.block_on(run_command());
    panic::shut_down(runtime);
    result
}

async fn run_command() -> Result<ExitCode> {
    if let Some(command) = plugin::Command::if_called_as_plugin() {
        return Ok(plugin::run(command).await);
    }
    let cli = Cli::parse();
    match cli.command.unwrap_or(Command::Run(cli.run)) {
        Command::Run(args) => {
            start_logging()?;
            run(args).await?;
        }
        Command::InstallSeccomp(args) => {
            start_logging()?;
            seccomp::run(args).await?;
        }
        Command::Plugin(command) => return Ok(plugin::run(command).await),
    }
    Ok(ExitCode::SUCCESS)
}

fn start_logging() -> Result<()> {
    let filter = match std::env::var("CHRONIK_OPERATOR_LOG") {
        Ok(text) => EnvFilter::try_new(&text).with_context(|| format!("CHRONIK_OPERATOR_LOG={text}"))?,
        Err(_) => EnvFilter::new("info"),
    };
    let colours = std::io::IsTerminal::is_terminal(&std::io::stderr());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(colours).init();
    Ok(())
}

async fn run(args: RunArgs) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stopped = async move {
        tokio::select! {
            _ = terminate.recv() => (),
            _ = interrupt.recv() => (),
        }
    };
    let metrics = Arc::new(Metrics::default());
    let server = Server::new(metrics.clone());
    let listener = http::listen(args.listen).await?;
    tracing::info!("serving health and metrics on http://{}/metrics", listener.local_addr()?);
    tokio::spawn(server.clone().serve(listener));
    lead_and_reconcile(args, metrics, &server, stopped).await
}

/// Runs the controllers whenever this replica of the operator holds the Lease. Returns `Ok` when `stopped` completes, and an
/// error if a controller ends.
async fn lead_and_reconcile(
    args: RunArgs,
    metrics: Arc<Metrics>,
    server: &Server,
    stopped: impl Future<Output = ()>,
) -> Result<()> {
    let mut stopped = pin!(stopped);
    let cluster_domain = cluster_domain::choose(args.cluster_domain.as_deref()).await?;
    tracing::info!("Chronik operator {}, for the DNS domain {cluster_domain}", version());
    let config = kubeconfig::load(None, None).await.context("no usable Kubernetes configuration")?;
    let namespace = args.namespace.unwrap_or_else(|| config.default_namespace.clone());
    let lease_namespace = args.lease_namespace.unwrap_or_else(|| namespace.clone());
    let identity = args.identity.unwrap_or_else(|| format!("chronik-operator-{}", std::process::id()));
    let client = kubeconfig::client_with_timeouts(config).context("cannot connect to the Kubernetes API")?;
    // Readiness does not depend on the Lease, so a replica that stands by is ready, too.
    tokio::select! {
        () = wait_for_api(&client) => server.set_ready(),
        () = &mut stopped => return Ok(()),
    }

    let mut leader = (!args.no_leader_election)
        .then(|| Leader::new(client.clone(), &lease_namespace, &args.lease_name, &identity));
    let options = Options {
        namespaces: trimmed(&args.namespaces),
        broker_image: args.broker_image,
        cluster_domain,
        resync: Duration::from_secs(args.resync_seconds),
        identity,
        operator_namespace: namespace,
        pods_use_ipv6: args.pod_ip.is_some_and(|address| address.is_ipv6()),
    };
    let ctx = Arc::new(Context::new(client, options, metrics));

    let mut controllers = JoinSet::new();
    let outcome = tokio::select! {
        () = &mut stopped => Ok(()),
        error = reconcile_while_leading(&ctx, leader.as_mut(), &mut controllers) => Err(error),
    };

    // The lease is only released when nothing is reconciled any more.
    controllers.shutdown().await;
    ctx.metrics.set_leader(false);
    if let Some(leader) = &mut leader {
        leader.release().await;
    }
    outcome
}

/// Starts the controllers when the lease is acquired, and stops them when it is lost. Returns only if one ends by itself.
async fn reconcile_while_leading(
    ctx: &Arc<Context>,
    mut leader: Option<&mut Leader>,
    controllers: &mut JoinSet<()>,
) -> anyhow::Error {
    loop {
        let lost = match &mut leader {
            Some(leader) => {
                let acquired = leader.acquire().await;
                leader.keep(acquired).left_future()
            }
            None => std::future::pending().right_future(),
        };
        ctx.metrics.set_leader(true);
        start_controllers(ctx, controllers);

        tokio::select! {
            reason = lost => tracing::warn!("this process is no longer the leader: {reason}"),
            ended = controllers.join_next() => return anyhow!("a controller ended unexpectedly: {ended:?}"),
        }
        controllers.shutdown().await;
        ctx.metrics.set_leader(false);
    }
}

/// The names without surrounding spaces, and without the empty ones.
fn trimmed(names: &[String]) -> Vec<String> {
    names.iter().map(|name| name.trim().to_string()).filter(|name| !name.is_empty()).collect()
}

fn start_controllers(ctx: &Arc<Context>, controllers: &mut JoinSet<()>) {
    controllers.spawn(cluster::run(ctx.clone()));
    controllers.spawn(dependent::run::<ChronikTopic>(ctx.clone()));
    controllers.spawn(dependent::run::<ChronikUser>(ctx.clone()));
    controllers.spawn(dependent::run::<ChronikLink>(ctx.clone()));
    controllers.spawn(unwatched::run(ctx.clone()));
}

/// Waits until the Kubernetes API responds.
async fn wait_for_api(client: &kube::Client) {
    loop {
        match client.apiserver_version().await {
            Ok(version) => {
                tracing::info!("connected to Kubernetes {}", version.git_version);
                return;
            }
            Err(e) => tracing::warn!("the Kubernetes API does not respond: {e}"),
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}
