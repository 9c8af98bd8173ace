//! The operator's end of TLS with the brokers of one cluster.

use chronik_base_tls::{Role, Settings, Tls, TlsStream};
use chronik_client::{Opening, Stream, Transport};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use tokio::net::TcpStream;

use crate::certificates::{self, OPERATOR_FILE, Purpose, text};
use crate::context::Context;
use crate::crd::ChronikCluster;

/// No certificate has the addresses of pods. The authority signs only this cluster's brokers, so a name that all their
/// certificates have is enough.
pub const SERVER_NAME: &str = "localhost";

#[derive(Debug)]
pub struct OperatorTls(Tls);

impl OperatorTls {
    pub async fn of(ctx: &Context, cluster: &ChronikCluster) -> Result<OperatorTls, String> {
        let name = certificates::brokers_secret(&cluster.name_any());
        match certificates::read(&ctx.client, cluster, &name).await {
            Ok(Some(secret)) => OperatorTls::new(&secret),
            Ok(None) => Err(format!("Secret {name} does not exist; see the conditions of the cluster")),
            Err(e) => Err(format!("cannot read Secret {name}: {e}")),
        }
    }

    /// Takes the operator's certificate and the certificate authority from the Secret that the brokers mount.
    pub fn new(secret: &Secret) -> Result<OperatorTls, String> {
        let unusable = |why: String| format!("Secret {} cannot be used: {why}", secret.name_any());
        let setting = |key: &str, file: &str| match text(secret, file) {
            Some(text) => Ok((key.to_string(), text.to_string())),
            None => Err(unusable(format!("it has no {file}"))),
        };
        let all = [
            setting("ssl.keystore.key", OPERATOR_FILE)?,
            setting("ssl.truststore.certificates", &Purpose::Cluster.file())?,
        ];
        Tls::new(Settings::new(&all.into(), ""), Role::Client)
            .map(OperatorTls)
            .map_err(|e| unusable(format!("{e:#}")))
    }

    pub fn tls(&self) -> &Tls {
        &self.0
    }

    pub async fn connect(&self, stream: TcpStream) -> std::io::Result<TlsStream> {
        self.0.connect(SERVER_NAME, stream).await
    }
}

impl Transport for OperatorTls {
    fn open<'a>(&'a self, _: &'a str, stream: TcpStream) -> Opening<'a> {
        Box::pin(async { Ok(Box::new(self.connect(stream).await?) as Box<dyn Stream>) })
    }
}
