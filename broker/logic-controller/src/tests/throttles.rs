//! Which throttle applies to a replica that moves.

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::metadata::ConfigResource;
use chronik_logic_data::replication::Throttle;

use crate::testing::{brokers, in_sync, reassigned, replicated, with_setting};

#[test]
fn kafkas_throttle_replaces_the_default_one() {
    let image = replicated(&brokers(3), "t", &[2, 3], 2);
    let id = TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 };
    assert_eq!(Throttle::of_follower(&image, id), None);
    let image = with_setting(
        &reassigned(&image, &[1, 2]),
        ConfigResource::BrokerDefault,
        Throttle::Follower.setting().name(),
        "5",
    );
    for (replicas, is_listed) in [("", false), ("0:2,1:1", false), ("1:2, 0:1", true), ("*", true)] {
        let topic = || ConfigResource::Topic("t".into());
        let image = with_setting(&image, topic(), "follower.replication.throttled.replicas", replicas);
        let image = with_setting(&image, topic(), "leader.replication.throttled.replicas", replicas);
        let expected = if is_listed { Throttle::Follower } else { Throttle::Reassignment };
        assert_eq!(Throttle::of_follower(&image, id), Some(expected), "{replicas}");
        assert_eq!(Throttle::of_leader(&image, id).is_some(), is_listed, "{replicas}");
        let urgent = in_sync(&image, &[2]);
        assert_eq!((Throttle::of_follower(&urgent, id), Throttle::of_leader(&urgent, id)), (None, None));
    }
}
