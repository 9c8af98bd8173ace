//! Sends a broker's requests to the active controller, and decides on them there.

use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, ProducerId, TopicId, Uuid};
use chronik_cluster_peer::message::raft::{Voter, node_id};
use chronik_cluster_peer::{PEER_LISTENER, PeerRequest, PeerResponse};
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Join, ProducerIdBlock, Registration, decide,
};
use chronik_logic_data::log::LINKED_PRODUCER_IDS;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::{InDoubt, MetadataStore, RETRY, VOTERS_LIMIT, not_controller};

/// How long a broker asks for the active controller's answer.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

impl MetadataStore {
    /// Asks the active controller, which may be this broker. Returns once the answer is true of this broker's own image, too.
    ///
    /// # Errors
    /// The controller's error, or NOT_CONTROLLER if no controller has answered within half a minute. Then the request may have
    /// had its effect.
    pub async fn request(&self, request: BrokerRequest) -> Result<BrokerAnswer, ControllerError> {
        if self.peers.is_none() {
            return self.ask_controller(&request).await;
        }

        let mut last = not_controller("There is no active controller");
        let asking = async {
            loop {
                match self.ask_controller(&request).await {
                    Err(e) if e.code == ResponseError::NotController => last = e,
                    answer => return answer,
                }
                sleep(RETRY).await;
            }
        };
        let answer = timeout(REQUEST_LIMIT, asking).await;
        answer.unwrap_or(Err(last))
    }

    /// Waits until this broker has applied all changes that were committed before the call. Concurrent calls share a request.
    ///
    /// # Errors
    /// As for [`MetadataStore::request`].
    pub async fn refresh(&self) -> Result<(), ControllerError> {
        if self.peers.is_none() {
            return Ok(());
        }
        let called = Instant::now();
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.is_some_and(|began| began > called) {
            return Ok(());
        }

        let began = Instant::now();
        self.request(BrokerRequest::CatchUp).await?;
        *refreshed = Some(began);
        Ok(())
    }

    /// Asks the active controller once.
    pub(super) async fn ask_controller(
        &self,
        request: &BrokerRequest,
    ) -> Result<BrokerAnswer, ControllerError> {
        let Some(peers) = &self.peers else {
            return self.decide(request).await.map(|(answer, _)| answer);
        };
        if self.leads() {
            return self.decide(request).await.map(|(answer, _)| answer);
        }

        let controller = self.leader().ok_or_else(|| not_controller("There is no active controller"))?;
        let answered = tokio::select! {
            answered = peers.call(controller, PeerRequest::Controller(request.clone())) => answered,
            () = self.deposed(controller) => return Err(not_controller("The active controller has changed")),
        };

        match answered {
            Ok(PeerResponse::Controller(answer)) => {
                let (answer, offset) = answer?;
                self.shared.reached(offset).await;
                Ok(answer)
            }
            Ok(other) => {
                Err(not_controller(format!("unexpected response from the active controller: {other:?}")))
            }
            Err(e) => Err(not_controller(e.to_string())),
        }
    }

    /// Answers a broker that takes this one for the active controller.
    pub(crate) async fn answer_broker(
        &self,
        request: &BrokerRequest,
    ) -> Result<(BrokerAnswer, u64), ControllerError> {
        self.check_leads()?;
        self.decide(request).await
    }

    /// Decides on the request of a broker, on the active controller only. Returns the offset at which the answer is true, too.
    async fn decide(&self, request: &BrokerRequest) -> Result<(BrokerAnswer, u64), ControllerError> {
        match request {
            // A controller from before a restart that has no majority would otherwise wait for the others without logging why.
            BrokerRequest::CatchUp => self.confirm().await?,
            BrokerRequest::Join(join) => self.check_may_join(join).await?,
            BrokerRequest::Register(registration) => self.check_may_register(registration).await?,
            _ => {}
        }

        let mut fresh = || TopicId(Uuid::new_v4());
        let term = self.leading_term();
        let mut decide = |image: &MetadataImage| {
            // The broker may have asked another controller since, and act on that answer.
            if self.leading_term() != term {
                return Err(not_controller("The active controller has changed"));
            }
            decide(image, request, &mut fresh)
        };
        // A request may need several changes of the metadata.
        let (answer, offset) = loop {
            let (answer, offset) = self.change_at(&mut decide).await?;
            if answer != BrokerAnswer::Unfinished {
                break (answer, offset);
            }
        };

        if let (BrokerRequest::Join(join), BrokerAnswer::Joined { generation, .. }) = (request, &answer) {
            self.add_learner(join, *generation).await?;
        }
        Ok((answer, offset))
    }

    /// The checks of a joining disk that need more than the metadata.
    async fn check_may_join(&self, join: &Join) -> Result<(), ControllerError> {
        // A broker that joins depends on this broker's disk, so the founding of the cluster must be recorded there first.
        if self.peers.as_ref().is_some_and(|peers| peers.me().cluster_id.is_none()) {
            return Err(not_controller("The cluster is still being founded"));
        }

        self.check_not_running(join.broker_id, join.disk_uuid).await?;
        if join.is_restored {
            self.check_original_stopped(join).await?;
        }
        Ok(())
    }

    /// The checks of a registration that need more than the metadata.
    async fn check_may_register(&self, registration: &Registration) -> Result<(), ControllerError> {
        // Two brokers with the same id may have joined at the same time.
        self.check_not_running(registration.broker_id, registration.disk_uuid).await?;

        // A restored disk goes first, or the others could leave it as the last one in sync.
        if registration.is_restored {
            return Ok(());
        }

        // A member may be elected before it keeps sessions. It then knows nothing about the other brokers.
        let Some(in_doubt) = self.in_doubt.get() else {
            let is_alone = self.image().brokers().keys().all(|id| *id == registration.broker_id);
            return if is_alone {
                Ok(())
            } else {
                Err(not_controller("The active controller is still starting"))
            };
        };
        match in_doubt(registration) {
            Some(other) => {
                Err(not_controller(format!("It is not known yet whether broker {other} is running")))
            }
            None => Ok(()),
        }
    }

    /// Checks that no other broker runs with the id of one that wants to join with this disk.
    async fn check_not_running(&self, id: BrokerId, disk_uuid: DiskUuid) -> Result<(), ControllerError> {
        let image = self.image();
        let other = image.broker(id).filter(|b| b.disk_uuid != disk_uuid);
        let (Some(other), Some(peers)) = (other, &self.peers) else { return Ok(()) };
        let taken = |address: &str| {
            let why = format!(
                "broker {id} already runs at {address}. Start the new one with another broker.id and an empty data directory"
            );
            Err(ControllerError::new(ResponseError::DuplicateBrokerRegistration, why))
        };

        if id == image.local().broker_id {
            return taken(&peers.me().address);
        }
        let Some(listener) = other.listener(PEER_LISTENER) else { return Ok(()) };
        let address = format!("{}:{}", listener.host, listener.port);
        match peers.ask(&address, PeerRequest::Ping).await {
            Ok((found, _)) if found.disk_uuid == other.disk_uuid => taken(&address),
            _ => Ok(()),
        }
    }

    /// Checks that the original broker is not running, when a restored copy of its disk wants to join.
    async fn check_original_stopped(&self, join: &Join) -> Result<(), ControllerError> {
        let image = self.image();
        let listener = image.broker(join.broker_id).and_then(|broker| broker.listener(PEER_LISTENER));
        let (Some(listener), Some(peers)) = (listener, &self.peers) else { return Ok(()) };
        let address = format!("{}:{}", listener.host, listener.port);
        match timeout(VOTERS_LIMIT, peers.ask(&address, PeerRequest::Ping)).await {
            Ok(Ok((found, _))) if found.disk_uuid == join.disk_uuid && found.broker_epoch.is_some() => {
                let why = format!("this disk is a copy of the disk of {found}, which is still running");
                Err(ControllerError::new(ResponseError::DuplicateBrokerRegistration, why))
            }
            _ => Ok(()),
        }
    }

    /// Makes a disk a member that follows the log, and does not vote yet.
    async fn add_learner(&self, join: &Join, generation: u32) -> Result<(), ControllerError> {
        if let Some(peers) = &self.peers {
            peers.learn(join.broker_id, &join.address);
        }
        let id = node_id(join.broker_id, generation);
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        if membership.membership().get_node(&id).is_some() {
            return Ok(());
        }
        let added = self.raft.add_learner(id, Voter { disk_uuid: join.disk_uuid }, false).await;
        added.map(drop).map_err(|e| not_controller(e.to_string()))
    }

    /// Registrations wait while `in_doubt` names another broker that has to be heard or fenced first.
    pub(crate) fn delay_registrations(&self, in_doubt: InDoubt) {
        let _ = self.in_doubt.set(in_doubt);
    }

    /// Allocates a producer id that was never used before (KIP-98), from this broker's block.
    pub async fn allocate_producer_id(&self) -> Result<ProducerId, ControllerError> {
        let mut block = self.producer_ids.lock().await;
        let image = self.image();
        let is_outdated =
            block.first < LINKED_PRODUCER_IDS && image.next_producer_id() >= LINKED_PRODUCER_IDS;
        if block.count == 0 || is_outdated {
            let broker_id = image.local().broker_id;
            let broker_epoch = image.broker(broker_id).map(|b| b.broker_epoch).unwrap_or_default();
            let request = BrokerRequest::AllocateProducerIds { broker_id, broker_epoch };
            match self.request(request).await? {
                BrokerAnswer::ProducerIds(next) => *block = next,
                other => {
                    return Err(not_controller(format!(
                        "unexpected response from the active controller: {other:?}"
                    )));
                }
            }
        }

        let id = block.first;
        *block = ProducerIdBlock { first: ProducerId(id.0.saturating_add(1)), count: block.count - 1 };
        Ok(id)
    }
}
