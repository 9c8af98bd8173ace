//! The DNS domain of the Kubernetes cluster. Brokers advertise names in it, so with a wrong one no cluster forms.

use anyhow::{Result, bail};

const USUAL: &str = "cluster.local";

/// Checks the configured domain, or finds one, by the search list of the operator's own pod.
pub async fn choose(configured: Option<&str>) -> Result<String> {
    let own = std::fs::read_to_string("/etc/resolv.conf").ok().and_then(|text| in_search_list(&text));
    let resolves = async |domain: &str| {
        let found = tokio::net::lookup_host(format!("kubernetes.default.svc.{domain}.:443")).await;
        found.is_ok()
    };
    decide(configured.filter(|domain| !domain.is_empty()), own.as_deref(), resolves).await
}

async fn decide(
    configured: Option<&str>,
    own: Option<&str>,
    resolves: impl AsyncFn(&str) -> bool,
) -> Result<String> {
    let preferred = configured.unwrap_or(USUAL);
    // A DNS server may serve several domains. Brokers keep the one that they have, since a change restarts them.
    let Some(own) = own.filter(|own| *own != preferred) else { return Ok(preferred.to_string()) };
    if resolves(preferred).await {
        return Ok(preferred.to_string());
    }
    if configured.is_none() && resolves(own).await {
        // The first lookup may have failed only because the DNS server was not reachable yet.
        return Ok(if resolves(preferred).await { preferred } else { own }.to_string());
    }
    bail!(
        "names in the DNS domain {preferred} do not resolve, and the pods of this Kubernetes use {own}: \
         set the chart's value clusterDomain (--cluster-domain) to {own}"
    )
}

/// The kubelet writes `search NAMESPACE.svc.DOMAIN svc.DOMAIN DOMAIN`. `None` outside of a pod.
fn in_search_list(resolv_conf: &str) -> Option<String> {
    let list = resolv_conf.lines().filter_map(|line| line.strip_prefix("search")).next_back()?;
    let names: Vec<&str> = list.split_whitespace().map(|name| name.trim_end_matches('.')).collect();
    let pair = names.windows(2).rfind(|pair| pair[0].strip_prefix("svc.") == Some(pair[1]))?;
    Some(pair[1].to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_list_of_a_pod_names_the_domain() {
        let of =
            |list: &str| in_search_list(&format!("nameserver 10.0.0.10\nsearch {list}\noptions ndots:5\n"));
        assert_eq!(of("ops.svc.k8s.corp svc.k8s.corp k8s.corp ec2.internal").as_deref(), Some("k8s.corp"));
        assert_eq!(of("svc.svc.k8s.corp svc.k8s.corp k8s.corp").as_deref(), Some("k8s.corp"));
        assert_eq!(of("svc.example.com"), None);
    }

    #[tokio::test]
    async fn a_domain_that_does_not_resolve_is_never_used() {
        let chosen = async |configured, own, served: &[&str]| {
            decide(configured, own, async |domain: &str| served.contains(&domain))
                .await
                .map_err(|e| e.to_string())
        };
        let corp = Some("k8s.corp");
        assert_eq!(chosen(None, corp, &["k8s.corp"]).await.unwrap(), "k8s.corp");
        assert_eq!(chosen(None, corp, &["k8s.corp", USUAL]).await.unwrap(), USUAL);
        assert_eq!(chosen(None, Some(USUAL), &[]).await.unwrap(), USUAL);
        assert_eq!(chosen(corp, None, &[]).await.unwrap(), "k8s.corp");
        assert!(chosen(Some(USUAL), corp, &["k8s.corp"]).await.unwrap_err().contains("clusterDomain"));
        assert!(chosen(None, corp, &[]).await.is_err());

        let is_up = std::cell::Cell::new(false);
        assert_eq!(decide(None, corp, async |_: &str| is_up.replace(true)).await.unwrap(), USUAL);
    }
}
