//! Whether the brokers listen on IPv6, and which addresses belong to the IP family of a Service.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;

use crate::cluster::names::CONFIG_FILE;
use crate::cluster::observed::facts::Facts;
use crate::context::Options;
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::{IpFamily, IpFamilyPolicy};

/// Whether the brokers listen on IPv6 as well as IPv4. They do so only if it is needed or asked for: the IPv6 address of a
/// pod may be a public one.
pub fn listens_on_ipv6(spec: &ChronikClusterSpec, options: &Options, facts: &Facts) -> bool {
    let is_asked_for = spec.ip_families.contains(&IpFamily::Ipv6)
        || spec.ip_family_policy.is_some_and(|policy| policy != IpFamilyPolicy::SingleStack);
    // A Service keeps its families if the fields are removed from the spec.
    let config = facts.config_map.as_ref().and_then(|map| map.data.as_ref()?.get(CONFIG_FILE));
    let is_in_use = config.is_some_and(|config| config.contains("://:"))
        && facts.services.values().flat_map(families).any(|family| family == IpFamily::Ipv6.name());
    options.pods_use_ipv6 || is_asked_for || is_in_use
}

/// Whether a host is an IP address of another family than the first one of a Service.
pub fn is_of_other_family(host: &str, service: Option<&Service>) -> bool {
    let Ok(address) = host.parse::<IpAddr>() else { return false };
    let family = if address.is_ipv6() { IpFamily::Ipv6 } else { IpFamily::Ipv4 };
    service.into_iter().flat_map(families).next().is_some_and(|first| first != family.name())
}

fn families(service: &Service) -> impl Iterator<Item = &str> {
    service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten()).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::{objects_of, options, small};

    #[test]
    fn brokers_listen_on_ipv6_without_being_asked_if_pods_have_such_addresses() {
        let (spec, facts) = (small().spec, Facts::default());
        assert!(!listens_on_ipv6(&spec, &options(), &facts));
        assert!(listens_on_ipv6(&spec, &Options { pods_use_ipv6: true, ..options() }, &facts));
    }

    #[test]
    fn brokers_stop_listening_on_ipv6_only_when_no_service_has_it() {
        let listens = |policy_before: Option<IpFamilyPolicy>, of_service: &[&str]| {
            let mut before = small();
            before.spec.ip_family_policy = policy_before;
            let service: Service = from_value(json!({"spec": {"ipFamilies": of_service}})).unwrap();
            let facts = Facts {
                config_map: Some(objects_of(&before).config_map),
                services: [("demo-brokers".to_string(), service)].into(),
                ..Facts::default()
            };
            listens_on_ipv6(&small().spec, &options(), &facts)
        };
        assert!(listens(Some(IpFamilyPolicy::PreferDualStack), &["IPv4", "IPv6"]));
        assert!(!listens(Some(IpFamilyPolicy::PreferDualStack), &["IPv4"]));
        assert!(!listens(None, &["IPv4", "IPv6"]), "a change of a Service by others restarts the brokers");
    }
}
