//! The broker pods. They conform to the pod security standard `restricted`.

use std::collections::BTreeMap;

use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapVolumeSource, Container, ContainerPort, DownwardAPIVolumeFile,
    DownwardAPIVolumeSource, EnvVar, EnvVarSource, HTTPGetAction, KeyToPath, ObjectFieldSelector,
    PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ProjectedVolumeSource, ResourceRequirements,
    SeccompProfile, SecretVolumeSource, SecurityContext, ServiceAccountTokenProjection, Volume, VolumeMount,
    VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ObjectMeta;

use super::{Input, scheduling, sidecars};
use crate::broker::admin::ADMIN_PORT;
use crate::broker::kafka::{OPERATOR_LISTENER, OPERATOR_PORT};
use crate::certificates::brokers_secret;
use crate::cluster::desired::{settings, template, tier};
use crate::cluster::names::{
    ACCOUNT_HASH, ADMIN_PORT_NAME, ADVERTISED, BOOTSTRAP, CONFIG_DIR, CONFIG_FILE, CONFIG_HASH, CONTAINER,
    DATA, DEFAULT_CONTAINER, EXPECTED_BROKERS, IMAGE, ISSUER_TOKEN_DIR, LINKS_DIR, LINKS_VOLUME, MIN_DOMAINS,
    PEER_ADDRESS, PEER_PORT, PEER_TLS, PEERS, RACK, SPEC_HASH, TEMPLATE_VERSION, TLS_DIR, TOKEN_KEY, WAL,
    has_peer_port,
};
use crate::crd::cluster::{PodTemplate, Pool, ProbeTiming, Role, SeccompType};

/// The user and group of the broker's image.
const USER: i64 = 10001;
const TLS_VOLUME: &str = "chronik-certificates";
const ISSUER_TOKEN_VOLUME: &str = "chronik-issuer-token";
// The admin server already responds during log recovery, however long that takes.
const LIVENESS: ProbeDefaults =
    ProbeDefaults { path: "/livez", period_seconds: 10, timeout_seconds: 5, failures: 6 };
const READINESS: ProbeDefaults =
    ProbeDefaults { path: "/readyz?wait", period_seconds: 1, timeout_seconds: 2, failures: 3 };

/// What a probe requests, and its timing unless the pool sets another one.
struct ProbeDefaults {
    path: &'static str,
    period_seconds: i32,
    timeout_seconds: i32,
    failures: i32,
}

/// The pod template of a pool.
pub fn template(input: &Input<'_>, pool: &Pool, config_hash: &str) -> PodTemplateSpec {
    let spec = &input.cluster.spec;
    let custom = pool.pod_template.clone().unwrap_or_default();
    let selector = &pool.node_selector;

    PodTemplateSpec {
        metadata: Some(metadata(input, pool, config_hash)),
        spec: Some(PodSpec {
            service_account_name: Some(input.names.brokers()),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            termination_grace_period_seconds: Some(pool.termination_grace_period_seconds),
            image_pull_secrets: Some(spec.image_pull_secrets.clone()).filter(|secrets| !secrets.is_empty()),
            node_selector: Some(selector.clone()).filter(|labels| !labels.is_empty()),
            tolerations: Some(pool.tolerations.clone()).filter(|tolerations| !tolerations.is_empty()),
            priority_class_name: pool.priority_class_name.clone(),
            affinity: Some(scheduling::affinity(input.names, pool)),
            topology_spread_constraints: scheduling::spread(input, pool),
            security_context: Some(pod_security(input, &custom)),
            dns_policy: custom.dns_policy.map(|policy| policy.name().to_string()),
            dns_config: custom.dns_config.clone(),
            scheduler_name: custom.scheduler_name.clone(),
            init_containers: sidecars::containers(&custom),
            containers: vec![container(input, pool, &custom)],
            volumes: Some(volumes(input).into_iter().chain(custom.volumes).collect()),
            ..PodSpec::default()
        }),
    }
}

fn metadata(input: &Input<'_>, pool: &Pool, config_hash: &str) -> ObjectMeta {
    // Users cannot set the operator's own labels and annotations: the operator finds its pods by them, and the brokers
    // trust them.
    let unless_reserved = |(name, value): (&String, &String)| {
        (!name.starts_with("chronik.io/")).then(|| (name.clone(), value.clone()))
    };
    let mut labels: BTreeMap<String, String> = pool.pod_labels.iter().filter_map(unless_reserved).collect();
    labels.extend(input.names.pool_labels(&pool.name));

    // By these, the operator tells which pods are outdated, and why.
    let mut annotations: BTreeMap<String, String> =
        pool.pod_annotations.iter().filter_map(unless_reserved).collect();
    annotations.insert(IMAGE.to_string(), input.image.to_string());
    annotations.insert(CONFIG_HASH.to_string(), config_hash.to_string());
    annotations
        .insert(SPEC_HASH.to_string(), template::spec_hash(input.cluster, pool, input.image, config_hash));
    annotations.insert(
        ACCOUNT_HASH.to_string(),
        template::account_hash(&input.cluster.spec.service_account_annotations),
    );
    annotations.insert(TEMPLATE_VERSION.to_string(), template::VERSION.to_string());
    if let Some(count) = scheduling::min_domains(input, pool) {
        annotations.insert(MIN_DOMAINS.to_string(), count.to_string());
    }
    if input.peer_tls.is_on() {
        annotations.insert(PEER_TLS.to_string(), input.peer_tls.name().to_string());
    }

    annotations.entry(DEFAULT_CONTAINER.to_string()).or_insert_with(|| CONTAINER.to_string());
    ObjectMeta { labels: Some(labels), annotations: Some(annotations), ..ObjectMeta::default() }
}

/// The resources of new clusters. Without requests, brokers would be the first pods that a node evicts. There are no limits,
/// because the page cache counts as memory.
pub fn default_resources() -> ResourceRequirements {
    let requests = [("cpu", "250m"), ("memory", "1Gi")]
        .map(|(name, amount)| (name.to_string(), Quantity(amount.to_string())));
    ResourceRequirements { requests: Some(requests.into()), ..ResourceRequirements::default() }
}

fn pod_security(input: &Input<'_>, custom: &PodTemplate) -> PodSecurityContext {
    let seccomp = &input.cluster.spec.io.seccomp_profile;
    // Some platforms assign the ids themselves, so there has to be a way to leave them out.
    let id = custom.security_context.is_none().then_some(USER);
    let mut context = PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: id,
        run_as_group: id,
        fs_group: id,
        // Without this, the kubelet would visit every file of the volume at each start.
        fs_group_change_policy: Some("OnRootMismatch".to_string()),
        seccomp_profile: Some(SeccompProfile {
            type_: match seccomp.kind {
                SeccompType::RuntimeDefault => "RuntimeDefault",
                SeccompType::Localhost => "Localhost",
            }
            .to_string(),
            localhost_profile: seccomp.localhost_profile.clone(),
        }),
        ..PodSecurityContext::default()
    };
    context.merge_from(custom.security_context.clone().unwrap_or_default());
    context
}

/// The broker's own container.
fn container(input: &Input<'_>, pool: &Pool, custom: &PodTemplate) -> Container {
    let spec = &input.cluster.spec;
    let command = ["chronik", "broker", "--config", &format!("{CONFIG_DIR}/{CONFIG_FILE}")];
    Container {
        name: CONTAINER.to_string(),
        image: Some(input.image.to_string()),
        image_pull_policy: spec.image_pull_policy.map(|policy| policy.name().to_string()),
        command: Some(command.map(str::to_string).to_vec()),
        env: Some(environment(input, pool).into_iter().chain(custom.env.clone()).collect()),
        ports: Some(ports(input)),
        resources: pool
            .resources
            .clone()
            .or_else(|| input.cluster.status.as_ref()?.default_resources.clone()),
        volume_mounts: Some(mounts(input, pool, custom)),
        liveness_probe: Some(probe(input, &LIVENESS, custom.liveness_probe.as_ref())),
        readiness_probe: Some(probe(input, &READINESS, custom.readiness_probe.as_ref())),
        security_context: Some(container_security(custom.container_security_context.as_ref())),
        termination_message_policy: Some("FallbackToLogsOnError".to_string()),
        ..Container::default()
    }
}

fn ports(input: &Input<'_>) -> Vec<ContainerPort> {
    let port = |name: &str, port: i32| ContainerPort {
        name: Some(name.to_string()),
        container_port: port,
        protocol: Some("TCP".to_string()),
        ..ContainerPort::default()
    };

    let mut ports: Vec<ContainerPort> =
        input.cluster.spec.listeners.iter().map(|listener| port(&listener.name, listener.port)).collect();
    if input.peer_tls.is_on() {
        ports.push(port(OPERATOR_LISTENER, OPERATOR_PORT));
    }
    ports.push(port(ADMIN_PORT_NAME, i32::from(ADMIN_PORT)));
    if has_peer_port(input.cluster) {
        // The peer port has no name, since the named ports are those of the listeners.
        ports.push(ContainerPort { name: None, ..port("", PEER_PORT) });
    }
    ports
}

fn mounts(input: &Input<'_>, pool: &Pool, custom: &PodTemplate) -> Vec<VolumeMount> {
    let writable = |name: &str, path: &str| VolumeMount {
        name: name.to_string(),
        mount_path: path.to_string(),
        ..VolumeMount::default()
    };
    let read_only = |name: &str, path: &str| VolumeMount { read_only: Some(true), ..writable(name, path) };

    let mut mounts = vec![writable(DATA, "/var/lib/chronik")];
    if pool.storage.wal_volume.is_some() {
        mounts.push(writable(WAL, "/var/lib/chronik-wal"));
    }

    mounts.extend([
        read_only("config", CONFIG_DIR),
        read_only("admin", "/etc/chronik/admin"),
        read_only("placement", "/etc/chronik/placement"),
        read_only(LINKS_VOLUME, LINKS_DIR),
    ]);
    if input.peer_tls.is_on() {
        mounts.push(read_only(TLS_VOLUME, TLS_DIR));
    }
    if needs_issuer_token(input) {
        mounts.push(read_only(ISSUER_TOKEN_VOLUME, ISSUER_TOKEN_DIR));
    }
    mounts.extend(tier::mounts(&input.cluster.spec).map(|mount| read_only(mount.volume, mount.dir)));

    mounts.extend(custom.volume_mounts.clone());
    mounts
}

/// A restricted security context, with the fields that the user has overridden.
pub fn container_security(custom: Option<&SecurityContext>) -> SecurityContext {
    let mut context = SecurityContext {
        allow_privilege_escalation: Some(false),
        capabilities: Some(Capabilities { drop: Some(vec!["ALL".to_string()]), ..Capabilities::default() }),
        read_only_root_filesystem: Some(true),
        run_as_non_root: Some(true),
        ..SecurityContext::default()
    };
    context.merge_from(custom.cloned().unwrap_or_default());
    context
}

/// Settings that differ between brokers or pools, or whose change must not reach a container that restarts in an old pod.
fn environment(input: &Input<'_>, pool: &Pool) -> Vec<EnvVar> {
    let mut variables = vec![
        variable("CHRONIK_BROKER_ID", "metadata.labels['apps.kubernetes.io/pod-index']"),
        // With the node's name, a broker can restart there while no operator writes its placement.
        variable("CHRONIK_PLACEMENT_NODE", "spec.nodeName"),
    ];

    let mut set = |name: &str, value: String| {
        variables.push(EnvVar { name: name.to_string(), value: Some(value), ..EnvVar::default() })
    };
    set("CHRONIK_WAL_DIR", settings::wal_dir(pool));
    // The broker has this setting in its file, too. The variable is for the tools that `kubectl exec` runs.
    set("CHRONIK_ADMIN_TOKEN_FILE", settings::TOKEN_FILE.to_string());
    if input.cluster.spec.tier.is_some() {
        // Backups record this name, by which a restore finds them.
        set("CHRONIK_RESTORE_NAME", format!("{}/{}", input.names.namespace, input.names.cluster));
    }

    if has_peer_port(input.cluster) {
        let host = input.names.pod_host(&pool.name, "$(CHRONIK_BROKER_ID)");
        let any_host = if input.listens_on_ipv6 { "" } else { "0.0.0.0" };
        set("CHRONIK_PEER_LISTENER", format!("{any_host}:{PEER_PORT}"));
        set(PEER_ADDRESS, format!("{host}:{PEER_PORT}"));
    }

    // In the ConfigMap, these would change for a container that restarts in an old pod.
    if input.peer_tls.is_on() {
        set("CHRONIK_PEER_TLS", input.peer_tls.name().to_string());
        set("CHRONIK_ADMIN_TLS", "true".to_string());
    }
    if !pool.has_role(Role::Broker) {
        set("CHRONIK_CORDONED_LOG_DIRS", "*".to_string());
    }
    if let Some(level) = &input.cluster.spec.log_level {
        // As in the broker's default: openraft logs each attempt to reach a stopped broker as an error.
        set("CHRONIK_LOG", format!("openraft=off,{level}"));
    }
    variables
}

/// An environment variable with the value of a field of the pod.
fn variable(name: &str, path: &str) -> EnvVar {
    let source = EnvVarSource { field_ref: Some(field(path)), ..EnvVarSource::default() };
    EnvVar { name: name.to_string(), value_from: Some(source), ..EnvVar::default() }
}

fn probe(input: &Input<'_>, defaults: &ProbeDefaults, custom: Option<&ProbeTiming>) -> Probe {
    let custom = custom.cloned().unwrap_or_default();
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(defaults.path.to_string()),
            port: IntOrString::String(ADMIN_PORT_NAME.to_string()),
            scheme: input.peer_tls.is_on().then(|| "HTTPS".to_string()),
            ..HTTPGetAction::default()
        }),
        // Kubernetes does not store a 0.
        initial_delay_seconds: custom.initial_delay_seconds.filter(|delay| *delay > 0),
        period_seconds: custom.period_seconds.or(Some(defaults.period_seconds)),
        timeout_seconds: custom.timeout_seconds.or(Some(defaults.timeout_seconds)),
        failure_threshold: custom.failure_threshold.or(Some(defaults.failures)),
        ..Probe::default()
    }
}

fn field(path: &str) -> ObjectFieldSelector {
    ObjectFieldSelector { field_path: path.to_string(), ..ObjectFieldSelector::default() }
}

/// All volumes except those of the PersistentVolumeClaims, which the StatefulSet controller adds. None is an `emptyDir`:
/// `kubectl drain` refuses to delete pods with one.
fn volumes(input: &Input<'_>) -> Vec<Volume> {
    let token = SecretVolumeSource { items: Some(vec![key(TOKEN_KEY)]), ..secret(input.names.token()) };
    let mut volumes = vec![
        config_volume(input),
        Volume { secret: Some(token), ..volume("admin") },
        placement_volume(),
        // Always there, so that the first link restarts no broker.
        optional_secret_volume(LINKS_VOLUME, input.names.link_sources()),
    ];

    if input.peer_tls.is_on() {
        volumes.push(Volume {
            secret: Some(secret(brokers_secret(&input.names.cluster))),
            ..volume(TLS_VOLUME)
        });
    }
    if needs_issuer_token(input) {
        volumes.push(issuer_token_volume());
    }
    // Optional, so that brokers serve their local records without it, and report what is missing.
    for mount in tier::mounts(&input.cluster.spec) {
        volumes.push(optional_secret_volume(mount.volume, mount.secret.to_string()));
    }
    volumes
}

/// A volume that still lacks its source.
fn volume(name: &str) -> Volume {
    Volume { name: name.to_string(), ..Volume::default() }
}

fn secret(name: String) -> SecretVolumeSource {
    SecretVolumeSource { secret_name: Some(name), ..SecretVolumeSource::default() }
}

/// The pod starts even if the Secret does not exist.
fn optional_secret_volume(name: &str, secret_name: String) -> Volume {
    Volume {
        secret: Some(SecretVolumeSource { optional: Some(true), ..secret(secret_name) }),
        ..volume(name)
    }
}

fn config_volume(input: &Input<'_>) -> Volume {
    Volume {
        config_map: Some(ConfigMapVolumeSource {
            name: input.names.config(),
            items: Some(vec![key(CONFIG_FILE)]),
            ..ConfigMapVolumeSource::default()
        }),
        ..volume("config")
    }
}

/// The annotations that the operator writes once the pod has a node, as files.
fn placement_volume() -> Volume {
    let placement =
        [ADVERTISED, RACK, BOOTSTRAP, EXPECTED_BROKERS, PEERS].map(|annotation| DownwardAPIVolumeFile {
            path: annotation.trim_start_matches("chronik.io/").to_string(),
            field_ref: Some(field(&format!("metadata.annotations['{annotation}']"))),
            ..DownwardAPIVolumeFile::default()
        });
    Volume {
        downward_api: Some(DownwardAPIVolumeSource {
            items: Some(placement.to_vec()),
            ..DownwardAPIVolumeSource::default()
        }),
        ..volume("placement")
    }
}

/// The token of the ServiceAccount, with which the brokers fetch the keys of an OAuth issuer.
fn issuer_token_volume() -> Volume {
    let token = ServiceAccountTokenProjection {
        path: TOKEN_KEY.to_string(),
        expiration_seconds: Some(3600),
        audience: None,
    };
    let sources =
        vec![VolumeProjection { service_account_token: Some(token), ..VolumeProjection::default() }];
    Volume {
        projected: Some(ProjectedVolumeSource { sources: Some(sources), ..ProjectedVolumeSource::default() }),
        ..volume(ISSUER_TOKEN_VOLUME)
    }
}

fn needs_issuer_token(input: &Input<'_>) -> bool {
    let listeners = input.cluster.spec.listeners.iter();
    listeners
        .filter_map(|one| one.authentication.as_ref()?.oauth.as_ref())
        .any(|oauth| oauth.service_account_token)
}

fn key(name: &str) -> KeyToPath {
    KeyToPath { key: name.to_string(), path: name.to_string(), ..KeyToPath::default() }
}
