//! Changes the rights on the source of a link, and checks them and a setting on the target.

use std::collections::BTreeSet;

use chronik_client::Resource;
use chronik_logic_data::security::acl::{Acl, Filter, Operation, PatternType, Permission, ResourceType};

use super::TOPIC;
use super::session::Session;
use crate::os::now;
use crate::random::{number, one_in};
use crate::report::ensure;
use crate::run::{PATIENCE, Run};

pub const SETTING: &str = "max.message.bytes";

/// Adds or removes a right, or the fence for the source's producers.
pub async fn change_rights(source: &mut Session) {
    let (principal, permission) = if one_in(3) {
        ("User:*".to_owned(), Permission::Deny)
    } else {
        (format!("User:{}", number(0..=1)), Permission::Allow)
    };
    if one_in(3) {
        let filter = [Filter { principal: Some(principal), ..Filter::default() }];
        return drop(source.retry(async |client| client.delete_acls(&filter).await).await);
    }
    let acl = [Acl {
        resource_type: ResourceType::Topic,
        name: TOPIC.to_owned(),
        pattern_type: if one_in(2) { PatternType::Literal } else { PatternType::Prefixed },
        principal,
        host: "*".to_owned(),
        operation: Operation::Write,
        permission,
    }];
    source.retry(async |client| client.create_acls(&acl).await).await;
}

async fn describe(cluster: &mut Session) -> (Option<String>, BTreeSet<Acl>) {
    let settings =
        cluster.retry(async |client| client.describe_configs(&Resource::Topic(TOPIC.to_owned())).await).await;
    let acls = cluster.retry(async |client| client.acls(&Filter::default()).await).await;
    (settings.into_iter().find(|it| it.name == SETTING).and_then(|it| it.value), acls.into_iter().collect())
}

/// After a promotion that has waited, the target has all of it but the fence.
pub async fn check(run: &Run, source: &mut Session) {
    let (mut expected, mut target, deadline) =
        (describe(source).await, Session::new(&run.cluster.addresses()), now() + PATIENCE);
    expected.1.retain(|acl| acl.permission == Permission::Allow);
    loop {
        let found = describe(&mut target).await;
        if found == expected {
            return;
        }
        ensure!(now() < deadline, "copied metadata", "{TOPIC} has {found:?} instead of {expected:?}");
        target.move_on().await;
    }
}
