//! Finds a cluster in the Kubernetes API, and explains what goes wrong with that.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use kube::api::{ListParams, Patch, PatchParams};
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Config, Resource, ResourceExt as _};
use serde_json::Value;

use super::output::{list, print_to_stderr};
use super::show;
use crate::crd::{ChronikCluster, ChronikTopic};
use crate::decode::{decode, undecoded};
use crate::kubeconfig;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub struct Target {
    /// Name of the ChronikCluster [default: the only one in the namespace]
    cluster: Option<String>,
    #[command(flatten)]
    pub(super) connection: Connection,
}

// The options are global, so they may also stand before the subcommand.
#[derive(clap::Args)]
pub struct Connection {
    /// Namespace of the cluster [default: that of the context]
    #[arg(long, short, global = true)]
    pub namespace: Option<String>,
    /// Context in the kubeconfig [default: the current one]
    #[arg(long, global = true)]
    context: Option<String>,
    /// The kubeconfig [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE", global = true)]
    kubeconfig: Option<PathBuf>,
}

impl Connection {
    /// kubectl, for the same Kubernetes.
    pub fn kubectl(&self) -> Command {
        let mut kubectl = Command::new("kubectl");
        if let Some(file) = &self.kubeconfig {
            kubectl.arg("--kubeconfig").arg(file);
        }
        if let Some(context) = &self.context {
            kubectl.arg("--context").arg(context);
        }
        kubectl
    }

    async fn config(&self) -> Result<Config> {
        let mut config = kubeconfig::load(self.kubeconfig.as_deref(), self.context.as_deref()).await?;
        if let Some(namespace) = self.namespace.as_ref().filter(|namespace| !namespace.is_empty()) {
            config.default_namespace.clone_from(namespace);
        }
        (config.connect_timeout, config.read_timeout) = (Some(TIMEOUT), Some(TIMEOUT));
        // The client's retries would keep the user waiting for minutes without any output.
        config.default_retry = false;
        Ok(config)
    }
}

pub struct ClusterHandle {
    client: Client,
    pub cluster: ChronikCluster,
    /// The time of the API server. A restart request is compared with the times of pods, and this machine's clock may be off.
    pub now: Timestamp,
}

impl Target {
    /// Reads the cluster, and warns if its status is out of date.
    pub(super) async fn find(&self) -> Result<ClusterHandle> {
        let config = self.connection.config().await.map_err(|error| {
            anyhow!("no usable Kubernetes configuration: {error}; see --kubeconfig and --context")
        })?;
        let unreachable = format!("cannot reach the Kubernetes API at {}", config.cluster_url);
        let client = Client::try_from(config).context(unreachable.clone())?;
        let now =
            server_time(&client).await.map_err(|error| anyhow!("{unreachable}: {}", error.root_cause()))?;

        // If the name is missing or wrong, `choose` takes the only cluster, or says which ones there are.
        let namespace = client.default_namespace();
        let clusters = undecoded::<ChronikCluster>(&client, Some(namespace));
        let named = match &self.cluster {
            Some(name) => clusters.get(name).await.map(Some).or_else(|error| match error {
                kube::Error::Api(status) if status.code == 404 => Ok(None),
                error => Err(explain(error)),
            })?,
            None => None,
        };
        let found = match named {
            Some(found) => found,
            None => {
                let all = clusters.list(&ListParams::default()).await.map_err(explain)?;
                choose(all.items, self.cluster.as_deref(), namespace)?
            }
        };
        let cluster =
            decode(&found).map_err(|why| anyhow!("cannot read cluster {}: {why}", found.name_any()))?;

        if let Some(why) = show::outdated(&cluster) {
            print_to_stderr(&format!("Warning: {why}"));
        }
        Ok(ClusterHandle { client, cluster, now })
    }
}

async fn server_time(client: &Client) -> Result<Timestamp> {
    let response = client.send(axum::http::Request::get("/version").body(Vec::new().into())?).await?;
    let date = response.headers().get(axum::http::header::DATE);
    Ok(date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok()).unwrap_or_else(Timestamp::now))
}

pub fn choose<K: Resource>(mut all: Vec<K>, name: Option<&str>, namespace: &str) -> Result<K> {
    let names = list(all.iter().map(K::name_any));
    all.retain(|cluster| name.is_none_or(|name| cluster.name_any() == name));
    match (all.pop(), name) {
        (Some(cluster), _) if all.is_empty() => Ok(cluster),
        (Some(_), _) => bail!("namespace {namespace} has several clusters; name one of: {names}"),
        (None, Some(name)) if !names.is_empty() => {
            bail!("namespace {namespace} has no cluster {name}, only: {names}")
        }
        (None, _) => bail!(
            "namespace {namespace} has no cluster; find it with `kubectl get chronikclusters -A`, and use -n"
        ),
    }
}

pub fn explain(error: kube::Error) -> anyhow::Error {
    let kube::Error::Api(status) = error else { return anyhow!("the request to Kubernetes failed: {error}") };
    let message = &status.message;
    match status.code {
        401 => {
            anyhow!("Kubernetes does not accept your credentials: log in again, or choose another --context")
        }
        403 if message.contains(" cannot ") => anyhow!(
            "{message}; reading needs the role `view` in the namespace, restart, scale, rebalance and recover need `edit`"
        ),
        // The response for a missing object has its name. Without a name, the CRD is missing.
        404 if status.details.as_ref().is_none_or(|details| details.name.is_empty()) => {
            anyhow!(
                "this Kubernetes does not have Chronik's CRDs: install the chart chronik-operator, or choose another --context"
            )
        }
        _ => anyhow!("{message}"),
    }
}

pub fn manager() -> PatchParams {
    PatchParams { field_manager: Some("kubectl-chronik".into()), ..PatchParams::default() }
}

impl ClusterHandle {
    /// The objects of a kind in the cluster's namespace.
    pub fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::default_namespaced(self.client.clone())
    }

    /// The objects of a kind without namespaces.
    pub fn cluster_wide<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    pub async fn read_again(&self) -> kube::Result<ChronikCluster> {
        self.api().get(&self.cluster.name_any()).await
    }

    /// Applies a JSON patch, which leaves fields alone that this version does not know.
    pub async fn patch(&self, operations: Value) -> Result<ChronikCluster> {
        self.patch_with(operations, manager()).await
    }

    /// Asks whether the API server would accept a JSON patch, and changes nothing.
    pub async fn dry_run(&self, operations: Value) -> Result<ChronikCluster> {
        self.patch_with(operations, PatchParams { dry_run: true, ..manager() }).await
    }

    async fn patch_with(&self, operations: Value, params: PatchParams) -> Result<ChronikCluster> {
        let patch = Patch::<()>::Json(serde_json::from_value(operations)?);
        self.api().patch(&self.cluster.name_any(), &params, &patch).await.map_err(explain)
    }

    pub async fn events(&self) -> Result<Vec<Event>> {
        let own = format!("involvedObject.uid={}", self.cluster.uid().unwrap_or_default());
        Ok(self.api().list(&ListParams::default().fields(&own)).await.map_err(explain)?.items)
    }

    /// The ChronikTopics in the namespace, also those of other clusters.
    pub async fn topics(&self) -> Result<Vec<ChronikTopic>> {
        Ok(self.api().list(&ListParams::default()).await.map_err(explain)?.items)
    }
}
