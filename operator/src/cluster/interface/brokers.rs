//! The calls that a reconciliation makes to the brokers: to the admin API of one of them, or to all over the Kafka protocol.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{ConfigEntry, Move, Resource};
use chronik_logic_data::balance::BalancePlan;
use rustls::pki_types::CertificateDer;

use crate::broker::admin::{
    Admin, AdminError, Cluster, ConfigCheck, DisruptionLease, Identity, LeaseHolder, Maintenance,
    PostRestart, Progress, Readiness, SafetyCheck,
};
use crate::broker::kafka::{Kafka, KafkaError};
use crate::broker::tls::OperatorTls;
use crate::metrics::Metrics;

/// An estimate must not hold up the steps, which need fresh facts.
const ESTIMATE_TIMEOUT: Duration = Duration::from_secs(3);

/// The admin API of one broker.
#[derive(Clone)]
pub struct Endpoint {
    pub address: IpAddr,
    pub token: String,
    pub tls: Option<Arc<OperatorTls>>,
}

/// The brokers to connect to over the Kafka protocol.
#[derive(Clone)]
pub struct Servers {
    /// As in `bootstrap.servers`.
    pub addresses: String,
    /// Brokers of another cluster count as unreachable.
    pub cluster_id: Option<String>,
    pub tls: Option<Arc<OperatorTls>>,
}

/// A change of the cluster's metadata.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Unregister(i32),
    RaiseFeatureLevel(u16),
    Reassign(Vec<Move>),
    SetVoter {
        broker: i32,
        votes: bool,
    },
    /// Sets or removes cluster-wide defaults, all or none.
    AlterDefaults(Vec<(String, Option<String>)>),
}

/// The brokers of one cluster. [`Admin`] and [`Kafka`] describe the calls, and give each a time limit.
pub trait Brokers {
    async fn certificate(&self, at: &Endpoint) -> Option<CertificateDer<'static>>;
    async fn readiness(&self, at: &Endpoint) -> Result<Readiness, AdminError>;
    async fn identity(&self, at: &Endpoint) -> Result<Identity, AdminError>;
    async fn cluster(&self, at: &Endpoint) -> Result<Cluster, AdminError>;
    /// Whether a broker can stop, together with the brokers `with`.
    async fn pre_restart(&self, at: &Endpoint, broker: i32, with: &[i32]) -> Result<SafetyCheck, AdminError>;
    async fn post_restart(&self, at: &Endpoint, broker: i32) -> Result<PostRestart, AdminError>;
    async fn disk_loss_safe(&self, at: &Endpoint, broker: i32) -> Result<SafetyCheck, AdminError>;
    async fn progress(&self, at: &Endpoint, broker: i32, of: Maintenance) -> Result<Progress, AdminError>;
    async fn lease(&self, at: &Endpoint) -> Result<DisruptionLease, AdminError>;
    async fn check_config(&self, at: &Endpoint, yaml: &str) -> Result<ConfigCheck, AdminError>;
    async fn topics_in_tier(&self, at: &Endpoint) -> Result<Vec<String>, AdminError>;
    async fn balance(&self, at: &Endpoint) -> Result<BalancePlan, AdminError>;
    async fn has_stalled_moves(&self, at: &Endpoint) -> Result<bool, AdminError>;

    /// The cluster-wide defaults of the brokers' settings.
    async fn defaults(&self, at: &Servers) -> Result<Vec<ConfigEntry>, KafkaError>;
    async fn widest_topic(&self, at: &Servers) -> Result<Option<(String, usize)>, KafkaError>;
    async fn moving(&self, at: &Servers) -> Result<(usize, u64), KafkaError>;
    async fn topics_with_unclean_elections(&self, at: &Servers) -> Result<Vec<String>, KafkaError>;
    async fn plan_growth(&self, at: &Servers, factors: &[(&str, usize)]) -> Result<Vec<Move>, KafkaError>;
    /// The bytes that a broker has yet to copy. `None` if that cannot be found out quickly.
    async fn left_to_catch_up(&self, at: &Servers, broker: i32) -> Option<u64>;

    // Only the executor of writes calls these.
    async fn maintain(
        &self,
        at: &Endpoint,
        broker: i32,
        what: Maintenance,
        begin: bool,
        lease: u64,
    ) -> Result<(), AdminError>;
    async fn acquire_lease(&self, at: &Endpoint, holder: &LeaseHolder)
    -> Result<DisruptionLease, AdminError>;
    async fn release_lease(&self, at: &Endpoint, number: u64) -> Result<(), AdminError>;
    async fn change(&self, at: &Servers, change: &Change) -> Result<(), KafkaError>;
}

/// The real brokers.
#[derive(Clone)]
pub struct Network {
    pub metrics: Arc<Metrics>,
}

impl Network {
    pub fn admin(&self, at: &Endpoint) -> Admin {
        Admin::new(self.metrics.clone(), at.address, &at.token, at.tls.clone())
    }

    async fn kafka(&self, at: &Servers) -> Result<Kafka, KafkaError> {
        Kafka::connect(&self.metrics, &at.addresses, at.cluster_id.as_deref(), at.tls.clone()).await
    }
}

impl Brokers for Network {
    async fn certificate(&self, at: &Endpoint) -> Option<CertificateDer<'static>> {
        self.admin(at).certificate().await
    }

    async fn readiness(&self, at: &Endpoint) -> Result<Readiness, AdminError> {
        self.admin(at).readiness().await
    }

    async fn identity(&self, at: &Endpoint) -> Result<Identity, AdminError> {
        self.admin(at).identity().await
    }

    async fn cluster(&self, at: &Endpoint) -> Result<Cluster, AdminError> {
        self.admin(at).cluster().await
    }

    async fn pre_restart(&self, at: &Endpoint, broker: i32, with: &[i32]) -> Result<SafetyCheck, AdminError> {
        match with {
            [] => self.admin(at).pre_restart(broker).await,
            others => self.admin(at).pre_restart_with(broker, others).await,
        }
    }

    async fn post_restart(&self, at: &Endpoint, broker: i32) -> Result<PostRestart, AdminError> {
        self.admin(at).post_restart(broker).await
    }

    async fn disk_loss_safe(&self, at: &Endpoint, broker: i32) -> Result<SafetyCheck, AdminError> {
        self.admin(at).disk_loss_safe(broker).await
    }

    async fn progress(&self, at: &Endpoint, broker: i32, of: Maintenance) -> Result<Progress, AdminError> {
        self.admin(at).progress(broker, of).await
    }

    async fn lease(&self, at: &Endpoint) -> Result<DisruptionLease, AdminError> {
        self.admin(at).lease().await
    }

    async fn check_config(&self, at: &Endpoint, yaml: &str) -> Result<ConfigCheck, AdminError> {
        self.admin(at).check_config(yaml).await
    }

    async fn topics_in_tier(&self, at: &Endpoint) -> Result<Vec<String>, AdminError> {
        Ok(self.admin(at).tier().await?.topics_with_records())
    }

    async fn balance(&self, at: &Endpoint) -> Result<BalancePlan, AdminError> {
        self.admin(at).balance().await
    }

    async fn has_stalled_moves(&self, at: &Endpoint) -> Result<bool, AdminError> {
        self.admin(at).has_stalled_moves().await
    }

    async fn defaults(&self, at: &Servers) -> Result<Vec<ConfigEntry>, KafkaError> {
        self.kafka(at).await?.settings(&Resource::ClusterDefault).await
    }

    async fn widest_topic(&self, at: &Servers) -> Result<Option<(String, usize)>, KafkaError> {
        self.kafka(at).await?.widest_topic().await
    }

    async fn moving(&self, at: &Servers) -> Result<(usize, u64), KafkaError> {
        self.kafka(at).await?.moving().await
    }

    async fn topics_with_unclean_elections(&self, at: &Servers) -> Result<Vec<String>, KafkaError> {
        self.kafka(at).await?.topics_with_unclean_elections().await
    }

    async fn plan_growth(&self, at: &Servers, factors: &[(&str, usize)]) -> Result<Vec<Move>, KafkaError> {
        self.kafka(at).await?.plan_growth(factors).await
    }

    async fn left_to_catch_up(&self, at: &Servers, broker: i32) -> Option<u64> {
        let ask = async { self.kafka(at).await?.left_to_catch_up(broker).await };
        tokio::time::timeout(ESTIMATE_TIMEOUT, ask).await.ok()?.ok()
    }

    async fn maintain(
        &self,
        at: &Endpoint,
        broker: i32,
        what: Maintenance,
        begin: bool,
        lease: u64,
    ) -> Result<(), AdminError> {
        self.admin(at).maintain(broker, what, begin, lease).await.map(drop)
    }

    async fn acquire_lease(
        &self,
        at: &Endpoint,
        holder: &LeaseHolder,
    ) -> Result<DisruptionLease, AdminError> {
        self.admin(at).acquire_lease(holder).await
    }

    async fn release_lease(&self, at: &Endpoint, number: u64) -> Result<(), AdminError> {
        self.admin(at).release_lease(number).await.map(drop)
    }

    async fn change(&self, at: &Servers, change: &Change) -> Result<(), KafkaError> {
        let mut kafka = self.kafka(at).await?;
        match change {
            Change::Unregister(broker) => kafka.unregister(*broker).await,
            Change::RaiseFeatureLevel(level) => kafka.raise_feature_level(*level).await,
            Change::Reassign(moves) => kafka.reassign(moves).await,
            Change::SetVoter { broker, votes } => kafka.set_voter(*broker, *votes).await,
            Change::AlterDefaults(changes) => kafka.alter(&Resource::ClusterDefault, changes).await,
        }
    }
}
