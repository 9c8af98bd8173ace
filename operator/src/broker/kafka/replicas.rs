//! Plans, begins and watches partition reassignments, here called moves.

use std::ops::RangeInclusive;

use chronik_client::{Move, Placed, Placement, Plan, Refusal, ResponseError, Survey};

use super::{CHANGE_TIMEOUT, Kafka, KafkaError, READ_TIMEOUT, SURVEY_TIMEOUT, call, number};

/// How many replicas the partitions of a topic have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// The lowest number of replicas of any partition, without those that are being added.
    pub current: i32,
    /// The smallest ISR of any partition.
    pub in_sync: i32,
    /// The lowest and the highest number of replicas once the moves in progress are complete.
    pub target: RangeInclusive<i32>,
    pub moving: Option<Moving>,
}

/// The moves of a topic that are in progress, whoever began them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moving {
    pub partitions: i32,
    /// How many of the moving partitions change their replication factor.
    pub resizing: i32,
    /// The bytes that are left to replicate; `None` if a broker did not answer in time.
    pub bytes: Option<u64>,
}

impl Kafka {
    /// The moves that give the named topics at least that many replicas, as far as there are brokers. Moves in progress count as
    /// done. All brokers must be running.
    pub async fn plan_growth(&mut self, internal_factors: &[(&str, usize)]) -> Result<Vec<Move>, KafkaError> {
        Ok(growing(&self.placement_of_running().await?, internal_factors))
    }

    async fn placement_of_running(&mut self) -> Result<Placement, KafkaError> {
        let placement = self.placement().await?;
        if let Some(id) = placement.stopped.first() {
            return Err(KafkaError::Unreachable(format!("broker {id} is not running")));
        }
        Ok(placement)
    }

    /// Begins moves, which do not count as assignments by hand. If one is rejected, the others have begun.
    pub async fn reassign(&mut self, moves: &[Move]) -> Result<(), KafkaError> {
        if moves.is_empty() {
            return Ok(());
        }
        call(&self.metrics, "reassign", CHANGE_TIMEOUT, self.client.reassign_planned(moves)).await
    }

    /// How many partitions are being moved, and the bytes that are left to replicate.
    pub async fn moving(&mut self) -> Result<(usize, u64), KafkaError> {
        self.moving_of(None).await
    }

    async fn moving_of(&mut self, topic: Option<&str>) -> Result<(usize, u64), KafkaError> {
        let work = self.client.left_to_copy(|one| topic.is_none_or(|topic| one.topic == topic));
        let moving = call(&self.metrics, "reassignments", SURVEY_TIMEOUT, work).await?;
        Ok((moving.len(), moving.iter().map(|(_, bytes)| bytes).sum()))
    }

    /// The bytes that a broker lacks in the replicas that are not in sync.
    pub async fn left_to_catch_up(&mut self, broker: i32) -> Result<u64, KafkaError> {
        let cluster = call(&self.metrics, "metadata", READ_TIMEOUT, self.client.cluster(None)).await?;
        let sizes = call(&self.metrics, "sizes", SURVEY_TIMEOUT, self.client.sizes()).await?;

        let mut bytes = 0;
        for topic in &cluster.topics {
            for p in
                topic.partitions.iter().filter(|p| p.replicas.contains(&broker) && !p.isr.contains(&broker))
            {
                let size_on = |id: i32| sizes.of_replica(&topic.name, p.index, id);
                let unknown =
                    || KafkaError::Unreachable(format!("the size of {}-{} is unknown", topic.name, p.index));
                bytes += p
                    .leader
                    .and_then(size_on)
                    .ok_or_else(unknown)?
                    .saturating_sub(size_on(broker).unwrap_or(0));
            }
        }
        Ok(bytes)
    }

    /// The topic with the most replicas once the moves in progress are complete; a user's topic if several have as many.
    pub async fn widest_topic(&mut self) -> Result<Option<(String, usize)>, KafkaError> {
        let partitions = call(&self.metrics, "metadata", READ_TIMEOUT, self.client.placed(None)).await?;
        let widest = partitions.into_iter().map(|p| (p.replicas.len(), !p.is_internal, p.topic)).max();
        Ok(widest.map(|(factor, _, topic)| (topic, factor)))
    }

    /// Begins the moves that give a topic `factor` replicas, and returns how many. Moves that keep the replication factor
    /// are left alone.
    pub async fn resize(&mut self, topic: &str, factor: i32) -> Result<i32, KafkaError> {
        let survey = call(&self.metrics, "placement", SURVEY_TIMEOUT, self.client.survey()).await?;
        let moves = resizing(&survey, topic, factor.unsigned_abs() as usize)?;
        match self.reassign(&moves).await {
            // A move was completed before it could be cancelled. The next look at the topic shows that.
            Err(error) if error.is(ResponseError::NoReassignmentInProgress) => {}
            other => other?,
        }
        Ok(number(moves.len()))
    }

    /// Sums up the partitions of a topic.
    pub(super) async fn replicas(&mut self, topic: &str, placed: &[Placed]) -> Replicas {
        let count = |counts: fn(&Placed) -> bool| number(placed.iter().filter(|p| counts(p)).count());
        let partitions = count(|p| p.is_moving);
        let resizing = count(is_resizing);
        let mut moving = None;
        if partitions > 0 {
            let bytes = self.moving_of(Some(topic)).await.ok().map(|(_, bytes)| bytes);
            moving = Some(Moving { partitions, resizing, bytes });
        }
        let fewest = |of: fn(&Placed) -> usize| placed.iter().map(of).min().map_or(0, number);
        let most = placed.iter().map(|p| p.replicas.len()).max().map_or(0, number);
        Replicas {
            current: fewest(|p| p.factor_before),
            in_sync: fewest(|p| p.in_sync),
            target: fewest(|p| p.replicas.len())..=most,
            moving,
        }
    }

    async fn placement(&mut self) -> Result<Placement, KafkaError> {
        call(&self.metrics, "placement", SURVEY_TIMEOUT, self.client.placement()).await
    }
}

/// The moves of a plan that have not begun yet, those of internal topics first.
fn new_moves(mut plan: Plan<'_>) -> Vec<Move> {
    plan.sort_by_key(|(p, _)| !p.is_internal);
    plan.iter().filter(|(p, target)| p.replicas != *target).map(|(p, target)| p.move_to(target)).collect()
}

/// The moves that give topics at least these numbers of replicas, as far as there are brokers.
fn growing(placement: &Placement, least_factors: &[(&str, usize)]) -> Vec<Move> {
    let plans = least_factors.iter().filter_map(|&(topic, least)| {
        let factor = least.min(placement.usable());
        placement.resized(factor, |p| p.topic == topic && p.replicas.len() < factor).ok()
    });
    plans.flat_map(new_moves).collect()
}

/// The moves that give a topic `factor` replicas.
fn resizing(survey: &Survey, topic: &str, factor: usize) -> Result<Vec<Move>, Refusal> {
    let placement = &survey.placement;
    let is_wrong =
        |p: &Placed| p.topic == topic && p.replicas.len() != factor && (!p.is_moving || is_resizing(p));
    let plan = survey.resized(factor, |p| is_wrong(p) && p.factor_before != factor).map_err(|shortage| {
        Refusal {
        what: format!("change the replicas of {topic}"),
        code: ResponseError::InvalidReplicationFactor.code(),
        message: shortage.why.or_else(|| Some(format!(
            "{factor} replicas need as many brokers that run and are not cordoned, but the cluster has {}",
            placement.usable()
        ))),
    }
    })?;
    // Cancelling keeps the replicas that have the records already.
    let returning = placement.partitions.iter().filter(|p| is_wrong(p) && p.factor_before == factor);
    let cancel = |p: &Placed| Move { topic: p.topic.clone(), partition: p.partition, replicas: None };
    Ok(new_moves(plan).into_iter().chain(returning.map(cancel)).collect())
}

fn is_resizing(p: &Placed) -> bool {
    p.factor_before != p.replicas.len()
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::BrokerId;
    use chronik_logic_data::layout::Host;
    use proptest::prelude::*;

    use super::*;

    /// Brokers from 0 on, each with its rack and whether it takes replicas; partitions on the first so many of them.
    fn placement(brokers: &[(u8, bool)], partitions: &[(&str, usize)]) -> Placement {
        let host =
            |&(rack, takes_replicas): &(u8, bool)| Host { rack: Some(rack.to_string()), takes_replicas };
        let partitions = partitions.iter().zip(0..).map(|(&(topic, factor), partition)| Placed {
            topic: topic.into(),
            partition,
            is_internal: false,
            is_moving: false,
            replicas: (0..).map(BrokerId).take(factor).collect(),
            factor_before: factor,
            in_sync: factor,
        });
        let hosts = (0..).map(BrokerId).zip(brokers.iter().map(host)).collect();
        Placement { hosts, stopped: Vec::new(), partitions: partitions.collect() }
    }

    #[test]
    fn resizing_cancels_a_wrong_change_and_leaves_other_moves_alone() {
        let mut placement = placement(&[(0, true); 3], &[("t", 1), ("t", 1), ("t", 3), ("t", 2), ("u", 1)]);
        placement.partitions[1].is_moving = true;
        (placement.partitions[2].is_moving, placement.partitions[2].factor_before) = (true, 2);
        let moves = resizing(&Survey::from(placement.clone()), "t", 2)
            .unwrap()
            .into_iter()
            .map(|one| (one.partition, one.replicas));
        assert_eq!(Vec::from_iter(moves), [(0, Some(vec![0, 2])), (2, None)]);
        assert!(
            resizing(&Survey::from(placement.clone()), "t", 4)
                .unwrap_err()
                .to_string()
                .contains("the cluster has 3")
        );
    }

    #[test]
    fn resizing_waits_for_the_only_broker_of_a_rack() {
        let mut placement = placement(&[(0, true), (0, true), (1, true), (2, false)], &[("t", 1)]);
        assert!(
            resizing(&Survey::from(placement.clone()), "t", 3).is_ok(),
            "a cordoned one is not waited for"
        );
        placement.stopped = vec![3];
        assert!(
            resizing(&Survey::from(placement.clone()), "t", 3)
                .unwrap_err()
                .to_string()
                .contains("would share a rack")
        );
    }

    #[test]
    fn growing_only_adds_replicas_and_only_to_the_named_topics() {
        let brokers = [(0, true), (0, true), (0, true), (0, false)];
        let placement = placement(&brokers, &[("own", 1), ("own", 3), ("wide", 3), ("t", 1)]);
        let moves = growing(&placement, &[("own", 5), ("wide", 2), ("missing", 3)]);
        let factors = moves.iter().map(|one| (one.partition, one.replicas.as_ref().map(Vec::len)));
        assert_eq!(Vec::from_iter(factors), [(0, Some(3))]);
    }

    proptest! {
        #[test]
        fn one_plan_is_enough_to_spread(
            brokers in prop::collection::vec((0..3u8, prop::bool::weighted(0.8)), 2..7),
            partitions in prop::collection::vec((prop::sample::select(vec!["own", "a", "b"]), 1..3usize), 0..20),
        ) {
            let mut placement = placement(&brokers, &partitions);
            for one in new_moves(placement.spread(&[("own", 3)])) {
                let p = &mut placement.partitions[one.partition as usize];
                let target = Vec::from_iter(one.replicas.unwrap().into_iter().map(BrokerId));
                prop_assert!(target.iter().all(|id| p.replicas.contains(id) || placement.hosts[id].takes_replicas));
                (p.replicas, p.is_moving) = (target, true);
            }
            prop_assert_eq!(new_moves(placement.spread(&[("own", 3)])), vec![]);
            for p in &placement.partitions {
                let least = if p.topic == "own" { placement.usable().min(3) } else { 0 };
                prop_assert_eq!(p.replicas.len(), p.factor_before.max(least));
            }
        }
    }
}
