//! `cargo xtask definitions`: applies the CRDs and the examples to the oldest Kubernetes that the charts promise.
//!
//! The tests with real nodes run a newer one, which accepts definitions that older ones refuse: it estimates the cost of
//! their rules more exactly, and knows more functions.

mod api_server;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use chronik_rig::conda::{ETCD, OLDEST_API_SERVER};
use serde_json::{Value, json};

use crate::charts::{CHARTS, text_of};
use api_server::{ApiServer, Verdict};

const GROUP: &str = "chronik.io";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Options of `cargo xtask definitions`.
#[derive(clap::Args)]
pub struct Args {
    /// The directory of the CRDs [default: crds]
    #[arg(long, value_name = "DIR")]
    crds: Option<PathBuf>,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let server = ApiServer::start(&OLDEST_API_SERVER.program(root)?, &ETCD.program(root)?)?;
    let release = server.release()?;
    for chart in CHARTS {
        let promised = oldest_promised(&text_of(&root.join("charts").join(chart).join("Chart.yaml"))?)?;
        ensure!(
            promised == release,
            "charts/{chart} promises Kubernetes from {promised} on, but the API server is {release}: \
             change OLDEST_API_SERVER in e2e/rig/src/conda.rs"
        );
    }

    let crds = args.crds.clone().unwrap_or_else(|| root.join("crds"));
    let installed = Installed::from_dir(server, &crds)
        .with_context(|| format!("cannot install the CRDs on Kubernetes {release}"))?;

    let mut examples = documents(&root.join("examples"))?;
    examples.retain(Document::is_of_chronik);
    ensure!(!examples.is_empty(), "no example has an object of {GROUP}");
    let mut wrong = Vec::new();
    for example in &examples {
        if let Verdict::Refused { message } = installed.dry_run(&example.object, &example.text)? {
            wrong.push(format!("{}: {message}", example.file.display()));
        }
    }
    wrong.extend(check_sizes(&installed)?);
    ensure!(wrong.is_empty(), "on Kubernetes {release}:\n{}", wrong.join("\n"));

    let (kinds, objects) = (installed.plurals.len(), examples.len());
    println!("Kubernetes {release} accepts {kinds} CRDs and {objects} objects of the examples");
    Ok(())
}

/// The major and minor version with which the `kubeVersion` of a `Chart.yaml` begins.
fn oldest_promised(chart: &str) -> Result<String> {
    let chart: Value = serde_yaml::from_str(chart)?;
    let floor = chart["kubeVersion"].as_str().and_then(|range| range.strip_prefix(">="));
    Ok(release_of(floor.context("a chart's kubeVersion does not begin with >=")?))
}

/// `1.31` of `1.31.4`.
fn release_of(version: &str) -> String {
    version.split('.').take(2).collect::<Vec<_>>().join(".")
}

/// An API server that serves the CRDs.
struct Installed {
    server: ApiServer,
    /// The name in URLs, by kind.
    plurals: BTreeMap<String, String>,
}

impl Installed {
    fn from_dir(mut server: ApiServer, dir: &Path) -> Result<Installed> {
        let mut plurals = BTreeMap::new();
        for crd in documents(dir)? {
            let verdict = server.create(&format!("{DEFINITIONS}?fieldValidation=Strict"), &crd.text)?;
            if let Verdict::Refused { message } = verdict {
                bail!("{} is refused: {message}", crd.file.display());
            }

            let plural = string_at(&crd.object, "/spec/names/plural")?;
            let version = string_at(&crd.object, "/spec/versions/0/name")?;
            server.wait_for(&format!("/apis/{GROUP}/{version}/{plural}"))?;
            plurals.insert(string_at(&crd.object, "/spec/names/kind")?.to_owned(), plural.to_owned());
        }
        Ok(Installed { server, plurals })
    }

    /// Validates `text`, which describes `object`, without storing it. Unknown and repeated fields are refused.
    fn dry_run(&self, object: &Value, text: &str) -> Result<Verdict> {
        let kind = string_at(object, "/kind")?;
        let Some(plural) = self.plurals.get(kind) else {
            return Ok(Verdict::Refused { message: format!("no CRD has the kind {kind}") });
        };
        let version = string_at(object, "/apiVersion")?;
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or("default");
        let path = format!("/apis/{version}/namespaces/{namespace}/{plural}");
        self.server.create(&format!("{path}?dryRun=All&fieldValidation=Strict"), text)
    }
}

/// Returns what is wrong with the validation of memory sizes. A rule for them is the likeliest to exceed the cost budget, and
/// must not be fixed by accepting everything.
fn check_sizes(installed: &Installed) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for (memory, is_valid) in [(json!("2Gi"), true), (json!(2_147_483_648_u64), true), (json!("2GB"), false)]
    {
        let resources = json!({"limits": {"memory": memory}});
        let sidecar = json!({"name": "agent", "image": "agent", "resources": resources});
        let places = [
            ("spec.pools[0].resources.limits.memory", json!({"resources": resources})),
            (
                "spec.pools[0].podTemplate.sidecars[0].resources.limits.memory",
                json!({"podTemplate": {"sidecars": [sidecar]}}),
            ),
        ];
        for (field, pool) in places {
            let cluster = cluster_with(pool);
            match installed.dry_run(&cluster, &cluster.to_string())? {
                Verdict::Accepted if is_valid => {}
                Verdict::Accepted => wrong.push(format!("{memory} in {field} is accepted")),
                Verdict::Refused { message } if !is_valid && message.contains(field) => {}
                Verdict::Refused { message } => wrong.push(format!("{memory} in {field}: {message}")),
            }
        }
    }
    Ok(wrong)
}

/// A cluster with this pool, to which the required fields are added.
fn cluster_with(mut pool: Value) -> Value {
    pool["name"] = json!("main");
    pool["replicas"] = json!(3);
    pool["storage"] = json!({"size": "10Gi"});
    json!({
        "apiVersion": format!("{GROUP}/v1alpha1"),
        "kind": "ChronikCluster",
        "metadata": {"name": "sizes"},
        "spec": {"pools": [pool]},
    })
}

/// One document of a YAML file.
struct Document {
    file: PathBuf,
    /// This is what is sent, because Kubernetes reads YAML 1.1, in which `on` and `no` are not strings.
    text: String,
    object: Value,
}

impl Document {
    fn is_of_chronik(&self) -> bool {
        self.object["apiVersion"].as_str().is_some_and(|version| version.split('/').next() == Some(GROUP))
    }
}

/// The documents of all YAML files in and below a directory.
fn documents(dir: &Path) -> Result<Vec<Document>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();

    let mut found = Vec::new();
    for path in paths {
        if path.is_dir() {
            found.extend(documents(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml") {
            for text in text_of(&path)?.split("\n---\n") {
                let object = serde_yaml::from_str(text).with_context(|| path.display().to_string())?;
                found.push(Document { file: path.clone(), text: text.to_owned(), object });
            }
        }
    }
    Ok(found)
}

fn string_at<'a>(object: &'a Value, pointer: &str) -> Result<&'a str> {
    object.pointer(pointer).and_then(Value::as_str).with_context(|| format!("an object lacks {pointer}"))
}
