//! The model as the operator's interface to the brokers.

use std::net::{IpAddr, SocketAddr};

use chronik_client::{ConfigEntry, ConfigSource, Move};
use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::health::Condition;
use kube::ResourceExt;
use reqwest::StatusCode;
use rustls::pki_types::CertificateDer;

use super::brokers::MOUNTS;
use super::kubernetes::{BROKEN, Config, Kind};
use super::{Model, World};
use crate::broker::admin::{
    ADMIN_PORT, AdminError, Cluster, ConfigCheck, DisruptionLease, Identity, LeaseHolder, Maintenance,
    PostRestart, Progress, Readiness, SafetyCheck,
};
use crate::broker::kafka::KafkaError;
use crate::cluster::interface::{Brokers, Change, Endpoint, Servers};
use crate::cluster::plan::Lease;
use crate::context::REPORTER;

/// For planted bugs: whether a broker responds, and two answers that have the same type.
pub struct Responds(pub usize, pub bool);
pub struct PreRestart(pub SafetyCheck);
pub struct DiskLoss(pub SafetyCheck);

fn refused(status: StatusCode, text: &str) -> AdminError {
    AdminError::Refused { path: "/v1".to_string(), status, text: text.to_string() }
}

impl Model<'_> {
    /// The answer of the broker at this address, whose id is its last byte. A broker responds once it has started.
    fn ask<T: 'static>(
        &self,
        at: &Endpoint,
        answer: impl FnOnce(&mut World, usize) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        let mut world = self.0.borrow_mut();
        let IpAddr::V4(address) = at.address else { panic!("no pod has the address {}", at.address) };
        let id = usize::from(address.octets()[3]);
        let mut responds = Responds(id, world.is_ready(id));
        world.distort(&mut responds);
        if !responds.1 {
            return Err(AdminError::Connect(SocketAddr::new(at.address, ADMIN_PORT), "refused".to_string()));
        }
        let mut answer = answer(&mut world, id)?;
        world.distort(&mut answer);
        Ok(answer)
    }

    /// An answer about a registered broker.
    fn ask_about<T: 'static>(
        &self,
        at: &Endpoint,
        broker: i32,
        answer: impl FnOnce(&World, usize) -> T,
    ) -> Result<T, AdminError> {
        self.ask(at, |world, _| match world.brokers.members.contains_key(&(broker as usize)) {
            true => Ok(answer(world, broker as usize)),
            false => Err(refused(StatusCode::NOT_FOUND, "no such broker")),
        })
    }
}

impl World {
    /// The lease as the brokers report it.
    fn reported_lease(&self) -> Result<Lease, AdminError> {
        let mut lease = self.lease.clone();
        self.distort(&mut lease);
        if self.brokers.has_quorum() {
            Ok(lease)
        } else {
            Err(refused(StatusCode::SERVICE_UNAVAILABLE, "no quorum"))
        }
    }

    fn describe_lease(&self, lease: Lease) -> DisruptionLease {
        let (number, operation_id) = match lease {
            Lease::Ours(number) => (number, REPORTER.to_string()),
            Lease::Taken(holder) => (2, holder),
            _ => return DisruptionLease::default(),
        };
        let holder = LeaseHolder { cluster_uid: self.cluster.uid().unwrap(), operation_id, ttl: 90 };
        DisruptionLease { number: Some(number), holder: Some(holder) }
    }

    /// Fails if the operator is killed, or the brokers cannot change their metadata.
    fn change_metadata(&mut self, is_counted: bool) -> Result<(), AdminError> {
        let is_possible = self.brokers.has_quorum() && self.operator.may_write(is_counted);
        if is_possible { Ok(()) } else { Err(refused(StatusCode::SERVICE_UNAVAILABLE, "no quorum")) }
    }
}

impl Brokers for Model<'_> {
    async fn certificate(&self, _: &Endpoint) -> Option<CertificateDer<'static>> {
        None
    }

    async fn readiness(&self, at: &Endpoint) -> Result<Readiness, AdminError> {
        self.ask(at, |_, _| Ok(Readiness { ready: true, reasons: Vec::new() }))
    }

    async fn identity(&self, at: &Endpoint) -> Result<Identity, AdminError> {
        self.ask(at, |world, id| {
            Ok(Identity {
                disk_uuid: world.brokers.disks[&id].to_string(),
                mounts: MOUNTS.to_string(),
                supported_feature_level: world.brokers.view().feature_level,
                ..Identity::default()
            })
        })
    }

    async fn cluster(&self, at: &Endpoint) -> Result<Cluster, AdminError> {
        self.ask(at, |world, id| {
            let has_files =
                world.kubernetes.volume(id, Kind::Data).is_some_and(|volume| volume.has_set_aside);
            let is_drained = world.brokers.members.get(&id).is_some_and(|member| member.draining);
            let condition =
                Condition { set_aside_files: has_files.into(), is_drained, ..Condition::default() };
            Ok(Cluster { condition, ..world.brokers.view() })
        })
    }

    async fn pre_restart(&self, at: &Endpoint, broker: i32, with: &[i32]) -> Result<SafetyCheck, AdminError> {
        let answer =
            self.ask_about(at, broker, |world, id| PreRestart(world.brokers.pre_restart(id, with)))?;
        Ok(answer.0)
    }

    async fn post_restart(&self, at: &Endpoint, broker: i32) -> Result<PostRestart, AdminError> {
        self.ask_about(at, broker, |world, id| PostRestart {
            broker_id: broker,
            caught_up: world.brokers.held_by(id).all(|partition| partition.in_sync.contains(&id)),
            ..PostRestart::default()
        })
    }

    async fn disk_loss_safe(&self, at: &Endpoint, broker: i32) -> Result<SafetyCheck, AdminError> {
        Ok(self.ask_about(at, broker, |world, id| DiskLoss(world.brokers.disk_loss(id)))?.0)
    }

    async fn progress(&self, at: &Endpoint, broker: i32, _: Maintenance) -> Result<Progress, AdminError> {
        self.ask_about(at, broker, |world, id| world.brokers.progress(id))
    }

    async fn lease(&self, at: &Endpoint) -> Result<DisruptionLease, AdminError> {
        self.ask(at, |world, _| Ok(world.describe_lease(world.reported_lease()?)))
    }

    async fn check_config(&self, at: &Endpoint, yaml: &str) -> Result<ConfigCheck, AdminError> {
        let errors =
            Vec::from_iter(Config::parse(yaml).is_broken.then(|| format!("unknown setting {BROKEN}")));
        self.ask(at, |_, _| Ok(ConfigCheck { valid: errors.is_empty(), errors }))
    }

    async fn topics_in_tier(&self, at: &Endpoint) -> Result<Vec<String>, AdminError> {
        self.ask(at, |_, _| Ok(Vec::new()))
    }

    /// The model's brokers plan by counts.
    async fn balance(&self, at: &Endpoint) -> Result<BalancePlan, AdminError> {
        self.ask(at, |world, _| {
            Ok(BalancePlan { moves: world.brokers.uneven(world.wanted()), ..BalancePlan::default() })
        })
    }

    async fn has_stalled_moves(&self, at: &Endpoint) -> Result<bool, AdminError> {
        self.ask(at, |_, _| Ok(false))
    }

    async fn defaults(&self, _: &Servers) -> Result<Vec<ConfigEntry>, KafkaError> {
        let entry = |(name, value)| ConfigEntry {
            name,
            value: Some(value),
            source: ConfigSource::ClusterDefault,
            read_only: false,
        };
        Ok(self.0.borrow().brokers.defaults.clone().into_iter().map(entry).collect())
    }

    async fn widest_topic(&self, _: &Servers) -> Result<Option<(String, usize)>, KafkaError> {
        Ok(Some(("t".to_string(), 3)))
    }

    async fn moving(&self, _: &Servers) -> Result<(usize, u64), KafkaError> {
        Ok((self.0.borrow().brokers.moving(), 0))
    }

    async fn topics_with_unclean_elections(&self, _: &Servers) -> Result<Vec<String>, KafkaError> {
        Ok(Vec::new())
    }

    async fn plan_growth(&self, _: &Servers, _: &[(&str, usize)]) -> Result<Vec<Move>, KafkaError> {
        Ok(Vec::new())
    }

    async fn left_to_catch_up(&self, _: &Servers, _: i32) -> Option<u64> {
        None
    }

    async fn maintain(
        &self,
        at: &Endpoint,
        broker: i32,
        what: Maintenance,
        begin: bool,
        _: u64,
    ) -> Result<(), AdminError> {
        self.ask(at, |world, _| {
            world.change_metadata(true)?;
            world.check(World::check_lease);
            let member = world.brokers.members.get_mut(&(broker as usize)).unwrap();
            match what {
                Maintenance::Drain => member.draining = begin,
                Maintenance::Decommission => member.decommissioning = begin,
            }
            Ok(())
        })
    }

    async fn acquire_lease(&self, at: &Endpoint, _: &LeaseHolder) -> Result<DisruptionLease, AdminError> {
        self.ask(at, |world, _| {
            if let Lease::Taken(_) = world.reported_lease()? {
                return Err(refused(StatusCode::CONFLICT, "the lease is taken"));
            }
            let is_free = world.lease == Lease::Free;
            world.change_metadata(is_free)?;
            if is_free {
                world.lease = Lease::Ours(1);
            }
            Ok(world.describe_lease(Lease::Ours(1)))
        })
    }

    async fn release_lease(&self, at: &Endpoint, number: u64) -> Result<(), AdminError> {
        self.ask(at, |world, _| {
            world.change_metadata(false)?;
            if world.lease == Lease::Ours(number) {
                world.lease = Lease::Free;
            }
            Ok(())
        })
    }

    async fn change(&self, _: &Servers, change: &Change) -> Result<(), KafkaError> {
        let mut world = self.0.borrow_mut();
        world.change_metadata(true).map_err(|e| KafkaError::Unreachable(e.to_string()))?;
        world.check(|_| World::check_change(change));
        let wanted = world.wanted();
        let brokers = &mut world.brokers;
        match change {
            Change::Unregister(id) => _ = brokers.members.remove(&(*id as usize)),
            Change::Reassign(_) => brokers.rebalance(wanted),
            Change::SetVoter { broker, votes } => brokers.set_voter(*broker as usize, *votes),
            Change::RaiseFeatureLevel(_) => (),
            Change::AlterDefaults(changes) => {
                for (name, value) in changes {
                    brokers.defaults.remove(name);
                    brokers.defaults.extend(value.clone().map(|value| (name.clone(), value)));
                }
            }
        }
        Ok(())
    }
}
