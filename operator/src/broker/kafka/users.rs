//! Reads and changes the passwords, access rules and quotas of one user.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use aws_lc_rs::{digest, pbkdf2};
use chronik_client::{ResponseError, SaltedPassword};
use chronik_logic_data::security::acl::{Acl, Filter, PatternFilter};
use chronik_logic_data::security::quota::{Entity, Kind};
use chronik_logic_data::security::users::{self, ScramMechanism};

use super::{CHANGE_TIMEOUT, Kafka, KafkaError, READ_TIMEOUT, call};

/// The SCRAM iterations: the default of Kafka's and Chronik's tools.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(*users::ITERATIONS.start()).unwrap();

/// The passwords, ACLs and quotas that the brokers store for a user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Account {
    pub passwords: BTreeSet<ScramMechanism>,
    /// `None`: the brokers have no authorizer.
    pub acls: Option<BTreeSet<Acl>>,
    pub quotas: BTreeMap<Kind, f64>,
}

/// The principal of a user, as it appears in ACLs.
pub fn principal(user: &str) -> String {
    format!("User:{user}")
}

impl Kafka {
    /// Reads a user's account. It excludes the ACLs for `User:*`, and the quotas for single client ids.
    pub async fn account(&mut self, user: &str) -> Result<Account, KafkaError> {
        let Kafka { client, metrics, .. } = self;
        let filter = Filter { principal: Some(principal(user)), ..Filter::default() };
        let entity = Entity::of_user(user);
        let all = if_served(call(metrics, "describe_users", READ_TIMEOUT, client.users()).await)?;
        let acls = if_served(call(metrics, "describe_acls", READ_TIMEOUT, client.acls(&filter)).await)?;
        let quotas =
            if_served(call(metrics, "describe_quotas", READ_TIMEOUT, client.quotas_of(&entity)).await)?;

        let own = all.into_iter().flatten().filter(|(name, ..)| name == user);
        Ok(Account {
            passwords: own.map(|(_, mechanism, _)| mechanism).collect(),
            acls: acls.map(BTreeSet::from_iter),
            quotas: quotas.unwrap_or_default(),
        })
    }

    /// Creates or replaces a password. Only its hash is sent.
    pub async fn set_password(
        &mut self,
        user: &str,
        mechanism: ScramMechanism,
        password: &str,
        salt: Vec<u8>,
    ) -> Result<(), KafkaError> {
        let (algorithm, bytes) = match mechanism {
            ScramMechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            ScramMechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; bytes];
        pbkdf2::derive(algorithm, ITERATIONS, &salt, password.as_bytes(), &mut salted);

        let password = SaltedPassword { mechanism, iterations: ITERATIONS.get(), salt, salted };
        call(&self.metrics, "alter_users", CHANGE_TIMEOUT, self.client.set_password(user, password)).await
    }

    /// Deletes a password. Succeeds if there is none.
    pub async fn delete_password(&mut self, user: &str, mechanism: ScramMechanism) -> Result<(), KafkaError> {
        let work = self.client.delete_password(user, mechanism);
        match call(&self.metrics, "alter_users", CHANGE_TIMEOUT, work).await {
            Err(error) if error.is(ResponseError::ResourceNotFound) => Ok(()),
            other => other,
        }
    }

    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<(), KafkaError> {
        call(&self.metrics, "create_acls", CHANGE_TIMEOUT, self.client.create_acls(acls)).await
    }

    /// Deletes exactly these rules, together.
    pub async fn delete_acls(&mut self, acls: &[Acl]) -> Result<(), KafkaError> {
        let exactly = |acl: Acl| Filter {
            resource_type: Some(acl.resource_type),
            name: Some(acl.name),
            pattern: PatternFilter::Only(acl.pattern_type),
            principal: Some(acl.principal),
            host: Some(acl.host),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        };
        let filters: Vec<Filter> = acls.iter().cloned().map(exactly).collect();
        call(&self.metrics, "delete_acls", CHANGE_TIMEOUT, self.client.delete_acls(&filters)).await.map(drop)
    }

    /// Deletes the user's ACLs on brokers without an authorizer, which do not list them.
    pub async fn delete_dormant_acls(&mut self, user: &str) -> Result<Vec<Acl>, KafkaError> {
        let filter = [Filter { principal: Some(principal(user)), ..Filter::default() }];
        let deleted =
            call(&self.metrics, "delete_acls", CHANGE_TIMEOUT, self.client.delete_acls(&filter)).await;
        if_served(deleted).map(Option::unwrap_or_default)
    }

    /// Sets (`Some`) or removes (`None`) quotas, all or none.
    pub async fn alter_quotas(
        &mut self,
        user: &str,
        changes: &[(Kind, Option<f64>)],
    ) -> Result<(), KafkaError> {
        let entity = Entity::of_user(user);
        call(&self.metrics, "alter_quotas", CHANGE_TIMEOUT, self.client.alter_quotas(&entity, changes)).await
    }
}

/// `None` if the brokers are too old for a request, or have it switched off.
fn if_served<T>(answer: Result<T, KafkaError>) -> Result<Option<T>, KafkaError> {
    match answer {
        Err(e) if e.is(ResponseError::SecurityDisabled) || e.is(ResponseError::UnsupportedVersion) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}
