//! Starts and stops the task of the admin server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_node_audit::AuditLog;
use chronik_node_config::Config;
use chronik_server_admin::{Access, Admin};
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::net::socket::listen;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The admin server of this broker. It stops when this is dropped.
pub(super) struct AdminServer {
    /// The address and the task are `None` with `chronik.admin.listen=none`.
    pub address: Option<SocketAddr>,
    task: Option<JoinHandle<()>>,
    stop: watch::Sender<bool>,
    admin: Arc<Admin>,
}

impl AdminServer {
    pub async fn start(
        config: &Config,
        health: &Arc<Health>,
        metrics: &Arc<Metrics>,
        audit: &AuditLog,
    ) -> Result<AdminServer> {
        let (listener, address) = bind(config).await?.unzip();

        let bound_to_loopback = address.is_some_and(|address| address.ip().is_loopback());
        let access = Access::new(config, bound_to_loopback);
        if access.is_secured && access.token_file.is_none() && listener.is_some() {
            tracing::warn!(
                "brokers cannot be drained, cordoned or decommissioned through this admin server until \
                 chronik.admin.token.file is set"
            );
        }

        let admin = Arc::new(Admin {
            health: health.clone(),
            metrics: metrics.clone(),
            access,
            audit: audit.clone(),
            tls: config.tls.admin.clone(),
            broker: Default::default(),
        });

        let (stop, mut stopped) = watch::channel(false);
        let task = listener.map(|listener| {
            tokio::spawn(chronik_server_admin::serve(listener, admin.clone(), async move {
                let _ = stopped.wait_for(|stop| *stop).await;
            }))
        });
        Ok(AdminServer { address, task, stop, admin })
    }

    /// From now on, `/v1` is answered.
    pub fn set_broker(&self, broker: &Arc<Broker>) {
        let _ = self.admin.broker.set(broker.clone());
    }

    /// Stops the server, and waits a second at most for that.
    pub async fn stop(&mut self) {
        let _ = self.stop.send(true);
        if let Some(task) = self.task.take() {
            let _ = tokio::time::timeout(Duration::from_secs(1), task).await;
        }
    }
}

async fn bind(config: &Config) -> Result<Option<(TcpListener, SocketAddr)>> {
    let Some(address) = &config.admin_listen else { return Ok(None) };
    let listener = listen(address, config.listen_backlog).await;
    let listener =
        listener.with_context(|| format!("the admin server cannot bind {address} (chronik.admin.listen)"))?;
    let bound = listener.local_addr()?;
    Ok(Some((listener, bound)))
}
