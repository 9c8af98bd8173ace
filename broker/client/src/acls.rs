//! Lists, creates and deletes access rules (KIP-140).

use chronik_logic_data::security::acl::{ANY, Acl, Filter};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use super::cluster::{Client, Target};
use super::error::{ClientError, Refusal, check};
use super::retry::{first_error, unless_refused};

impl Client {
    /// The rules that a filter selects.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn acls(&mut self, filter: &Filter) -> Result<Vec<Acl>, ClientError> {
        let filter = encoded(filter);
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(filter.resource_type_filter)
            .with_resource_name_filter(filter.resource_name_filter)
            .with_pattern_type_filter(filter.pattern_type_filter)
            .with_principal_filter(filter.principal_filter)
            .with_host_filter(filter.host_filter)
            .with_operation(filter.operation)
            .with_permission_type(filter.permission_type);
        // Other brokers may not have the latest changes yet.
        let response = self.call(Target::Controller, &request, |r| r.error_code).await?;
        check(response.error_code, response.error_message.as_deref(), || "list ACLs".to_owned())?;
        let all = response.resources.iter().flat_map(|r| {
            r.acls.iter().map(|a| {
                decoded(
                    [r.resource_type, r.pattern_type, a.operation, a.permission_type],
                    [&r.resource_name, &a.principal, &a.host],
                )
            })
        });
        all.collect()
    }

    /// Creates rules. One that exists is no error.
    ///
    /// # Errors
    /// [`ClientError`], with the first rule that the server has rejected. Others may have been created.
    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<(), ClientError> {
        let creations = acls.iter().map(|acl| {
            AclCreation::default()
                .with_resource_type(acl.resource_type as i8)
                .with_resource_name(acl.name.clone().into())
                .with_resource_pattern_type(acl.pattern_type as i8)
                .with_principal(acl.principal.clone().into())
                .with_host(acl.host.clone().into())
                .with_operation(acl.operation as i8)
                .with_permission_type(acl.permission as i8)
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());

        let response = self
            .call(Target::Controller, &request, |r| {
                first_error(r.results.iter().map(|result| result.error_code))
            })
            .await?;
        for (result, acl) in response.results.iter().zip(acls) {
            let what = || format!("create an ACL for {} on {}", acl.principal, acl.name);
            check(result.error_code, result.error_message.as_deref(), what)?;
        }
        Ok(())
    }

    /// Deletes the rules that the filters select, and returns them.
    ///
    /// # Errors
    /// [`ClientError`], with the first error of the server. Other rules may have been deleted.
    pub async fn delete_acls(&mut self, filters: &[Filter]) -> Result<Vec<Acl>, ClientError> {
        let request = DeleteAclsRequest::default().with_filters(filters.iter().map(encoded).collect());
        let what = || "delete ACLs".to_owned();

        // If the request has to be repeated, only this list tells what the first attempt has deleted.
        let mut before = Vec::new();
        if self.has_retries() {
            for filter in filters {
                before.extend(unless_refused(self.acls(filter).await)?.unwrap_or_default());
            }
        }

        let (response, was_repeated) = self
            .change(Target::Controller, &request, |r| {
                first_error(r.filter_results.iter().map(|result| result.error_code))
            })
            .await?;

        let mut deleted = Vec::new();
        for result in response.filter_results {
            check(result.error_code, result.error_message.as_deref(), what)?;
            for acl in result.matching_acls {
                check(acl.error_code, acl.error_message.as_deref(), what)?;
                let codes = [acl.resource_type, acl.pattern_type, acl.operation, acl.permission_type];
                deleted.push(decoded(codes, [&acl.resource_name, &acl.principal, &acl.host])?);
            }
        }

        if was_repeated {
            // The response lacks those that an earlier attempt has deleted.
            deleted.extend(before);
            deleted.sort();
            deleted.dedup();
        }
        Ok(deleted)
    }
}

fn encoded(filter: &Filter) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(filter.resource_type.map_or(ANY, |value| value as i8))
        .with_resource_name_filter(filter.name.clone().map(Into::into))
        .with_pattern_type_filter(filter.pattern.code())
        .with_principal_filter(filter.principal.clone().map(Into::into))
        .with_host_filter(filter.host.clone().map(Into::into))
        .with_operation(filter.operation.map_or(ANY, |value| value as i8))
        .with_permission_type(filter.permission.map_or(ANY, |value| value as i8))
}

fn decoded(codes: [i8; 4], texts: [&str; 3]) -> Result<Acl, ClientError> {
    let unknown = || Refusal {
        what: format!("read an ACL on {}", texts[0]),
        code: ResponseError::UnsupportedVersion.code(),
        message: Some(format!("this client does not know one of the codes {codes:?}")),
    };
    Ok(Acl::from_wire(codes, texts).ok_or_else(unknown)?)
}
