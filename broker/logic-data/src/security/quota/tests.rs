use std::hash::{BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use super::Kind::*;
use super::ledger::BUCKETS_MAX;
use super::*;

const HASHER: BuildHasherDefault<DefaultHasher> = BuildHasherDefault::new();

/// `user=a client-id` is user `a` with the default client id.
fn parts(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split_whitespace()
        .map(|part| part.split_once('=').map_or((part, None), |(of, name)| (of, Some(name))))
}

fn entity(text: &str) -> Entity {
    Entity::from_wire(parts(text)).unwrap()
}

fn only(whose: &str, kind: Kind, rate: f64) -> Quotas {
    let mut quotas = Quotas::default();
    quotas.set(&entity(whose), kind, Rate::new(rate));
    quotas
}

fn limit(kind: Kind, rate: f64) -> Limit {
    only("user=u", kind, rate).of_client("u", "c", &HASHER)[0]
}

fn ledger() -> Ledger {
    Ledger::new(Windows { count: 11, seconds: 1 }, Windows { count: 10, seconds: 2 })
}

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn precedence_is_kafkas_and_separate_for_each_kind() {
    let order = [
        "user=u client-id=c",
        "user=u client-id",
        "user=u",
        "user client-id=c",
        "user client-id",
        "user",
        "client-id=c",
        "client-id",
    ];
    let mut quotas = only("client-id", ConsumerByteRate, 99.0);
    for (rate, whose) in (1..).map(f64::from).zip(order.iter().rev()) {
        quotas.set(&entity(whose), ProducerByteRate, Rate::new(rate));
        assert!(quotas.of_client("u", "c", &HASHER).iter().map(|l| l.per_second).eq([rate, 99.0]), "{whose}");
    }
}

#[test]
fn clients_share_a_quota_if_they_agree_in_its_parts() {
    for (whose, shared) in
        [("user", [true, false]), ("client-id", [false, true]), ("user client-id", [false; 2])]
    {
        let bucket = |(user, id)| only(whose, ProducerByteRate, 1.0).of_client(user, id, &HASHER)[0].bucket;
        assert_eq!(
            [("u", ""), ("v", "c")].map(|other| bucket(other) == bucket(("u", "c"))),
            shared,
            "{whose}"
        );
    }
}

#[test]
fn an_address_is_found_in_any_spelling() {
    for (set, client, found) in
        [("ip=0:0::1", "::1", true), ("ip=10.0.0.1", "::ffff:10.0.0.1", true), ("ip=::2", "::1", false)]
    {
        assert_eq!(
            only(set, ConnectionCreationRate, 1.0).of_address(client.parse().unwrap(), &HASHER).is_some(),
            found
        );
    }
}

#[test]
fn a_client_that_pauses_as_told_gets_the_burst_and_then_its_rate() {
    let (mut ledger, limit, mut now) = (ledger(), limit(ProducerByteRate, 1000.0), s(500));
    for _ in 0..1000 {
        now += ledger.charge(limit, 100.0, now);
    }
    assert_eq!(now, s(590));
    // Idle time earns no more than the burst.
    assert_eq!(ledger.charge(limit, 12_000.0, s(9000)), s(2));
}

#[test]
fn a_higher_quota_shortens_a_pause_and_a_lower_one_does_not_prolong_it() {
    for (rate, pause) in [(200.0, 10), (1.0, 30)] {
        let mut ledger = ledger();
        assert_eq!(ledger.charge(limit(ProducerByteRate, 100.0), 4000.0, s(0)), s(30));
        assert_eq!(ledger.charge(limit(ProducerByteRate, rate), 0.0, s(0)), s(pause));
    }
}

#[test]
fn pauses_are_bounded_at_any_rate() {
    let pause = |kind| ledger().charge(limit(kind, f64::MIN_POSITIVE), 1e9, s(1));
    assert_eq!([ConsumerByteRate, RequestPercentage].map(pause), [PAUSE_MAX, s(1)]);
    assert!(i32::try_from(pause(ControllerMutationRate).as_millis()).is_ok());
    assert_eq!(ledger().charge(Limit::of_all_connections(0.0), 1.0, s(0)), s(1));
}

#[test]
fn a_mutation_of_any_size_is_admitted_and_refused_ones_cost_nothing() {
    let (mut ledger, limit) = (ledger(), limit(ControllerMutationRate, 5.0));
    assert_eq!(
        [0, 0, 4, 10].map(|at| ledger.admit(limit, 150.0, s(at))),
        [Ok(()), Err(s(10)), Err(s(6)), Ok(())]
    );
}

#[test]
fn endless_client_ids_share_a_bucket_and_are_forgotten() {
    let (mut ledger, of_default) =
        (ledger(), only("client-id", ProducerByteRate, 1.0).of_client("", "", &HASHER)[0]);
    let pauses =
        (0..BUCKETS_MAX as u64 + 30).map(|bucket| ledger.charge(Limit { bucket, ..of_default }, 1.0, s(0)));
    assert_eq!((pauses.max(), ledger.bucket_count()), (Some(s(20)), BUCKETS_MAX + 1));
    assert_eq!(ledger.charge(limit(ProducerByteRate, 1.0), 1.0, s(0)), s(0), "it has a quota of its own");
    ledger.charge(of_default, 1.0, s(31));
    assert_eq!(ledger.bucket_count(), 1);
}

#[test]
fn filters_select_by_parts() {
    let all = ["user=u", "user", "user=u client-id", "ip"].map(entity);
    let selected = |components: &[(&str, i8, Option<&str>)], strict| {
        let filter = Filter::from_wire(components.iter().copied(), strict).map_err(|e| e.code.code());
        filter.map(|filter| all.each_ref().map(|entity| u8::from(filter.matches(entity))))
    };
    assert_eq!([false, true].map(|strict| selected(&[], strict)), [Ok([1; 4]), Ok([0; 4])]);
    assert_eq!(selected(&[("user", 0, Some("u"))], false), Ok([1, 0, 1, 0]));
    assert_eq!(selected(&[("user", 1, None)], false), Ok([0, 1, 0, 0]));
    assert_eq!(selected(&[("user", 2, None)], true), Ok([1, 1, 0, 0]));
    assert_eq!(selected(&[("group", 2, None)], true), Err(35));
    for other in
        [("", 2, None), ("ip", 2, None), ("client-id", 2, None), ("user", 0, None), ("user", 1, Some("u"))]
    {
        assert_eq!(selected(&[("client-id", 2, None), other], false), Err(42), "{other:?}");
    }
}
