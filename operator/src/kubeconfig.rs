//! Reads the configuration of the Kubernetes client, and chooses a proxy as kubectl does.
//!
//! `kube` matches `NO_PROXY` against the address of the proxy instead of the server's, so its choice is replaced.

use std::env;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::client::ClientBuilder;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use tower::timeout::TimeoutLayer;

const NO_PROXY: [&str; 2] = ["NO_PROXY", "no_proxy"];
const SOCKS_PORT: u16 = 1080;
/// The time limit for the beginning of a response. The API server itself gives up after 60 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(70);
/// The time limit for a pause within a response. The API server ends a watch after 290 s, even if it has sent nothing.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// The configuration of a context in a kubeconfig. Without either, it is the usual one, or else that of this pod.
///
/// # Errors
/// If there is none, or a proxy's address is invalid.
pub async fn load(file: Option<&Path>, context: Option<&str>) -> Result<Config> {
    let kubeconfig = match file {
        Some(file) => Kubeconfig::read_from(file)?,
        None => read_usual_files()?,
    };
    if file.is_none() && context.is_none() && kubeconfig.current_context.is_none() {
        return Ok(Config::infer().await?);
    }

    let named = named_proxy(&kubeconfig, context);
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let mut config = Config::from_custom_kubeconfig(with_https(kubeconfig), &options).await?;
    config.proxy_url = match named {
        Some(url) => Some(parse_proxy(&url).context("cannot use the proxy-url of the kubeconfig")?),
        None => proxy_for(&config.cluster_url, |name| env::var(name).ok())
            .map(|url| parse_proxy(&url).context("cannot use the proxy in HTTPS_PROXY or HTTP_PROXY"))
            .transpose()?,
    };
    Ok(config)
}

/// A client whose requests all have a time limit. Without one, a request would wait for ever if the API server's machine died.
///
/// # Errors
/// If the certificates or the proxy of the configuration cannot be used.
pub fn client_with_timeouts(mut config: Config) -> Result<Client, kube::Error> {
    config.read_timeout = Some(READ_TIMEOUT);
    config.reset_reader_on_write = true;
    Ok(ClientBuilder::try_from(config)?.with_layer(&TimeoutLayer::new(RESPONSE_TIMEOUT)).build())
}

/// Merges the files that `KUBECONFIG` lists, or else reads the one in the home directory. Missing files are skipped.
fn read_usual_files() -> Result<Kubeconfig> {
    let files: Vec<PathBuf> = match env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => env::split_paths(&list).collect(),
        None => env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect(),
    };

    let mut merged = Kubeconfig::default();
    for file in files.iter().filter(|file| file.exists()) {
        merged = merged.merge(Kubeconfig::read_from(file)?)?;
    }
    Ok(merged)
}

/// A server may be given as `host:port`.
fn with_https(mut kubeconfig: Kubeconfig) -> Kubeconfig {
    let servers = kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()?.server.as_mut());
    for server in servers.filter(|server| !server.contains("://")) {
        server.insert_str(0, "https://");
    }
    kubeconfig
}

/// The `proxy-url` of the context's cluster, to which `NO_PROXY` does not apply.
fn named_proxy(kubeconfig: &Kubeconfig, context: Option<&str>) -> Option<String> {
    let name = context.or(kubeconfig.current_context.as_deref())?;
    let context = kubeconfig.contexts.iter().find(|known| known.name == name)?.context.as_ref()?;
    let cluster = kubeconfig.clusters.iter().find(|known| known.name == context.cluster)?.cluster.as_ref()?;
    cluster.proxy_url.clone().filter(|url| !url.is_empty())
}

/// The proxy that the environment has for a server.
fn proxy_for(server: &Uri, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let first_of = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
    let is_plain = server.scheme_str() == Some("http");
    let proxy =
        first_of(if is_plain { ["HTTP_PROXY", "http_proxy"] } else { ["HTTPS_PROXY", "https_proxy"] })?;

    let host = server.host()?;
    let is_loopback =
        host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let exceptions = first_of(NO_PROXY).unwrap_or_default();
    if host == "localhost" || is_loopback || exceptions.trim() == "*" {
        return None;
    }

    // The matcher knows neither ports nor `*.domain`, and takes `.domain` to include the domain itself.
    let port = format!(":{}", server.port_u16().unwrap_or(if is_plain { 80 } else { 443 }));
    let entries: Vec<&str> = exceptions
        .split(',')
        .map(|entry| entry.trim().strip_suffix(&port).unwrap_or(entry.trim()))
        .map(|entry| if entry.starts_with("*.") { &entry[1..] } else { entry.trim_matches(['[', ']']) })
        .filter(|entry| !entry.strip_prefix('.').is_some_and(|domain| domain.eq_ignore_ascii_case(host)))
        .collect();
    let matcher = Matcher::builder().all("http://proxy").no(entries.join(",")).build_lossy();
    matcher.intercept(server).map(|_| proxy)
}

/// The address may have a password, so no error shows it.
fn parse_proxy(url: &str) -> Result<Uri> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let address: Uri = format!("http://{address}").parse().context("its address is invalid")?;
    let host = address.authority().context("its address has no host")?;

    // `kube` lets a SOCKS proxy resolve names with either scheme.
    let url = if matches!(scheme, "socks5" | "socks5h") {
        ensure!(login.is_empty(), "a SOCKS proxy with a user name or password is not supported");
        format!("socks5://{}:{}", host.host(), host.port_u16().unwrap_or(SOCKS_PORT))
    } else if login.is_empty() {
        format!("{scheme}://{host}")
    } else {
        format!("{scheme}://{}@{host}", login.replace('@', "%40"))
    };
    url.parse().context("its address is invalid")
}

/// Starts this program again if `NO_PROXY` has an entry that kubectl ignores, such as the empty one after a last comma. `kube`
/// would refuse the whole configuration, and a process cannot safely change its own environment.
///
/// # Errors
/// If it cannot be started.
pub fn restart_with_valid_no_proxy() -> Result<()> {
    let mut program = None;
    for name in NO_PROXY {
        let Ok(value) = env::var(name) else { continue };
        let valid = valid_entries(&value);
        if valid != value {
            program.get_or_insert(Command::new(env::current_exe()?)).env(name, valid);
        }
    }

    let Some(mut program) = program else { return Ok(()) };
    let mut arguments = env::args_os();
    Err(program.arg0(arguments.next().unwrap_or_default()).args(arguments).exec())
        .context("cannot start again")
}

fn valid_entries(list: &str) -> String {
    let is_valid = |entry: &&str| {
        let address = entry.trim().split('/').next().unwrap_or_default();
        address.parse::<IpAddr>().is_ok() || entry.trim().parse::<Uri>().is_ok_and(|uri| uri.host().is_some())
    };
    let is_wildcard = list.split(',').any(|entry| entry.trim() == "*");
    if is_wildcard { "*".to_owned() } else { list.split(',').filter(is_valid).collect::<Vec<_>>().join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_address_decides_on_the_proxy() {
        for (server, no_proxy, is_proxied) in [
            ("https://api.example.com", "", true),
            ("https://api.example.com", "proxy.corp", true),
            ("https://api.example.com", "other, example.com", false),
            ("https://api.example.com", "*.example.com", false),
            ("https://example.com", ".example.com", true),
            ("https://example.com", "*.example.com", true),
            ("https://api.example.com", "*example.com", true),
            ("https://api.example.com:6443", "api.example.com:6443", false),
            ("https://api.example.com", "api.example.com:6443", true),
            ("https://192.168.49.2:8443", "192.168.49.0/24", false),
            ("https://192.168.49.2:8443", "*", false),
            ("https://[fd00::1]:6443", "[fd00::1]:6443", false),
            ("https://127.0.0.1:6443", "", false),
            ("https://localhost:6443", "", false),
            ("http://api.example.com", "", false),
        ] {
            let variable = |name: &str| match name {
                "https_proxy" => Some("proxy.corp:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            assert_eq!(
                proxy_for(&server.parse().unwrap(), variable).is_some(),
                is_proxied,
                "{server} {no_proxy}"
            );
        }
    }

    #[test]
    fn a_proxy_is_written_as_for_kubectl() {
        for (written, used) in [
            ("proxy:3128", "http://proxy:3128/"),
            ("http://me@corp:p@ss@proxy:3128/", "http://me%40corp:p%40ss@proxy:3128/"),
            ("socks5h://proxy", "socks5://proxy:1080/"),
            ("socks5://[::1]:9", "socks5://[::1]:9/"),
        ] {
            assert_eq!(parse_proxy(written).unwrap().to_string(), used);
        }
        for refused in ["socks5://me:secret@proxy", "http://me:secret@no host"] {
            assert!(!format!("{:#}", parse_proxy(refused).unwrap_err()).contains("secret"));
        }
    }

    #[test]
    fn only_entries_that_kube_refuses_are_dropped() {
        assert_eq!(valid_entries("a, .b,10.0.0.0/8,::1,*.c:80"), "a, .b,10.0.0.0/8,::1,*.c:80");
        assert_eq!(valid_entries(",a,,<local>, "), "a");
        assert_eq!(valid_entries("a,*"), "*");
    }
}
