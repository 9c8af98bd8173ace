//! Users with SCRAM passwords (KIP-554).

use chronik_logic_data::security::users::ScramMechanism;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use kafka_protocol::protocol::StrBytes;

use super::cluster::{Client, Target};
use super::error::{ClientError, check};
use super::retry::first_error;

/// A password as it is sent to the server.
pub struct SaltedPassword {
    pub mechanism: ScramMechanism,
    pub iterations: u32,
    pub salt: Vec<u8>,
    pub salted: Vec<u8>,
}

impl Client {
    /// User, mechanism and iterations of all passwords, sorted.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn users(&mut self) -> Result<Vec<(String, ScramMechanism, i32)>, ClientError> {
        let request = DescribeUserScramCredentialsRequest::default().with_users(None);
        let response = self.call(Target::Controller, &request, |r| r.error_code).await?;
        check(response.error_code, response.error_message.as_deref(), || "list users".to_owned())?;
        let mut users = Vec::new();
        for result in response.results {
            users.extend(result.credential_infos.iter().filter_map(|info| {
                Some((result.user.to_string(), ScramMechanism::of_code(info.mechanism)?, info.iterations))
            }));
        }
        users.sort();
        Ok(users)
    }

    /// Creates a user, or changes its password for one mechanism.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_password(&mut self, user: &str, password: SaltedPassword) -> Result<(), ClientError> {
        let new = ScramCredentialUpsertion::default()
            .with_name(StrBytes::from_string(user.to_owned()))
            .with_mechanism(password.mechanism as i8)
            .with_iterations(password.iterations.try_into().unwrap_or(i32::MAX))
            .with_salt(password.salt.into())
            .with_salted_password(password.salted.into());
        self.alter_user(AlterUserScramCredentialsRequest::default().with_upsertions(vec![new])).await
    }

    /// Deletes a user's password for one mechanism.
    ///
    /// # Errors
    /// [`ClientError`], `RESOURCE_NOT_FOUND` if the user has none for this mechanism.
    pub async fn delete_password(
        &mut self,
        user: &str,
        mechanism: ScramMechanism,
    ) -> Result<(), ClientError> {
        let old = ScramCredentialDeletion::default()
            .with_name(StrBytes::from_string(user.to_owned()))
            .with_mechanism(mechanism as i8);
        self.alter_user(AlterUserScramCredentialsRequest::default().with_deletions(vec![old])).await
    }

    async fn alter_user(&mut self, request: AlterUserScramCredentialsRequest) -> Result<(), ClientError> {
        let (response, was_repeated) = self
            .change(Target::Controller, &request, |r| {
                first_error(r.results.iter().map(|result| result.error_code))
            })
            .await?;
        for result in response.results {
            // An earlier attempt has deleted the password.
            if was_repeated && result.error_code == ResponseError::ResourceNotFound.code() {
                continue;
            }
            check(result.error_code, result.error_message.as_deref(), || {
                format!("change user {}", result.user)
            })?;
        }
        Ok(())
    }
}
