use proptest::prelude::*;
use proptest::sample::select;

use super::Operation::{All, AlterConfigs, Describe, DescribeConfigs, Read, Write};
use super::PatternType::{Literal, Prefixed};
use super::Permission::{Allow, Deny};
use super::*;

fn rule(permission: Permission, operation: Operation, pattern_type: PatternType, name: &str) -> Acl {
    let (name, principal, host) = (name.into(), "User:a".into(), "*".into());
    Acl { resource_type: ResourceType::Topic, name, pattern_type, principal, host, operation, permission }
}

fn indexed(rules: &[Acl]) -> Acls {
    let mut acls = Acls::default();
    rules.iter().for_each(|acl| acls.insert(acl));
    acls
}

fn subject(standing: Standing) -> Subject {
    Subject::new("a", [10, 0, 0, 1].into(), standing).unwrap()
}

#[test]
fn only_rules_that_allow_imply_operations() {
    let allows = |rules: &[(Permission, Operation)], asked| {
        let rules: Vec<_> = rules.iter().map(|(p, o)| rule(*p, *o, Literal, "t")).collect();
        indexed(&rules).allows(&subject(Standing::OnlyByRules), asked, Resource::Topic("t"))
    };
    assert!(allows(&[(Allow, Read)], Describe) && !allows(&[(Allow, Describe)], Read));
    assert!(allows(&[(Allow, AlterConfigs)], DescribeConfigs) && !allows(&[(Allow, AlterConfigs)], Describe));
    assert!(allows(&[(Allow, All), (Deny, Read)], Describe) && !allows(&[(Allow, Read), (Deny, All)], Read));
}

#[test]
fn hosts_are_addresses_and_networks() {
    for (hosts, inside, outside) in [
        ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.0"),
        ("10.0.0.128/25", "10.0.0.255", "10.0.0.127"),
        ("0.0.0.0/0", "255.0.0.1", "::1"),
        ("0:0:0:0:0:0:0:1", "::1", "0.0.0.1"),
        ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::"),
        ("::/0", "ffff::1", "10.0.0.1"),
    ] {
        let contains = |address: &str| Hosts::parse(hosts).unwrap().contains(address.parse().unwrap());
        assert!(contains(inside) && !contains(outside), "{hosts}");
    }
    for wrong in ["", "localhost", "10.0.0.0/33", "10.0.0.0/", "::/129", "::ffff:10.0.0.0/104"] {
        assert_eq!(Hosts::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn writing_somewhere_needs_a_name_that_is_not_denied() {
    for (allowed, denied, expected) in [
        ((Literal, "ab"), (Literal, "a"), true),
        ((Literal, "ab"), (Prefixed, "a"), false),
        ((Prefixed, "a"), (Literal, "a"), true),
        ((Prefixed, "a"), (Prefixed, "ab"), true),
        ((Prefixed, "a"), (Literal, "*"), false),
        ((Literal, "*"), (Prefixed, "a"), true),
    ] {
        let acls = indexed(&[rule(Allow, All, allowed.0, allowed.1), rule(Deny, Write, denied.0, denied.1)]);
        assert_eq!(
            acls.allows_writing_somewhere(&subject(Standing::OnlyByRules)),
            expected,
            "{allowed:?} {denied:?}"
        );
    }
}

fn any_rule() -> impl Strategy<Value = Acl> {
    let what = (
        select(&[Allow, Allow, Deny][..]),
        select(&[All, Read, Write][..]),
        select(PatternType::VALUES),
        "[aäö*]{1,3}",
    );
    let who = (select(&["User:a", "User:b", "User:*"][..]), select(&["*", "10.0.0.0/8", "10.0.0.2"][..]));
    (what, who, select(&ResourceType::VALUES[..2])).prop_map(
        |((p, o, pattern, name), (principal, host), resource_type)| Acl {
            resource_type,
            principal: principal.into(),
            host: host.into(),
            ..rule(p, o, pattern, &name)
        },
    )
}

proptest! {
    #[test]
    fn the_index_judges_like_reading_every_rule(
        rules in prop::collection::vec(any_rule(), 0..80),
        name in "[aäö*]{0,4}",
        open: bool,
    ) {
        let of_topic = rules.iter().filter(|r| r.resource_type == ResourceType::Topic && r.covers_name(&name));
        let mine = of_topic.clone().filter(|r| r.principal != "User:b" && r.host != "10.0.0.2");
        let has = |permission| mine.clone().any(|r| r.operation != Write && r.permission == permission);
        let expected = if of_topic.count() == 0 { open } else { has(Allow) && !has(Deny) };
        let subject = subject(if open { Standing::OpenWithoutRules } else { Standing::OnlyByRules });
        let mut acls = indexed(&rules);
        prop_assert_eq!(acls.allows(&subject, Read, Resource::Topic(&name)), expected);
        rules.iter().for_each(|acl| acls.remove(acl));
        prop_assert_eq!(acls, Acls::default());
    }
}
