//! The ConfigMap with `broker.yaml`. It only contains settings that need a restart.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;

use super::Input;
use crate::cluster::desired::settings;
use crate::cluster::names::CONFIG_FILE;
use crate::cluster::security;

pub fn text(input: &Input<'_>) -> Result<String, serde_yaml::Error> {
    let mut settings = settings::static_settings(&input.cluster.spec, input.cluster_id);
    if input.peer_tls.is_on() {
        security::settings::add(&mut settings, &input.cluster.spec);
    }
    if input.listens_on_ipv6 {
        // An address without a host stands for both families.
        for name in ["listeners", "chronik.admin.listen"] {
            settings
                .entry(name.to_string())
                .and_modify(|addresses| *addresses = addresses.replace("0.0.0.0", ""));
        }
    }
    serde_yaml::to_string(&settings)
}

pub fn build(input: &Input<'_>, text: &str) -> ConfigMap {
    ConfigMap {
        metadata: input.names.metadata(input.names.config()),
        data: Some(BTreeMap::from([(CONFIG_FILE.to_string(), text.to_string())])),
        ..ConfigMap::default()
    }
}
