//! Compares the direct JSON with that of serde.

use std::fmt::Debug;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

fn offset() -> impl Strategy<Value = i64> {
    prop_oneof![-1..20_i64, any::<i64>(), Just(i64::MIN), Just(i64::MAX)]
}

prop_compose! {
    fn partition()(id in any::<u128>(), partition in any::<i32>()) -> TopicIdPartition {
        TopicIdPartition { topic_id: TopicId(Uuid::from_u128(id)), partition }
    }
}

prop_compose! {
    fn fetch()(
        (epoch, last_epoch, copy_of, is_full) in any::<(i32, Option<i32>, Option<u64>, bool)>(),
        [from, flushed, log_start] in [offset(), offset(), offset()],
        high_watermark in offset(),
    ) -> Fetch {
        let (leader_epoch, last_epoch) = (LeaderEpoch(epoch), last_epoch.map(LeaderEpoch));
        Fetch { leader_epoch, from, last_epoch, flushed, log_start, high_watermark, copy_of, is_full }
    }
}

prop_compose! {
    fn request()(
        (session, number, has_room, bytes_max) in any::<(u128, u64, bool, Option<usize>)>(),
        (epoch, count) in (offset(), 1..4_u8),
        fetches in vec((partition(), fetch()), 0..3),
        flushed in vec((partition(), fetch()), 0..3),
        dropped in vec(partition(), 0..3),
    ) -> ReplicateRequest {
        let (session, broker_epoch) = (Uuid::from_u128(session), BrokerEpoch(epoch));
        let fetcher = Fetcher { index: count - 1, count };
        ReplicateRequest { session, number, broker_epoch, fetcher, fetches, flushed, dropped, has_room, bytes_max }
    }
}

prop_compose! {
    fn answer()(to in fetch(), high_watermark in offset(), log_start in offset(), held_from in option::of(offset())) -> Answer {
        Answer { to, found: FetchResult::Records { batches: Bytes::new(), high_watermark, log_start, held_from } }
    }
}

/// Each has a place, a number of bytes to remove there, and a text to insert.
fn edits() -> impl Strategy<Value = Vec<(Index, usize, &'static str)>> {
    vec(
        (
            any::<Index>(),
            0..2_usize,
            select(&["", "0", "9", "-", ".", "e", "A", ",", " ", "\"", "]", "}"][..]),
        ),
        40,
    )
}

fn compare<T: DirectJson + Serialize + DeserializeOwned + Debug>(
    message: &T,
    edits: &[(Index, usize, &str)],
) {
    let mut json = Vec::new();
    message.write(&mut json).unwrap();
    assert_eq!(str::from_utf8(&json).unwrap(), serde_json::to_string(message).unwrap());
    assert_eq!(format!("{:?}", T::read(&mut &json[..]).unwrap()), format!("{message:?}"));

    for (place, removed, inserted) in edits {
        let at = place.index(json.len());
        let edited = [&json[..at], inserted.as_bytes(), &json[at + removed..]].concat();
        let mut rest = &edited[..];
        if let Some(read) = T::read(&mut rest) {
            let expected: T = serde_json::from_slice(&edited[..edited.len() - rest.len()]).unwrap();
            assert_eq!(format!("{read:?}"), format!("{expected:?}"));
        }
    }
}

proptest! {
    #[test]
    fn requests_are_those_of_serde(id in any::<u64>(), request in request(), edits in edits()) {
        compare(&Numbered { id, body: PeerRequest::Replicate(request) }, &edits);
    }

    #[test]
    fn responses_are_those_of_serde(answers in vec((partition(), any::<u64>(), answer()), 0..3), edits in edits()) {
        let body: Result<_, String> = Ok(PeerResponse::Replicated(ReplicateResponse::new(answers)));
        compare(&Numbered { id: 0, body }, &edits);
    }
}
