use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::Uuid;
use chronik_logic_data::group_type::GroupType;
use chronik_logic_data::link::{Findings, Source, SourceGroup, SourceSetting, SourceTopic};
use chronik_logic_data::log::{LINKED_PRODUCER_IDS, Writers};
use chronik_logic_data::metadata::ConfigResource;
use chronik_logic_data::security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use chronik_logic_data::security::quota::{Entity, Kind, Rate};
use chronik_logic_data::tier::Backup;

use super::*;
use crate::security::acls::create_acls;
use crate::testing::{apply, brokers, ids, settled, topic, with_topics};
use crate::{
    Intent, NewPartitions, alter_configs, auto_create_topics, create_partitions, follow_source, restore_steps,
};

fn spec() -> LinkSpec {
    let [source, topics, acls, quotas] = ["old:9092", "[abc]", "User:app.*", "app.*"].map(String::from);
    LinkSpec { source, topics, acls, quotas, ..LinkSpec::default() }
}

fn put(source_cluster_id: &str) -> LinkChange {
    LinkChange::Put { spec: Box::new(spec()), source_cluster_id: source_cluster_id.into() }
}

/// Also checks that a snapshot has all of the result.
fn changed(image: &MetadataImage, change: LinkChange) -> MetadataImage {
    settled(&apply(image, &change_link(image, "l", &change).unwrap()))
}

fn refusal(image: &MetadataImage, change: LinkChange) -> String {
    change_link(image, "l", &change).unwrap_err().message
}

fn some(topics: &str, force: bool) -> Selection {
    Selection { topics: Some(topics.into()), force }
}

fn source(topics: &[&str]) -> Source {
    let found =
        SourceTopic { id: Some(Uuid::from_u128(7)), partitions: 2, starts: vec![0, 5], settings: Ok(vec![]) };
    Source {
        topics: topics.iter().map(|name| (name.to_string(), found.clone())).collect(),
        ..Source::default()
    }
}

fn followed(image: &MetadataImage, source: &Source) -> (MetadataImage, Findings) {
    let fresh_id = &mut ids(100 * (image.offset() as u128 + 1));
    match follow_source(image, ("l", &spec().check().unwrap()), source, 0, fresh_id) {
        (records, findings) if records.is_empty() => (settled(image), findings),
        (records, _) => followed(&apply(image, &records), source),
    }
}

/// A link with the topics a and b.
fn linked() -> MetadataImage {
    followed(&changed(&brokers(3), put("old")), &source(&["a", "b", "other"])).0
}

fn states(image: &MetadataImage) -> String {
    let mut topics = Vec::from_iter(
        image.topics_of_link("l").map(|(topic, it)| format!("{} {}", topic.name, it.state.name())),
    );
    topics.sort();
    format!("{}: {}", image.link("l").unwrap().state.name(), topics.join(", "))
}

fn partitions(image: &MetadataImage) -> Complete {
    let of_topic = |(topic, _): Topic<'_>| {
        let id = |partition| TopicIdPartition { topic_id: topic.id, partition };
        Vec::from_iter((0..).zip(&topic.partitions).map(|(number, p)| (id(number), (p.leader_epoch, 10))))
    };
    image.topics_of_link("l").flat_map(of_topic).collect()
}

#[test]
fn a_link_stays_with_one_other_cluster() {
    let image = linked();
    assert!(refusal(&image, put(image.cluster_id())).contains("needs another cluster"));
    assert!(refusal(&image, put("third")).contains("copies from cluster old"));
    assert_eq!(change_link(&image, "l", &put("old")), Ok(vec![]));
    assert!((LINKED_PRODUCER_IDS.0..1 << 53).contains(&image.next_producer_id().0));
    assert_eq!(crate::first_reliable_producer_id(&image).0, 0, "transactional ids keep theirs");
}

#[test]
fn clients_do_not_create_the_topics_that_a_link_selects() {
    let (records, _) = auto_create_topics(&linked(), &["c".into(), "d".into()], &mut ids(1));
    let image = apply(&linked(), &records);
    assert!(image.topic("c").is_none() && image.topic("d").is_some());

    let internal = ["c", "d"].map(|name| crate::testing::topic(name, 1));
    let (_, results) = crate::create_streams_topics(&linked(), &internal, &mut ids(1));
    assert_eq!(
        Vec::from_iter(results.iter().map(|(name, result)| (&**name, result.is_ok()))),
        [("d", true), ("c", false)]
    );
}

#[test]
fn a_topic_is_created_only_when_the_starts_of_its_source_are_known() {
    let mut source = source(&["a", "b", "c"]);
    source.topics.get_mut("c").unwrap().starts.clear();
    let (image, findings) = followed(&linked(), &source);
    assert!(image.topic("c").is_none() && findings.problems.contains_key("c"));
}

#[test]
fn topics_partitions_and_settings_follow_the_source() {
    let image = with_topics(&linked(), &[topic("c", 1)]);
    let mut source = source(&["a", "b", "c"]);
    let settings = [
        ("cleanup.policy", "compact", true),
        ("retention.ms", "1000", false),
        ("segment.ms", "5000", false),
        ("min.insync.replicas", "3", true),
        ("confluent.x", "1", true),
    ];
    let setting = |(name, value, is_own): (&str, &str, bool)| SourceSetting {
        name: name.into(),
        value: value.into(),
        is_own,
    };
    let a = source.topics.get_mut("a").unwrap();
    (a.partitions, a.settings) = (5, Ok(settings.map(setting).into()));
    let (image, findings) = followed(&image, &source);

    assert_eq!(states(&image), "mirroring: a mirroring, b mirroring");
    assert_eq!(image.topic("a").unwrap().partitions.len(), 5);
    let resource = ConfigResource::Topic("a".into());
    let own = Vec::from_iter(
        image.config(&resource).unwrap().iter().map(|(name, value)| format!("{name}={value}")),
    );
    assert_eq!(own, ["cleanup.policy=compact", "retention.ms=1000"]);
    assert!(
        findings.problems.len() == 1 && findings.problems["c"].contains("exists here already"),
        "{findings:?}"
    );
    assert!(
        findings.notes.len() == 2 && findings.notes[0].contains("confluent.x of a is not copied"),
        "{findings:?}"
    );

    let more = NewPartitions { name: "a".into(), count: 9, assignments: None };
    assert_eq!(create_partitions(&image, &[more], Intent::Apply).0, []);
    assert_eq!(
        alter_configs(&image, &[(resource, vec![("retention.ms".into(), Some("1".into()))])], Intent::Apply)
            .0,
        []
    );
}

#[test]
fn no_value_of_a_setting_stops_a_topic() {
    let copied = |settings: &[(&str, &str)]| {
        let mut source = source(&["a", "b", "c"]);
        let setting = |(name, value): &(&str, &str)| SourceSetting {
            name: (*name).into(),
            value: (*value).into(),
            is_own: false,
        };
        source.topics.get_mut("c").unwrap().settings = Ok(settings.iter().map(setting).collect());
        let (image, findings) = followed(&linked(), &source);
        (image.topic("c").unwrap().config.clone(), findings.notes.len(), findings.problems.len())
    };
    let (config, notes, problems) = copied(&[("delete.retention.ms", "-1")]);
    assert_eq!((config.compaction.delete_retention_ms, notes, problems), (i64::MAX, 0, 0));
    let (config, notes, problems) = copied(&[("cleanup.policy", "none"), ("max.message.bytes", "many")]);
    assert_eq!((config.cleanup.delete, config.cleanup.compact, notes, problems), (false, false, 2, 0));
    assert_eq!(copied(&[("min.compaction.lag.ms", "9"), ("max.compaction.lag.ms", "1")]).2, 1);
}

#[test]
fn a_promotion_completes_only_for_the_partitions_and_epochs_that_were_checked() {
    let image = changed(&linked(), LinkChange::Promote(Selection::default()));
    let checked = partitions(&image);
    let stale = checked.iter().map(|(id, (epoch, end))| (*id, (LeaderEpoch(epoch.0 - 1), *end))).collect();
    assert_eq!(finish_promotion(&image, "l", &stale, 0), Ok(vec![]));
    let grown = followed(&image, &source(&["a", "b", "c"])).0;
    assert_eq!(states(&grown), "promoting: a promoting, b promoting, c promoting");
    assert_eq!(finish_promotion(&grown, "l", &checked, 0), Ok(vec![]));

    assert_eq!(image.topic("a").unwrap().writers(0), Writers::Link);
    let promoted = settled(&apply(&image, &finish_promotion(&image, "l", &checked, 0).unwrap()));
    assert_eq!(states(&promoted), "promoted: a promoted, b promoted");
    let [before, after] =
        [&image, &promoted].map(|image| image.topic("a").unwrap().partitions[1].leader_epoch);
    assert!(after > before);
    assert_eq!(promoted.topic("a").unwrap().writers(1), Writers::ClientsSince(after));
    assert!(refusal(&promoted, LinkChange::Resume(Selection::default())).contains("is promoted"));
    assert_eq!(followed(&promoted, &source(&["a", "c"])).0.topic("c"), None);

    let watched = |end, late| Watched { topic_id: image.topic("a").unwrap().id, ends: vec![10, end], late };
    assert_eq!(watched(10, None).record(&promoted, "l"), None);
    let warned = apply(&promoted, &[watched(11, Some((1, 10))).record(&promoted, "l").unwrap()]);
    assert!(warning(&warned, "a").contains("offset 10 of partition 1"));
    assert_eq!(watched(12, Some((1, 11))).record(&warned, "l"), None);
    let dismissed = changed(&warned, LinkChange::Dismiss(Selection::default()));
    assert!(watched(12, Some((1, 11))).record(&dismissed, "l").is_some());
}

#[test]
fn a_promotion_is_not_completed_after_its_deadline() {
    let image = changed(&linked(), LinkChange::PromoteUntil(Selection::default(), 50));
    assert_eq!(expire_promotions(&image, "l", 49), []);
    assert_ne!(finish_promotion(&image, "l", &partitions(&image), 49), Ok(vec![]));
    assert_eq!(finish_promotion(&image, "l", &partitions(&image), 50), Ok(vec![]));
    let grown = followed(&image, &source(&["a", "b", "c"])).0;
    assert_eq!(
        states(&apply(&grown, &expire_promotions(&grown, "l", 50))),
        "mirroring: a mirroring, b mirroring, c mirroring"
    );
    assert_eq!(expire_promotions(&changed(&image, LinkChange::Promote(Selection::default())), "l", 50), []);

    let image = changed(
        &changed(&linked(), LinkChange::Pause(some("b", false))),
        LinkChange::Promote(some("a", false)),
    );
    assert_eq!(
        states(&changed(&image, LinkChange::Cancel(Selection::default()))),
        "mirroring: a mirroring, b paused"
    );
}

#[test]
fn neither_a_pause_nor_a_retry_forgets_a_divergence() {
    let failed = |image: &MetadataImage, name: &str, why: &str| {
        let topic = image.topic(name).unwrap();
        apply(image, &fail(image, (topic, topic.active_link().unwrap()), why))
    };
    let image =
        changed(&failed(&linked(), "a", "Records were deleted."), LinkChange::Pause(some("b", false)));
    let image = failed(&image, "b", DIVERGED_ADVICE);
    for change in [LinkChange::Retry, LinkChange::Resume] {
        assert_eq!(
            states(&changed(&image, change(Selection::default()))),
            "mirroring: a mirroring, b failed"
        );
    }
    assert!(refusal(&image, LinkChange::Retry(some("b", false))).contains("differs from the source"));
    assert!(
        warning(&changed(&image, LinkChange::Promote(some("b", true))), "b")
            .contains("differed from the source")
    );
}

#[test]
fn a_topic_that_was_created_again_fails_and_cancels_the_promotion() {
    let mut source = source(&["a", "b"]);
    source.topics.get_mut("b").unwrap().id = Some(Uuid::from_u128(8));
    let image = followed(&changed(&linked(), LinkChange::Promote(Selection::default())), &source).0;
    assert_eq!(states(&image), "mirroring: a mirroring, b failed");
    assert!(refusal(&image, LinkChange::Promote(Selection::default())).contains("The copy of b has failed"));
    assert_eq!(
        states(&changed(&image, LinkChange::Pause(Selection::default()))),
        "paused: a paused, b failed"
    );
    assert_eq!(
        states(&changed(&image, LinkChange::Promote(some("b", true)))),
        "mirroring: a mirroring, b promoted"
    );
}

#[test]
fn promoted_topics_outlive_their_link_and_are_not_copied_again() {
    let image = changed(&linked(), LinkChange::Promote(some("a", true)));
    assert!(refusal(&image, LinkChange::Delete { with_topics: false }).contains("read-only topics: b."));
    let deleted = changed(&image, LinkChange::Delete { with_topics: true });
    assert!(deleted.link("l").is_none() && deleted.topic("b").is_none());
    assert!(matches!(deleted.topic("a").unwrap().writers(0), Writers::ClientsSince(_)));
    let (_, findings) = followed(&changed(&deleted, put("old")), &source(&["a"]));
    assert!(findings.problems["a"].contains("exists here already"));

    let both = ["a", "b"].map(|name| TopicRef::Id(image.topic(name).unwrap().id));
    let (image, findings) = followed(&apply(&image, &delete_topics(&image, &both).0), &source(&["a", "b"]));
    assert_eq!(states(&image), "mirroring: b mirroring");
    assert_eq!(
        findings.notes,
        ["Topic a was promoted and deleted, and is not copied again. Another link can copy it."]
    );
}

#[test]
fn a_link_removes_only_the_acls_and_quotas_that_it_has_copied() {
    let acl = |user: &str| Acl {
        resource_type: ResourceType::Topic,
        name: "a".into(),
        pattern_type: PatternType::Literal,
        principal: format!("User:{user}"),
        host: "*".into(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let (kind, rate) = (Kind::ProducerByteRate, Rate::new(5.0).unwrap());
    let image = linked();
    let mut own = create_acls(&image, &[acl("app-own")]).unwrap().0;
    own.push(MetadataRecord::Quota { entity: Entity::of_user("app-own"), kind, rate: Rate::new(1.0) });
    let users = ["app", "app-own", "other"];
    let found = |image: &MetadataImage| {
        users.map(|user| {
            (
                image.acls().contains(&acl(user)),
                image.quotas().get(&Entity::of_user(user), kind).map(Rate::get),
            )
        })
    };
    let quotas = users.map(|user| ((Entity::of_user(user), kind), rate));
    let full =
        Source { acls: Some(users.map(acl).into()), quotas: Some(quotas.into()), ..source(&["a", "b"]) };
    let image = followed(&apply(&image, &own), &full).0;
    assert_eq!(found(&image), [(true, Some(5.0)), (true, Some(1.0)), (false, None)]);
    let denial = Acl { permission: Permission::Deny, ..acl("*") };
    assert_eq!([denial, acl("*")].map(|acl| spec().check().unwrap().has_acl(&acl)), [true, false]);
    // A source that cannot be read removes nothing.
    assert_eq!(found(&followed(&image, &source(&["a", "b"])).0), found(&image));
    let empty = Source { acls: Some(BTreeSet::new()), quotas: Some(BTreeMap::new()), ..full };
    assert_eq!(found(&followed(&image, &empty).0), [(false, None), (true, Some(1.0)), (false, None)]);
    let notes = followed(&image, &empty).1.notes.concat();
    assert!(notes.contains("gives User:app-own rights that the source does not"), "{notes}");
}

/// From text such as `app Read a*`. A rule for everybody denies.
fn rule(text: &str) -> Acl {
    let [user, operation, name] = Vec::from_iter(text.split(' '))[..] else { panic!("{text}") };
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Acl {
        resource_type: ResourceType::Topic,
        name: prefix.unwrap_or(name).into(),
        pattern_type: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
        principal: format!("User:{user}"),
        host: "*".into(),
        operation: if operation == "Read" { Operation::Read } else { Operation::Write },
        permission: if user == "*" { Permission::Deny } else { Permission::Allow },
    }
}

fn rules(texts: &[&str]) -> BTreeSet<Acl> {
    texts.iter().map(|text| rule(text)).collect()
}

fn rules_of(image: &MetadataImage) -> BTreeSet<Acl> {
    image.acls().iter().cloned().collect()
}

fn with_rules(image: &MetadataImage, texts: &[&str]) -> MetadataImage {
    followed(image, &Source { acls: Some(rules(texts)), ..source(&["a", "b"]) }).0
}

fn warning(image: &MetadataImage, topic: &str) -> String {
    image.topic(topic).unwrap().link.as_ref().unwrap().warning.clone().unwrap_or_default()
}

#[test]
fn rights_that_the_source_denies_to_a_role_are_not_copied() {
    let mut theirs = rules(&["app Read a", "app Read *", "app Read a*", "app Write a", "app Read b"]);
    let source_with = |acls: &BTreeSet<Acl>| Source { acls: Some(acls.clone()), ..source(&["a", "b"]) };
    let image = followed(&linked(), &source_with(&theirs)).0;
    assert_eq!(rules_of(&image), theirs);

    theirs.insert(Acl { principal: "RedpandaRole:interns".into(), ..rule("* Read a") });
    let (image, findings) = followed(&image, &source_with(&theirs));
    assert_eq!(rules_of(&image), rules(&["app Write a", "app Read b"]));
    assert!(findings.notes.concat().contains("Some rights of User:app are not copied"), "{findings:?}");
}

#[test]
fn the_fence_of_the_source_ends_at_the_promotion_and_other_denials_stay() {
    let theirs = ["* Write *", "* Write a", "* Write a*", "* Read a"];
    let image = changed(&with_rules(&linked(), &theirs), LinkChange::Promote(some("a", true)));
    assert_eq!(rules_of(&image), rules(&["* Read a", "* Write b"]));
    let image = with_rules(&image, &theirs);
    assert_eq!(rules_of(&image), rules(&["* Read a", "* Write b"]));
    let image = changed(&image, LinkChange::Promote(some("b", true)));
    assert_eq!(rules_of(&with_rules(&image, &theirs)), rules(&["* Read a"]));
    assert!(["a", "b"].iter().all(|topic| warning(&image, topic).contains("was removed here")));

    let own = apply(&linked(), &[MetadataRecord::Acl { acl: rule("* Write a"), exists: true }]);
    assert!(warning(&changed(&own, LinkChange::Promote(some("a", true))), "a").contains("Nobody can write"));
}

#[test]
fn no_change_of_the_sources_acls_reaches_a_promoted_topic() {
    let image = with_rules(&linked(), &["app1 Read a", "app2 Read *", "app3 Read a"]);
    let image = changed(&image, LinkChange::Promote(some("a", true)));
    let image = apply(&image, &[MetadataRecord::Acl { acl: rule("app3 Read a"), exists: false }]);
    let image = with_rules(&image, &["app3 Read a", "app4 Read a", "app5 Read *"]);
    assert_eq!(rules_of(&image), rules(&["app1 Read a", "app2 Read a", "app5 Read b"]));
    assert_eq!(rules_of(&with_rules(&image, &[])), rules(&["app1 Read a", "app2 Read a"]));
}

#[test]
fn rights_follow_the_source_while_one_topic_of_a_paused_link_is_copied() {
    let paused = changed(&with_rules(&linked(), &["app Read a"]), LinkChange::Pause(Selection::default()));
    assert_eq!(rules_of(&with_rules(&paused, &[])), rules(&["app Read a"]));

    let resumed = changed(&paused, LinkChange::Resume(some("a", false)));
    assert_eq!(states(&resumed), "paused: a mirroring, b paused");
    assert_eq!(rules_of(&with_rules(&resumed, &[])), rules(&[]));
}

#[test]
fn no_link_brings_rules_for_the_topics_that_are_writable_here() {
    let theirs = ["* Write *", "app Read a", "app Read own"];
    let image = changed(&with_topics(&linked(), &[topic("own", 1)]), LinkChange::Promote(some("a", true)));
    let with_next_link = changed(&changed(&image, LinkChange::Delete { with_topics: true }), put("old"));
    let without_topic =
        apply(&image, &delete_topics(&image, &[TopicRef::Id(image.topic("a").unwrap().id)]).0);
    for image in [with_next_link, without_topic] {
        assert_eq!(rules_of(&with_rules(&image, &theirs)), rules(&["* Write b"]));
    }
}

#[test]
fn while_acls_cannot_be_read_only_topics_wait_that_copied_rights_would_open() {
    let unread = Source { problems: vec!["refused".into()], ..source(&["a", "b", "c"]) };
    let is_created = |right| followed(&with_rules(&linked(), &[right]), &unread).0.topic("c").is_some();
    assert_eq!(["app Read a", "app Read *"].map(is_created), [true, false]);
}

#[test]
fn a_revoked_right_does_not_come_back_from_a_cluster_that_has_copied_it() {
    let own = ["app Read x", "* Read y"];
    let set = |image: &MetadataImage, exists| {
        apply(image, &own.map(|text| MetadataRecord::Acl { acl: rule(text), exists }))
    };
    let image = with_rules(&set(&set(&linked(), true), false), &own);
    assert_eq!(rules_of(&image), rules(&[]));
    assert_eq!(rules_of(&with_rules(&with_rules(&image, &[]), &own)), rules(&["* Read y"]));
    assert_eq!(set(&image, true).links().copied_by("l").count(), 0);
}

#[test]
fn many_acls_are_copied_in_pages_with_the_denials_first() {
    let mut acls = BTreeSet::from_iter((0..300).map(|number| rule(&format!("app Read {number:010000}"))));
    acls.insert(rule("* Read z"));
    let source = Source { acls: Some(acls.clone()), ..source(&["a", "b", "c"]) };
    let (page, _) = follow_source(&linked(), ("l", &spec().check().unwrap()), &source, 0, &mut ids(1));
    let first = apply(&linked(), &page);
    assert!(
        rules_of(&first).len() < 150
            && first.acls().contains(&rule("* Read z"))
            && first.topic("c").is_none()
    );
    let all = followed(&first, &source).0;
    assert!(rules_of(&all) == acls && all.topic("c").is_some());
}

#[test]
fn a_restored_link_is_paused() {
    let image = changed(&linked(), LinkChange::Promote(some("a", true)));
    let steps = restore_steps(&brokers(3), &Backup::of(&image, 0, None).image().unwrap(), 0).unwrap();
    let restored = apply(&brokers(3), &steps.concat());
    assert_eq!(states(&restored), "paused: a promoted, b paused");
    assert_eq!(restored.topic("a").unwrap().writers(0), image.topic("a").unwrap().writers(0));
}

/// A source with the share group `g`. Settings are `NAME=VALUE`, or `NAME:VALUE` if they are inherited.
fn with_group(settings: &str) -> Source {
    let settings = settings.split_whitespace().map(|setting| {
        let (name, value) = setting.split_once(['=', ':']).unwrap();
        SourceSetting { name: name.into(), value: value.into(), is_own: setting.contains('=') }
    });
    let group = SourceGroup { group_type: Some(GroupType::Share), settings: settings.collect() };
    Source { groups: [("g".into(), group)].into(), ..source(&["a", "b"]) }
}

fn group_settings(image: &MetadataImage) -> String {
    let settings = image.config(&ConfigResource::Group("g".into())).into_iter().flatten();
    Vec::from_iter(settings.map(|(name, value)| format!("{name}={value}"))).join(" ")
}

#[test]
fn the_settings_of_a_group_follow_the_source_unless_they_are_changed_here() {
    let mut image = linked();
    for settings in ["share.isolation.level=read_committed", "share.delivery.count.limit=3", ""] {
        image = followed(&image, &with_group(settings)).0;
        assert_eq!(group_settings(&image), settings);
    }
    assert_eq!(image.links().copied_by("l").count(), 0);

    let theirs = with_group("share.delivery.count.limit=3");
    let copied = followed(&image, &theirs).0;
    assert_eq!(
        group_settings(&followed(&copied, &source(&["a", "b"])).0),
        "share.delivery.count.limit=3",
        "unread"
    );
    for value in [Some("7".to_owned()), None] {
        let (resource, name) = (ConfigResource::Group("g".into()), "share.delivery.count.limit".into());
        let here = apply(&copied, &[MetadataRecord::Config { resource, name, value }]);
        let (image, findings) = followed(&here, &theirs);
        assert_eq!(group_settings(&image), group_settings(&here));
        assert!(findings.notes.concat().contains("limit of g was changed here"), "{findings:?}");
        assert_eq!(group_settings(&followed(&image, &with_group("")).0), group_settings(&here));
    }
}

#[test]
fn inherited_settings_are_named_only_for_the_type_of_group_that_they_apply_to() {
    let mut source = with_group(
        "streams.num.standby.replicas:1 share.record.lock.duration.ms:45000 consumer.session.timeout.ms:50000",
    );
    for group_type in [GroupType::Classic, GroupType::Consumer, GroupType::Share, GroupType::Streams] {
        source.groups.get_mut("g").unwrap().group_type = Some(group_type);
        let mut notes = followed(&linked(), &source).1.notes;
        notes.retain(|note| note.contains(" of g "));
        assert_eq!(notes.len(), usize::from(group_type != GroupType::Classic), "{notes:?}");
        assert!(
            notes.iter().all(|note| note.contains(&format!("setting {}.", group_type.name()))),
            "{notes:?}"
        );
    }
}

#[test]
fn refused_and_inherited_settings_of_a_group_are_named_and_the_others_are_copied() {
    let source = with_group(
        "share.delivery.count.limit=99 share.renew.acknowledge.enable=FALSE streams.num.warmup.replicas=1 \
         share.record.lock.duration.ms:45000 share.isolation.level:read_uncommitted consumer.session.timeout.ms:50000",
    );
    let (image, findings) = followed(&linked(), &source);
    assert_eq!(group_settings(&image), "share.renew.acknowledge.enable=false");

    let notes = Vec::from_iter(findings.notes.iter().filter(|note| note.contains(" of g ")));
    let expected = [
        "limit of g is not copied",
        "replicas of g is not copied",
        "is 45000 by the source's default, but 30000",
    ];
    assert!(
        notes.len() == 3 && notes.iter().zip(expected).all(|(note, words)| note.contains(words)),
        "{notes:?}"
    );
}
