use chronik_logic_data::clock::testing::{DAY, Machine, YEAR};

use super::super::*;
use super::fixture::*;

const DAY_MS: i64 = DAY;
/// Expired offsets are removed after this time at the latest.
const CHECK_MS: i64 = 600_000;

fn connect() -> Join {
    Join::old().with(|request| request.protocol_type = text("connect"))
}

/// A member that sends heartbeats for days, without committing.
fn live_on(fixture: &mut Fixture, member: &StrBytes, days: i64) {
    for _ in 0..days * DAY_MS / 9_000 + 1 {
        fixture.advance(9_000);
        assert_eq!(fixture.heartbeat(member, 1), 0);
    }
}

fn commit(fixture: &mut Fixture, member: &StrBytes, topic: &str) {
    let request = Fixture::commit_request(topic, &[(0, 1)])
        .with_member_id(member.clone())
        .with_generation_id_or_member_epoch(1);
    assert_eq!(fixture.commit(request, 9), [0]);
}

#[test]
fn the_offsets_of_a_simple_group_expire_after_their_last_commit() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 1), (1, 1)]);
    fixture.advance(4 * DAY_MS);
    fixture.commit_without_member("t", &[(0, 2)]);
    fixture.advance(3 * DAY_MS + CHECK_MS);
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 2)]);
    fixture.advance(4 * DAY_MS);
    assert_eq!(fixture.state(), "Dead", "without offsets the group is removed as well");
    fixture.restart();
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn the_offsets_of_a_group_expire_after_its_last_member_has_left() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![connect()]);
    commit(&mut fixture, &ids[0], "t");
    live_on(&mut fixture, &ids[0], 1);
    fixture.leave(&[(&ids[0], None)]);
    fixture.advance(7 * DAY_MS - CHECK_MS);
    fixture.restart();
    assert_eq!(fixture.offsets().len(), 1, "the commit is eight days old");
    fixture.advance(2 * CHECK_MS);
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn offsets_of_subscribed_topics_do_not_expire() {
    let mut fixture = Fixture::with(GroupConfig { offsets_retention_ms: DAY_MS, ..GroupConfig::default() });
    let ids = fixture.stable(vec![Join::old()]);
    commit(&mut fixture, &ids[0], "t");
    commit(&mut fixture, &ids[0], "earlier");
    live_on(&mut fixture, &ids[0], 1);
    fixture.advance(5_000);
    fixture.heartbeat(&ids[0], 1);
    for _ in 0..CHECK_MS / 9_000 + 1 {
        fixture.advance(9_000);
        fixture.heartbeat(&ids[0], 1);
    }
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 1)]);
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn offsets_of_groups_of_other_types_do_not_expire() {
    let mut fixture = Fixture::with(GroupConfig { offsets_retention_ms: 1, ..GroupConfig::default() });
    let ids = fixture.stable(vec![connect()]);
    commit(&mut fixture, &ids[0], "t");
    for _ in 0..CHECK_MS / 9_000 + 1 {
        fixture.advance(9_000);
        assert_eq!(fixture.heartbeat(&ids[0], 1), 0);
    }
    assert_eq!(fixture.offsets().len(), 1);
}

#[test]
fn old_clients_can_set_a_retention_time() {
    let mut fixture = Fixture::new();
    let short = Fixture::commit_request("short", &[(0, 1)]).with_retention_time_ms(1_000);
    assert_eq!(fixture.commit(short, 4), [0]);
    let long = Fixture::commit_request("long", &[(0, 1)]).with_retention_time_ms(30 * DAY_MS);
    assert_eq!(fixture.commit(long, 2), [0]);
    fixture.commit_without_member("usual", &[(0, 1)]);
    fixture.restart();
    fixture.advance(CHECK_MS);
    assert_eq!(fixture.offsets().into_iter().map(|(topic, ..)| topic).collect::<Vec<_>>(), ["long", "usual"]);
    fixture.advance(29 * DAY_MS);
    assert_eq!(fixture.offsets().len(), 1);
    fixture.advance(DAY_MS);
    assert!(fixture.offsets().is_empty());
}

#[test]
fn an_empty_group_without_offsets_is_removed_at_the_next_check() {
    let mut fixture = Fixture::new();
    fixture.join_now(Join::new());
    assert_eq!(fixture.state(), "Empty");
    fixture.advance(CHECK_MS);
    assert_eq!(fixture.state(), "Dead");
    assert_eq!(fixture.shard.next_tick_ms(), Some(fixture.now_ms + CHECK_MS));
}

#[test]
fn offsets_expire_by_the_time_in_which_the_broker_ran() {
    for stopped in [5_000, 9 * DAY, YEAR, -YEAR] {
        let mut machine = Machine::new();
        let mut fixture = Fixture::new();
        // Just before a kill.
        fixture.now_ms = machine.run(DAY).clock_ms + 30_000;
        fixture.commit_without_member("t", &[(0, 1), (1, 1)]);
        let brief = Fixture::commit_request("brief", &[(0, 1)]).with_retention_time_ms(DAY);
        assert_eq!(fixture.commit(brief, 4), [0]);
        let mut expired = Vec::new();
        for day in 1..=7 {
            // A broker that is restarted every day, with a clock that was set.
            fixture.shard = fixture.replayed();
            let step = fixture.shard.loaded(machine.restart(stopped).now());
            fixture.take(step);
            machine.run(DAY + 30_000);
            let step = fixture.shard.tick(machine.now());
            expired.extend(step.expired.iter().map(|expired| (day, expired.to_string())));
            fixture.take(step);
        }
        let gone = |day, line: &str| (day, line.to_string());
        let expected = [
            gone(1, "committed offsets expired: 1 (g brief-0)"),
            gone(7, "committed offsets expired: 2 (g t-0, g t-1)"),
            gone(7, "groups without members and offsets removed: 1 (g)"),
        ];
        assert_eq!(expired, expected, "{stopped}");
    }
}

#[test]
fn offsets_of_a_coordinator_with_a_wrong_clock_stay_for_their_retention_time() {
    for error_ms in [30_000, YEAR, -8 * DAY, -YEAR] {
        let mut machine = Machine::new();
        let mut fixture = Fixture::new();
        fixture.now_ms = machine.run(30 * DAY).clock_ms + error_ms;
        fixture.commit_without_member("t", &[(0, 1)]);
        let brief = Fixture::commit_request("brief", &[(0, 1)]).with_retention_time_ms(DAY);
        assert_eq!(fixture.commit(brief, 4), [0]);
        let mut shard = Shard::new(GroupConfig::default());
        for record in &fixture.records {
            shard.replay_at(Some(machine.clock_ms), None, &record.key, record.value.as_deref()).unwrap();
        }
        shard.loaded(machine.now());
        let left = [CHECK_MS, DAY, 5 * DAY, DAY].map(|ms| {
            shard.tick(machine.run(ms).now());
            shard.counts().offsets
        });
        assert_eq!(left, [2, 1, 1, 0], "{error_ms}");
    }
}
