//! Subscriptions by regular expression. They have the syntax of RE2, as in Kafka.

use std::collections::BTreeSet;

use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::pattern;
use chronik_logic_data::security::acl::{Operation, Resource, Subject};
use kafka_protocol::protocol::StrBytes;

/// The topics that match, and that the client may describe. Invalid expressions match nothing, but are
/// never accepted in the first place.
pub(super) fn matching(
    expression: &str,
    image: &MetadataImage,
    subject: Option<&Subject>,
) -> BTreeSet<StrBytes> {
    let Ok(regex) = pattern::compile_re2(expression) else { return BTreeSet::new() };
    let names = image.topics().map(|topic| &topic.name).filter(|name| regex.is_match(name));
    let is_visible = |name: &str| {
        subject.is_none_or(|s| image.acls().allows(s, Operation::Describe, Resource::Topic(name)))
    };
    names.filter(|name| is_visible(name)).map(|name| StrBytes::from_string(name.to_string())).collect()
}
