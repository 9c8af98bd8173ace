//! Users with SCRAM passwords (KIP-554).

use chronik_core::security::users::ScramMechanism;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use kafka_protocol::protocol::StrBytes;

use super::cluster::Client;
use super::error::{ClientError, check};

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
        let response =
            self.call_controller(&DescribeUserScramCredentialsRequest::default().with_users(None)).await?;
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
        for result in self.call_controller(&request).await?.results {
            check(result.error_code, result.error_message.as_deref(), || {
                format!("change user {}", result.user)
            })?;
        }
        Ok(())
    }
}
