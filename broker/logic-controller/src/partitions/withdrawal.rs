//! A running broker withdraws replicas that must not be elected: they are damaged, lack committed records, or are to be
//! resynchronized.
//!
//! The partition gets a new leader epoch, so that the replica's earlier reports no longer count. Only then may it
//! discard its log.

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, PartitionImage};
use kafka_protocol::error::ResponseError;

use super::isr::{decide_each, locate_in_epoch, reject};
use crate::brokers::check_epoch;
use crate::replicas::{NewEpoch, is_active, partition_change, with_isr, with_leader, without_records_of};
use crate::{ControllerError, IsrResults, Withdrawal};

/// Takes replicas of this broker out of the ISR and the ELR. Withdrawals that are rejected have no effect.
///
/// # Errors
/// If the broker is not registered with this epoch.
pub fn withdraw(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
    withdrawals: &[Withdrawal],
) -> Result<(Vec<MetadataRecord>, IsrResults), ControllerError> {
    check_epoch(image, broker_id, broker_epoch)?;
    Ok(decide_each(withdrawals, |one| one.partition, |one| withdraw_one(image, broker_id, one)))
}

/// Takes the replica on broker `id` out of the ISR and the ELR. A leader that lacks records may name the replica that has them.
fn withdraw_one(
    image: &MetadataImage,
    id: BrokerId,
    withdrawal: &Withdrawal,
) -> Result<Option<MetadataRecord>, ControllerError> {
    let (topic, number, p) = locate_in_epoch(image, withdrawal.partition, withdrawal.leader_epoch)?;

    let next = match withdrawal.successor {
        Some(_) if p.leader != id => {
            return reject(ResponseError::NotLeaderOrFollower, "Only the leader can name a successor.");
        }
        Some((successor, epoch))
            if p.replicas.contains(&successor) && check_epoch(image, successor, epoch).is_ok() =>
        {
            // Whoever is in sync with this leader lacks the same records, so a fenced successor is waited for.
            let next =
                PartitionImage { leader: NO_LEADER, isr: Vec::new(), elr: vec![successor], ..p.clone() };
            with_leader(next, |other| is_active(image, other))
        }
        // The successor has started again, perhaps without its disk. The leader continues, and compares again in the new epoch.
        Some(_) => p.clone(),
        None if p.is_candidate(id) && !p.has_candidate_besides(id) => {
            return reject(ResponseError::NotEnoughReplicas, "No other replica has all committed records.");
        }
        None => {
            let next = with_isr(topic, p, p.isr.iter().copied().filter(|other| *other != id).collect());
            with_leader(without_records_of(next, id), |other| is_active(image, other))
        }
    };

    partition_change(topic, number, p, next, NewEpoch::Always)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::TopicIdPartition;

    use super::*;
    use crate::testing::{apply, brokers, in_sync, partition, replicated, shown, stopped};

    fn withdrawn(
        image: &MetadataImage,
        id: i32,
        successor: Option<i32>,
    ) -> Result<MetadataImage, ResponseError> {
        let known = |id| (BrokerId(id), image.broker(BrokerId(id)).unwrap().broker_epoch);
        let withdrawal = Withdrawal {
            partition: TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 },
            leader_epoch: partition(image).leader_epoch,
            successor: successor.map(known),
        };
        let (records, mut results) = withdraw(image, known(id).0, known(id).1, &[withdrawal]).unwrap();
        results.remove(0).map_err(|e| e.code)?;
        let after = apply(image, &records);
        let (late, results) = withdraw(&after, known(id).0, known(id).1, &[withdrawal]).unwrap();
        assert!(late.is_empty() && results[0].is_err(), "it is not applied twice");
        Ok(after)
    }

    #[test]
    fn a_replica_withdraws_unless_it_is_the_last_complete_one() {
        let image = replicated(&brokers(3), "t", &[1, 2, 3], 2);
        let image = withdrawn(&image, 1, None).unwrap();
        assert_eq!(shown(&image), "on 123, in sync 23, led by 2");
        let image = withdrawn(&withdrawn(&image, 1, None).unwrap(), 3, None).unwrap();
        assert_eq!(shown(&image), "on 123, in sync 2, led by 2");
        assert!(!partition(&image).has_candidate_besides(BrokerId(2)));
        assert_eq!(withdrawn(&image, 2, None), Err(ResponseError::NotEnoughReplicas));
    }

    #[test]
    fn an_eligible_replica_succeeds_a_leader_that_withdraws() {
        let image = in_sync(&in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 2), &[1, 3]), &[1]);
        assert_eq!(shown(&withdrawn(&image, 1, None).unwrap()), "on 123, in sync 3, led by 3");
    }

    #[test]
    fn a_leader_that_lacks_committed_records_hands_over_to_the_replica_that_has_them() {
        let image = in_sync(&replicated(&brokers(4), "t", &[1, 2, 3], 2), &[1, 2]);
        let after = withdrawn(&image, 1, Some(3)).unwrap();
        assert_eq!(shown(&after), "on 123, in sync 3, led by 3");
        assert!(partition(&after).elr.is_empty());
        assert_eq!(withdrawn(&image, 2, Some(3)), Err(ResponseError::NotLeaderOrFollower));
        let same = withdrawn(&image, 1, Some(4)).unwrap();
        assert_eq!(shown(&same), shown(&image), "broker 4 has no replica");
    }

    #[test]
    fn a_partition_waits_for_a_successor_that_is_fenced() {
        let image = in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 1), &[1, 2]);
        let after = withdrawn(&stopped(&image, 3), 1, Some(3)).unwrap();
        let p = partition(&after);
        assert_eq!((p.leader, p.isr.len(), &p.elr[..]), (NO_LEADER, 0, &[BrokerId(3)][..]));
    }
}
