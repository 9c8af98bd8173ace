//! Asks the coordinators about transactions whose markers a partition may have lost (ADR 0021).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::message::transactions::{Inquiry, InquiryAnswer};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_coordinators::txn::{Answer, Call};
use chronik_logic_data::internal_topics::TRANSACTIONS_TOPIC;
use chronik_logic_data::log::{NotAborted, Transactor};
use chronik_store_disk::partition::replica::Coordinators;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::Transactions;
use crate::coordinator::answer;

impl Transactions {
    /// Asks the shards of this broker.
    pub async fn answer_inquiry(&self, inquiry: Inquiry) -> InquiryAnswer {
        let Inquiry { topic, partition, producers, shards } = inquiry;
        // A coordinator that was replaced without knowing it may have missed an abort.
        if self.metadata.refresh().await.is_err() {
            return InquiryAnswer { known: Vec::new(), silent: shards };
        }

        let image = self.metadata.image();
        let call = |shard: i32| {
            // After an unclean election, a shard may have lost an abort itself.
            let own = image.topic(TRANSACTIONS_TOPIC).and_then(|topic| topic.partition(shard));
            Call::Inquire {
                producers: producers.clone(),
                partition: (TopicName(StrBytes::from_string(topic.clone())), partition),
                is_reliable: own.is_some_and(|own| own.unclean_epoch.is_none()),
            }
        };
        let called: Vec<_> = shards
            .into_iter()
            .map(|shard| (shard, self.coordinator.call_partition(shard, call(shard))))
            .collect();

        let mut all = InquiryAnswer::default();
        for (shard, receiver) in called {
            let take = |answer| if let Answer::Inquire(known) = answer { Some(known) } else { None };
            match answer(receiver, take).await {
                Ok(known) => all.known.extend(known),
                Err(_) => all.silent.push(shard),
            }
        }
        all
    }

    async fn inquire_at(&self, broker: BrokerId, inquiry: Inquiry) -> InquiryAnswer {
        if broker == self.markers.broker_id {
            return self.answer_inquiry(inquiry).await;
        }

        let silent = inquiry.shards.clone();
        if let Some(peers) = self.metadata.peers()
            && let Ok(PeerResponse::Inquiry(answer)) = peers.call(broker, PeerRequest::Inquiry(inquiry)).await
        {
            return answer;
        }
        InquiryAnswer { known: Vec::new(), silent }
    }

    fn shards_by_leader(&self) -> BTreeMap<BrokerId, Vec<i32>> {
        let image = self.metadata.image();
        let partitions =
            image.topic(TRANSACTIONS_TOPIC).into_iter().flat_map(|topic| (0..).zip(&topic.partitions));
        let mut shards: BTreeMap<BrokerId, Vec<i32>> = BTreeMap::new();
        for (shard, partition) in partitions {
            shards.entry(partition.leader).or_default().push(shard);
        }
        shards
    }
}

impl Coordinators for Transactions {
    fn not_aborted(
        self: Arc<Self>,
        topic: Arc<str>,
        partition: i32,
        producers: Vec<Transactor>,
    ) -> BoxFuture<'static, Result<BTreeMap<Transactor, NotAborted>, String>> {
        Box::pin(async move {
            let mut known = BTreeMap::new();
            let mut silent = Vec::new();
            for (leader, shards) in self.shards_by_leader() {
                let inquiry =
                    Inquiry { topic: topic.to_string(), partition, producers: producers.clone(), shards };
                let answer = self.inquire_at(leader, inquiry).await;
                known.extend(answer.known);
                silent.extend(answer.silent);
            }

            if let Some(shard) = silent.iter().min()
                && !producers.iter().all(|producer| known.contains_key(producer))
            {
                return Err(format!("{TRANSACTIONS_TOPIC}-{shard} is not available"));
            }
            Ok(known.into_iter().filter_map(|(producer, answer)| Some((producer, answer?))).collect())
        })
    }
}
