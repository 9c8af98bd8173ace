//! DescribeUserScramCredentials (50): the users, with their mechanisms and iterations.

use std::collections::BTreeMap;

use chronik_logic_controller::ControllerError;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::security::users::ScramMechanism;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::DescribeUserScramCredentials, min: 0, max: 0, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeUserScramCredentialsRequest>()?;
    if let Err(e) = access.require(Operation::Describe, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        let result = DescribeUserScramCredentialsResult::default()
            .with_error_code(code)
            .with_error_message(message.clone());
        let results = vec![result; body.users.map_or(0, |users| users.len())];
        let response = DescribeUserScramCredentialsResponse::default().with_results(results);
        return request.reply(&response.with_error_code(code).with_error_message(message));
    }

    // How often each user is named. A request that names none asks for all.
    let mut times: BTreeMap<StrBytes, usize> = BTreeMap::new();
    for user in body.users.into_iter().flatten() {
        *times.entry(user.name).or_default() += 1;
    }
    let image = request.broker.metadata.image();
    if times.is_empty() {
        times.extend(image.users().iter().map(|(user, ..)| (text(user), 1)));
    }

    let results = times.into_iter().map(|(user, times)| match credentials(&image, &user, times) {
        Ok(infos) => {
            DescribeUserScramCredentialsResult::default().with_user(user).with_credential_infos(infos)
        }
        Err(e) => {
            let (code, message) = request.broker.error_fields(API.key, Err(e));
            DescribeUserScramCredentialsResult::default()
                .with_user(user)
                .with_error_code(code)
                .with_error_message(message)
        }
    });
    let results = results.collect();
    request.reply(&DescribeUserScramCredentialsResponse::default().with_results(results))
}

/// The mechanisms and iterations of a user that the request names so many `times`.
fn credentials(
    image: &MetadataImage,
    user: &str,
    times: usize,
) -> Result<Vec<CredentialInfo>, ControllerError> {
    if times > 1 {
        let why =
            format!("Cannot describe SCRAM credentials for the same user twice in a single request: {user}");
        return Err(ControllerError::new(ResponseError::DuplicateResource, why));
    }

    let infos = ScramMechanism::ALL.into_iter().filter_map(|mechanism| {
        let iterations = image.users().get(user, mechanism)?.iterations;
        Some(CredentialInfo::default().with_mechanism(mechanism as i8).with_iterations(iterations as i32))
    });
    let infos: Vec<_> = infos.collect();
    if infos.is_empty() {
        let why = format!("Attempt to describe a user credential that does not exist: {user}");
        return Err(ControllerError::new(ResponseError::ResourceNotFound, why));
    }
    Ok(infos)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::testing::Fixture;
    use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;

    #[tokio::test]
    async fn there_are_no_credentials() {
        let fixture = Fixture::new().await;
        let user = |name: &str| UserName::default().with_name(text(name));
        for (users, expected) in [
            (None, vec![]),
            (Some(vec![]), vec![]),
            (Some(vec![user("b"), user("a"), user("b")]), vec![("a", 91), ("b", 92)]),
        ] {
            let request = DescribeUserScramCredentialsRequest::default().with_users(users);
            let response: DescribeUserScramCredentialsResponse = fixture.call(0, &request).await;
            let results: Vec<(&str, i16)> =
                response.results.iter().map(|r| (r.user.as_str(), r.error_code)).collect();
            assert_eq!((response.error_code, results), (0, expected));
        }
    }
}
