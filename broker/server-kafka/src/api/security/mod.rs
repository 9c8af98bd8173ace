//! SASL, users, ACLs and quotas.

pub(super) mod acls;
pub(super) mod alter_client_quotas;
pub(super) mod alter_user_scram_credentials;
pub(super) mod describe_client_quotas;
pub(super) mod describe_user_scram_credentials;
pub(super) mod sasl;
