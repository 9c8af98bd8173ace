//! Turns CreateAcls and DeleteAcls requests into metadata records.

use std::collections::BTreeSet;

use chronik_logic_data::controller_error::ControllerError;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::security::acl::Permission;
use chronik_logic_data::security::acl::{Acl, CLUSTER_NAME, Filter, Hosts, ResourceType};
use kafka_protocol::error::ResponseError;

/// The most ACLs that one request may change, as in Kafka.
const RULES_MAX: usize = 10_000;
/// The most bytes of names, principals and hosts in one request. This limits the size of entries in the metadata log.
const TEXT_BYTES_MAX: usize = 2 << 20;

/// The records, and a result for each element of the request.
type Decided<T> = Result<(Vec<MetadataRecord>, Vec<T>), ControllerError>;

/// Creates all valid ACLs atomically. An ACL that already exists is not an error.
///
/// # Errors
/// If there are too many.
pub fn create_acls(image: &MetadataImage, acls: &[Acl]) -> Decided<Result<(), ControllerError>> {
    check_size(acls.len(), acls.iter().map(text_bytes).sum())?;
    let results: Vec<_> = acls.iter().map(check).collect();
    let new = acls.iter().zip(&results).filter(|(acl, valid)| valid.is_ok() && !image.acls().contains(acl));
    let records =
        distinct(new.map(|(acl, _)| acl)).map(|acl| MetadataRecord::Acl { acl, exists: true }).collect();
    Ok((records, results))
}

/// Atomically deletes the ACLs that the filters select, and returns them for each filter.
///
/// # Errors
/// If there are too many.
pub fn delete_acls(image: &MetadataImage, filters: &[Filter]) -> Decided<Vec<Acl>> {
    let mut count = 0;
    let mut bytes = 0;
    let mut take = |acl: &Acl| {
        count += 1;
        bytes += text_bytes(acl);
        check_size(count, bytes).map(|()| acl.clone())
    };
    let selected = filters.iter().map(|filter| image.acls().select(filter).map(&mut take).collect());
    let selected: Vec<Vec<Acl>> = selected.collect::<Result<_, ControllerError>>()?;
    let records =
        distinct(selected.iter().flatten()).map(|acl| MetadataRecord::Acl { acl, exists: false }).collect();
    Ok((records, selected))
}

fn distinct<'a>(acls: impl Iterator<Item = &'a Acl>) -> impl Iterator<Item = Acl> {
    let distinct: BTreeSet<&Acl> = acls.collect();
    distinct.into_iter().cloned()
}

fn text_bytes(acl: &Acl) -> usize {
    acl.name.len() + acl.principal.len() + acl.host.len()
}

fn check_size(count: usize, bytes: usize) -> Result<(), ControllerError> {
    if count <= RULES_MAX && bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let why = format!(
        "One request can change at most {RULES_MAX} ACLs with {TEXT_BYTES_MAX} bytes of text. Nothing was changed; \
         use several requests."
    );
    Err(ControllerError::new(ResponseError::InvalidRequest, why))
}

fn check(acl: &Acl) -> Result<(), ControllerError> {
    let why = if acl.resource_type == ResourceType::Cluster && acl.name != CLUSTER_NAME {
        format!("In ACLs, the cluster is named {CLUSTER_NAME}.")
    } else if acl.name.is_empty() {
        "The resource has no name. Use * for all resources of a type.".to_string()
    } else if !acl.principal.contains(':') {
        "The principal has no type. Write it as User:NAME.".to_string()
    } else if acl.host.contains('/') && Hosts::parse(&acl.host).is_none() {
        // Like Kafka, accepts any other host in an ACL that allows, although only addresses ever match.
        "The host is not a valid network. Write it like 10.0.0.0/8 or 2001:db8::/32.".to_string()
    } else if acl.permission == Permission::Deny && Hosts::parse(&acl.host).is_none() {
        "This ACL would deny nothing: its host must be an IP address, a network or *.".to_string()
    } else if acl.permission == Permission::Deny && !acl.principal.starts_with("User:") {
        "This ACL would deny nothing: there are no roles or groups, so its principal must be User:NAME."
            .to_string()
    } else {
        return Ok(());
    };
    Err(ControllerError::new(ResponseError::InvalidRequest, why))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::testing::{apply, founded};
    use chronik_logic_data::security::acl::PatternType::{Literal, Prefixed};
    use chronik_logic_data::security::acl::{Acls, Operation, PatternFilter, PatternType};

    use super::*;

    fn reading(pattern_type: PatternType, name: &str) -> Acl {
        let (name, principal, host) = (name.into(), "User:a".into(), "*".into());
        let (operation, permission) = (Operation::Read, Permission::Allow);
        Acl { resource_type: ResourceType::Topic, name, pattern_type, principal, host, operation, permission }
    }

    #[test]
    fn valid_rules_are_created_once_and_deleted_by_filters() {
        let image = founded();
        let good = [(Literal, "*"), (Literal, "ab"), (Prefixed, "a")].map(|(p, name)| reading(p, name));
        let bad = [
            Acl { name: String::new(), ..good[0].clone() },
            Acl { principal: "a".into(), ..good[0].clone() },
            Acl { host: "10.0.0.0/33".into(), ..good[0].clone() },
            Acl { resource_type: ResourceType::Cluster, ..good[0].clone() },
        ];
        let (records, results) = create_acls(&image, &[&good[..], &good, &bad].concat()).unwrap();
        assert!(
            records.len() == 3
                && results[..6].iter().all(Result::is_ok)
                && results[6..].iter().all(Result::is_err)
        );
        let image = apply(&image, &records);
        assert_eq!(create_acls(&image, &good).unwrap().0, []);
        let filters = [PatternFilter::Match, PatternFilter::Any, PatternFilter::Only(Prefixed)]
            .map(|pattern| Filter { name: Some("ab".into()), pattern, ..Filter::default() });
        let (records, deleted) = delete_acls(&image, &filters).unwrap();
        assert_eq!(deleted, [&good[..], &good[1..2], &[]]);
        assert_eq!(apply(&image, &records).acls(), &Acls::default());
        assert!(create_acls(&image, &vec![good[0].clone(); 10_001]).is_err());
        assert!(delete_acls(&image, &vec![Filter::default(); 3_334]).is_err());
    }

    #[test]
    fn a_denial_that_can_match_no_client_is_refused() {
        for (principal, host) in [("User:a", "app.example"), ("RedpandaRole:a", "*")] {
            let acl = Acl { principal: principal.into(), host: host.into(), ..reading(Literal, "t") };
            assert_eq!(check(&acl), Ok(()));
            assert!(
                check(&Acl { permission: Permission::Deny, ..acl })
                    .unwrap_err()
                    .message
                    .contains("deny nothing")
            );
        }
    }
}
