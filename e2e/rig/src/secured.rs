//! One broker of Kafka or Chronik with three listeners: plain, TLS, and SCRAM over TLS. Its key is in `DIR/keystore`.

use std::path::Path;

use crate::kafka;
use crate::ports::free_addresses;
use crate::server::Server;
use anyhow::Result;

pub struct Secured {
    /// With the address of the plain listener.
    pub server: Server,
    pub tls: String,
    pub scram: String,
}

impl Secured {
    pub fn kafka(jars: &Path, dir: &Path, more: &[String]) -> Result<Secured> {
        let [plain, tls, scram, controller] = free_addresses()?;
        let own = [
            format!("listeners=PLAINTEXT://{plain},SSL://{tls},SASL_SSL://{scram},CONTROLLER://{controller}"),
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT".to_owned(),
            format!("controller.quorum.voters=1@{controller}"),
        ];
        let mut server = kafka::start(jars, &dir.join("kafka"), &[&settings(dir)[..], &own, more].concat())?;
        // It opens them one after another.
        for address in [&tls, &scram, &plain] {
            server.bootstrap.clone_from(address);
            server.wait_ready()?;
        }
        Ok(Secured { server, tls, scram })
    }

    pub fn chronik(program: &Path, dir: &Path, more: &[String]) -> Result<Secured> {
        let [plain, tls, scram, admin] = free_addresses()?;
        let own = [format!("listeners=PLAINTEXT://{plain},SSL://{tls},SASL_SSL://{scram}")];
        let mut server = Server::configured(
            program,
            &dir.join("chronik"),
            &[&settings(dir)[..], &own, more].concat(),
            plain,
            admin,
        )?;
        server.wait_ready()?;
        Ok(Secured { server, tls, scram })
    }
}

fn settings(dir: &Path) -> [String; 6] {
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    [
        "ssl.keystore.type=PEM".to_owned(),
        format!("ssl.keystore.location={}/keystore", dir.display()),
        "ssl.enabled.protocols=TLSv1.3".to_owned(),
        "ssl.cipher.suites=TLS_AES_256_GCM_SHA384".to_owned(),
        "sasl.enabled.mechanisms=SCRAM-SHA-512".to_owned(),
        format!("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={module} required;"),
    ]
}
