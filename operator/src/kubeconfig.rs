//! Reads the configuration of the Kubernetes client, and chooses a proxy as kubectl does.
//!
//! `kube` matches `NO_PROXY` against the address of the proxy instead of the server's, so its choice is replaced.

use std::env;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use axum::http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig};

const NO_PROXY: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// The configuration of a context in a kubeconfig. Without either, it is the usual one, or else that of this pod.
///
/// # Errors
/// If there is none, or a proxy's address is invalid.
pub async fn load(file: Option<&Path>, context: Option<&str>) -> Result<Config> {
    let kubeconfig = match file.map_or_else(Kubeconfig::read, Kubeconfig::read_from) {
        Err(_) if file.is_none() && context.is_none() => return Ok(Config::infer().await?),
        kubeconfig => kubeconfig?,
    };
    let named = named_proxy(&kubeconfig, context);
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let mut config = match Config::from_custom_kubeconfig(kubeconfig, &options).await {
        Err(_) if file.is_none() && context.is_none() => return Ok(Config::infer().await?),
        config => config?,
    };

    let proxy = named.or_else(|| proxy_for(&config.cluster_url, |name| env::var(name).ok()));
    // The address may have a password, so it is not shown.
    config.proxy_url =
        proxy.map(|url| with_scheme(&url).parse()).transpose().context("the proxy's address is invalid")?;
    Ok(config)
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

    // The matcher knows neither ports nor `*.domain`. An entry with another port matches nothing.
    let port = format!(":{}", server.port_u16().unwrap_or(if is_plain { 80 } else { 443 }));
    let entries =
        exceptions.split(',').map(str::trim).map(|entry| entry.strip_suffix(&port).unwrap_or(entry));
    let entries: Vec<&str> =
        entries.map(|entry| entry.trim_start_matches('*').trim_matches(['[', ']'])).collect();
    let matcher = Matcher::builder().all("http://proxy").no(entries.join(",")).build();
    matcher.intercept(server).map(|_| proxy)
}

fn with_scheme(url: &str) -> String {
    match url.split_once("://") {
        // `kube` lets the proxy resolve names in either case.
        Some(("socks5h", rest)) => format!("socks5://{rest}"),
        Some(_) => url.to_owned(),
        None => format!("http://{url}"),
    }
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
    fn only_entries_that_kube_refuses_are_dropped() {
        assert_eq!(valid_entries("a, .b,10.0.0.0/8,::1,*.c:80"), "a, .b,10.0.0.0/8,::1,*.c:80");
        assert_eq!(valid_entries(",a,,<local>, "), "a");
        assert_eq!(valid_entries("a,*"), "*");
    }
}
