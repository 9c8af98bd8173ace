//! Injects faults, and mends them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use chronik_client::{Client, ClientError};

use super::cluster::Cluster;
use super::operation::{self, Unfinished};
use super::plan::{Fault, Kind, Strike};
use super::reader::{ANSWER, Clients, TOPIC};
use super::{PATIENCE, net};
use crate::client::retry::connect_to_next;

/// How long the cluster may take to be well before a broker is killed, so that times can be compared.
const BEFORE_KILL: Duration = Duration::from_secs(20);

/// A fault that happened.
#[derive(Clone, Debug)]
pub struct Happened {
    pub kind: Kind,
    pub what: String,
    pub from_us: u64,
    /// When it was mended.
    pub to_us: u64,
    /// The partitions that the broker led.
    pub led: Vec<i32>,
    /// Whether all was well before, and no other fault happened at the same time.
    pub alone: bool,
}

/// What ends a fault.
enum Mend {
    Start(u16),
    Resume(u16),
    Join(Vec<(u16, u16)>),
    Finish(Unfinished),
}

pub struct Injector {
    clients: Arc<Clients>,
    pub cluster: Cluster,
    attempts: usize,
    pub happened: Vec<Happened>,
}

impl Injector {
    pub fn new(clients: Arc<Clients>, cluster: Cluster) -> Injector {
        Injector { clients, cluster, attempts: 0, happened: Vec::new() }
    }

    /// How often each kind of fault has happened.
    pub fn hits(&self, kind: Kind) -> usize {
        self.happened.iter().filter(|fault| fault.kind == kind).count()
    }

    /// Injects faults one after the other, and mends them in the same order. An operation is finished last, since it may
    /// need all brokers.
    ///
    /// # Errors
    /// If a broker ends by itself, or does not stop when it is asked to.
    pub async fn strike(&mut self, strike: &Strike) -> Result<()> {
        let kills = |fault: &Fault| matches!(fault.kind, Kind::KillLeader | Kind::KillController);
        let patience = if strike.faults.iter().any(kills) { BEFORE_KILL } else { Duration::ZERO };
        let was_well = match strike.faults.iter().find(|fault| fault.kind.is_operation()) {
            Some(fault) => operation::prepare(&mut self.cluster, fault).await.map(|()| true)?,
            None => self.cluster.wait_until_well(patience).await.is_ok(),
        };
        let mut mends = Vec::new();
        for fault in &strike.faults {
            let from_us = self.clients.now_us();
            if let Some((what, led, mend)) = self.inject(fault).await? {
                println!("{:>7.1} s  {}: {what}", from_us as f64 / 1e6, fault.kind.name());
                let (kind, alone) = (fault.kind, was_well && strike.faults.len() == 1);
                self.happened.push(Happened { kind, what, from_us, to_us: u64::MAX, led, alone });
                mends.push((self.happened.len() - 1, mend));
            }
            tokio::time::sleep(fault.lasts).await;
            self.cluster.check()?;
        }
        mends.sort_by_key(|(_, mend)| matches!(mend, Mend::Finish(_)));
        for (at, mend) in mends {
            self.mend(mend).await?;
            self.happened[at].to_us = self.clients.now_us();
        }
        tokio::time::sleep(strike.rest).await;
        self.cluster.check()
    }

    /// Injects a fault. Returns what it hit, the partitions that were led there, and how to mend it. `None` if there is no
    /// broker that it can hit.
    async fn inject(&mut self, fault: &Fault) -> Result<Option<(String, Vec<i32>, Mend)>> {
        let pick = fault.pick as usize;
        let (leaders, controller) = self.leaders().await.unwrap_or_default();
        let running = self.cluster.running();
        let leads = |id: &u16| leaders.iter().any(|(_, leader)| leader == id);
        let wanted: Vec<u16> = match fault.kind {
            Kind::KillController => running.iter().copied().filter(|id| Some(*id) == controller).collect(),
            Kind::KillLeader => {
                running.iter().copied().filter(|id| leads(id) && Some(*id) != controller).collect()
            }
            Kind::Isolate => running.iter().copied().filter(leads).collect(),
            _ => running.clone(),
        };
        let Some(&id) = wanted.get(pick % wanted.len().max(1)) else { return Ok(None) };
        let led: Vec<i32> = leaders.iter().filter(|(_, leader)| *leader == id).map(|(p, _)| *p).collect();
        let others: Vec<u16> = self.cluster.members().into_iter().filter(|other| *other != id).collect();
        let other = others[pick / 8 % others.len()];
        let is_controller = if Some(id) == controller { ", the controller" } else { "" };
        let mut what = format!("broker {id}{is_controller}, leader of {led:?}");
        let broker = self.cluster.broker(id);
        let mend = match fault.kind {
            Kind::KillLeader | Kind::KillController => {
                broker.kill()?;
                Mend::Start(id)
            }
            Kind::Restart => {
                broker.stop().await?;
                Mend::Start(id)
            }
            Kind::Pause => {
                broker.pause()?;
                Mend::Resume(id)
            }
            Kind::CutLink => {
                what = format!("between brokers {id} and {other}");
                self.cut(vec![(id, other), (other, id)])?
            }
            Kind::CutOneWay => {
                what = format!("from broker {id} to {other}");
                self.cut(vec![(id, other)])?
            }
            Kind::Isolate => {
                self.cut(others.into_iter().flat_map(|other| [(id, other), (other, id)]).collect())?
            }
            _ => {
                let Some(begun) = operation::begin(&mut self.cluster, fault, id).await? else {
                    return Ok(None);
                };
                if let Some(what) = begun.subject() {
                    return Ok(Some((what, Vec::new(), Mend::Finish(begun))));
                }
                Mend::Finish(begun)
            }
        };
        Ok(Some((what, led, mend)))
    }

    fn cut(&self, links: Vec<(u16, u16)>) -> Result<Mend> {
        links.iter().try_for_each(|(from, to)| net::cut(*from, *to, true))?;
        Ok(Mend::Join(links))
    }

    async fn mend(&mut self, mend: Mend) -> Result<()> {
        match mend {
            Mend::Start(id) => self.cluster.broker(id).start(),
            Mend::Resume(id) => self.cluster.broker(id).resume(),
            Mend::Join(links) => links.iter().try_for_each(|(from, to)| net::cut(*from, *to, false)),
            Mend::Finish(operation) => {
                operation.finish(&mut self.cluster).await?;
                self.cluster.wait_until_well(PATIENCE).await
            }
        }
    }

    /// The leaders of the test's partitions, and the controller.
    async fn leaders(&mut self) -> Result<(Vec<(i32, u16)>, Option<u16>), ClientError> {
        let mut client = self.connect().await?;
        let partitions = client.topic(TOPIC).await?.partitions;
        let leader = |id: i32| u16::try_from(id).ok();
        let leaders = partitions.iter().filter_map(|p| Some((p.index, p.leader.and_then(leader)?)));
        let leaders = leaders.collect();
        let controller = client.quorum().await.ok().and_then(|quorum| leader(quorum.leader));
        Ok((leaders, controller))
    }

    async fn connect(&mut self) -> Result<Client, ClientError> {
        self.attempts += 1;
        connect_to_next(&self.clients.servers, self.attempts, ANSWER).await
    }
}
