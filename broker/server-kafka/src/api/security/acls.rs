//! DescribeAcls (29), CreateAcls (30) and DeleteAcls (31): list and change the rules of the authorizer (KIP-140).

use std::sync::Arc;

use chronik_logic_controller::ControllerError;
use chronik_logic_controller::security::acls::{create_acls, delete_acls};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::security::acl::{ANY, Acl, Filter, PatternFilter, Permission, ResourceType};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Access, Operation, Resource, standing};
use crate::api::admin::alter_configs::CHANGE_MS;
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve, text};
use crate::broker::Broker;

pub const DESCRIBE: Api = Api { key: ApiKey::DescribeAcls, min: 1, max: 3, serve: Serve::Call(describe) };
pub const CREATE: Api = Api { key: ApiKey::CreateAcls, min: 1, max: 3, serve: Serve::Controller(create) };
pub const DELETE: Api = Api { key: ApiKey::DeleteAcls, min: 1, max: 3, serve: Serve::Controller(delete) };

/// UNKNOWN in Kafka's enumerations.
const UNKNOWN: i8 = 0;

/// The codes of resource type, pattern type, operation and permission.
type Codes = [i8; 4];

/// Like Kafka, closes the connection if a request contains UNKNOWN elements.
fn check_known(codes: Codes) -> Result<Codes, Close> {
    if codes.contains(&UNKNOWN) {
        Err(Close("an ACL contains UNKNOWN elements".to_string()))
    } else {
        Ok(codes)
    }
}

fn admit(request: &Request, access: &Access, operation: Operation) -> Result<(), ControllerError> {
    if standing(request).is_none() {
        return Err(ControllerError::new(ResponseError::SecurityDisabled, "No Authorizer is configured."));
    }
    access.require(operation, Resource::Cluster)
}

/// Whether ACLs are stored although there is no authorizer. They apply again when it is turned back on, so it must be possible
/// to delete them.
pub(crate) fn has_dormant_acls(request: &Request) -> bool {
    standing(request).is_none() && request.broker.metadata.image().acls().iter().next().is_some()
}

fn describe(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeAclsRequest>()?;
    let codes = check_known([
        body.resource_type_filter,
        body.pattern_type_filter,
        body.operation,
        body.permission_type,
    ])?;
    let response = DescribeAclsResponse::default();
    if let Err(e) = admit(&request, &access, Operation::Describe) {
        let (code, why) = request.broker.error_fields(DESCRIBE.key, Err(e));
        return request.reply(&response.with_error_code(code).with_error_message(why));
    }

    let image = request.broker.metadata.image();
    let filter = filter(codes, [body.resource_name_filter, body.principal_filter, body.host_filter]);
    let selected: Vec<&Acl> = filter.iter().flat_map(|filter| image.acls().select(filter)).collect();
    let by_resource = selected.chunk_by(|a, b| {
        (a.resource_type, a.pattern_type, &a.name) == (b.resource_type, b.pattern_type, &b.name)
    });
    request.reply(&response.with_resources(by_resource.filter_map(described).collect()))
}

fn create(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<CreateAclsRequest>()?;
    let mut acls = Vec::new();
    for acl in body.creations {
        let codes =
            check_known([acl.resource_type, acl.resource_pattern_type, acl.operation, acl.permission_type])?;
        acls.push(Acl::from_wire(codes, [&acl.resource_name, &acl.principal, &acl.host]));
    }

    let admitted = admit(&request, &access, Operation::Alter);
    let broker = request.broker.clone();
    request.later(async move {
        let results = change(&broker, admitted, acls, create_acls).await;
        let results =
            results.into_iter().map(|result| match broker.error_fields(CREATE.key, result.flatten()) {
                (0, _) => AclCreationResult::default(),
                (code, why) => AclCreationResult::default().with_error_code(code).with_error_message(why),
            });
        CreateAclsResponse::default().with_results(results.collect())
    })
}

fn delete(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DeleteAclsRequest>()?;
    let mut filters = Vec::new();
    for f in body.filters {
        let codes =
            check_known([f.resource_type_filter, f.pattern_type_filter, f.operation, f.permission_type])?;
        filters.push(filter(codes, [f.resource_name_filter, f.principal_filter, f.host_filter]));
    }

    let admitted =
        if has_dormant_acls(&request) { Ok(()) } else { admit(&request, &access, Operation::Alter) };
    let broker = request.broker.clone();
    request.later(async move {
        let results = change(&broker, admitted, filters, delete_acls).await.into_iter().map(|result| {
            let acls = result.iter().flatten().map(deleted).collect();
            let (code, why) = broker.error_fields(DELETE.key, result.map(drop));
            DeleteAclsFilterResult::default()
                .with_matching_acls(acls)
                .with_error_code(code)
                .with_error_message(why)
        });
        DeleteAclsResponse::default().with_filter_results(results.collect())
    })
}

/// Returns the metadata records for the elements of a request, and a result for each element.
type Decide<T, R> = fn(&MetadataImage, &[T]) -> Result<(Vec<MetadataRecord>, Vec<R>), ControllerError>;

/// Lets the controller decide on the elements that could be parsed. Returns a result for every element.
async fn change<T: Clone + Send + Sync + 'static, R: Send + 'static>(
    broker: &Arc<Broker>,
    admitted: Result<(), ControllerError>,
    parsed: Vec<Option<T>>,
    decide: Decide<T, R>,
) -> Vec<Result<R, ControllerError>> {
    let valid: Arc<[T]> = parsed.iter().flatten().cloned().collect();
    let decided = match admitted {
        Ok(()) => decide_on(broker, valid, decide).await,
        Err(e) => Err(e),
    };
    let mut results = match decided {
        Ok(results) => results.into_iter(),
        Err(e) => return parsed.iter().map(|_| Err(e.clone())).collect(),
    };

    let invalid = || {
        let why = "The resource type, pattern type, operation or permission is not valid in this request.";
        ControllerError::new(ResponseError::InvalidRequest, why)
    };
    parsed.into_iter().map(|element| element.and_then(|_| results.next()).ok_or_else(invalid)).collect()
}

/// Matching many filters against many ACLs takes seconds, for which all other changes would wait. So the decision is
/// prepared before its turn, and is repeated only if the ACLs have changed meanwhile.
async fn decide_on<T: Send + Sync + 'static, R: Send + 'static>(
    broker: &Arc<Broker>,
    elements: Arc<[T]>,
    decide: Decide<T, R>,
) -> Result<Vec<R>, ControllerError> {
    let before = broker.metadata.image();
    let preparation = tokio::task::spawn_blocking({
        let image = before.clone();
        let elements = elements.clone();
        move || decide(&image, &elements)
    });
    let mut prepared = preparation.await.ok();

    let change = broker.change(CHANGE_MS, move |image| {
        let prepared = prepared.take().filter(|_| image.acls() == before.acls());
        match prepared.unwrap_or_else(|| decide(image, &elements)) {
            Ok((records, results)) => (records, Ok(results)),
            Err(e) => (Vec::new(), Err(e)),
        }
    });
    change.await?
}

fn filter(
    [resource_type, pattern, operation, permission]: Codes,
    texts: [Option<StrBytes>; 3],
) -> Option<Filter> {
    let [name, principal, host] = texts.map(|text| text.map(|text| text.to_string()));
    Some(Filter {
        resource_type: if resource_type == ANY {
            None
        } else {
            Some(ResourceType::from_wire(resource_type)?)
        },
        name,
        pattern: PatternFilter::from_wire(pattern)?,
        principal,
        host,
        operation: if operation == ANY { None } else { Some(Operation::from_wire(operation)?) },
        permission: if permission == ANY { None } else { Some(Permission::from_wire(permission)?) },
    })
}

/// Describes the ACLs of one resource pattern.
fn described(acls: &[&Acl]) -> Option<DescribeAclsResource> {
    let entries = acls.iter().map(|acl| {
        AclDescription::default()
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host))
            .with_operation(acl.operation as i8)
            .with_permission_type(acl.permission as i8)
    });
    acls.first().map(|first| {
        DescribeAclsResource::default()
            .with_resource_type(first.resource_type as i8)
            .with_resource_name(text(&first.name))
            .with_pattern_type(first.pattern_type as i8)
            .with_acls(entries.collect())
    })
}

fn deleted(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type as i8)
        .with_resource_name(text(&acl.name))
        .with_pattern_type(acl.pattern_type as i8)
        .with_principal(text(&acl.principal))
        .with_host(text(&acl.host))
        .with_operation(acl.operation as i8)
        .with_permission_type(acl.permission as i8)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_acls_request::AclCreation;
    use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;

    use super::*;
    use crate::api::testing::Fixture;

    #[tokio::test]
    async fn there_is_no_authorizer_in_any_version() {
        let fixture = Fixture::new().await;
        let describe = DescribeAclsRequest::default()
            .with_resource_type_filter(1)
            .with_operation(1)
            .with_permission_type(1);
        let acl = AclCreation::default().with_resource_type(2).with_operation(3).with_permission_type(3);
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(1)
            .with_operation(1)
            .with_permission_type(1);
        for version in 1..=3 {
            let response: DescribeAclsResponse = fixture.call(version, &describe).await;
            assert_eq!((response.error_code, response.resources.len()), (54, 0));
            assert_eq!(response.error_message.as_deref(), Some("No Authorizer is configured."));
            let request = CreateAclsRequest::default().with_creations(vec![acl.clone(); 2]);
            let response: CreateAclsResponse = fixture.call(version, &request).await;
            assert_eq!(response.results.iter().map(|r| r.error_code).collect::<Vec<_>>(), [54, 54]);
            let request = DeleteAclsRequest::default().with_filters(vec![filter.clone()]);
            let response: DeleteAclsResponse = fixture.call(version, &request).await;
            assert_eq!(response.filter_results.iter().map(|r| r.error_code).collect::<Vec<_>>(), [54]);
        }
    }

    #[tokio::test]
    async fn stored_acls_can_be_deleted_without_an_authorizer() {
        let fixture = Fixture::new().await;
        let acl = Acl::from_wire([2, 3, 3, 3], ["orders", "User:app", "*"]).unwrap();
        let metadata = &fixture.broker.metadata;
        metadata.change(|image| create_acls(image, std::slice::from_ref(&acl))).await.unwrap();

        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(1)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(1)
            .with_principal_filter(Some(text("User:app")))
            .with_host_filter(None)
            .with_operation(1)
            .with_permission_type(1);
        let response: DeleteAclsResponse =
            fixture.call(3, &DeleteAclsRequest::default().with_filters(vec![filter])).await;
        assert_eq!(
            (response.filter_results[0].error_code, response.filter_results[0].matching_acls.len()),
            (0, 1)
        );
        assert!(!metadata.image().acls().contains(&acl));
    }

    #[tokio::test]
    async fn unknown_elements_close_the_connection() {
        let fixture = Fixture::new().await;
        let describe = fixture.start(3, &DescribeAclsRequest::default()).await;
        assert!(describe.is_err(), "{describe:?}");
        let creations = vec![AclCreation::default()];
        let create = fixture.start(3, &CreateAclsRequest::default().with_creations(creations)).await;
        assert!(create.is_err(), "{create:?}");
        let filters = vec![DeleteAclsFilter::default()];
        let delete = fixture.start(3, &DeleteAclsRequest::default().with_filters(filters)).await;
        assert!(delete.is_err(), "{delete:?}");
    }
}
