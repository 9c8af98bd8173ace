//! The calls that manage links.

use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::{LinkStatus, Selection};
use reqwest::{Method, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use super::{Admin, AdminError};

pub struct Links(Admin);

impl Links {
    pub fn new(admin: Admin) -> Links {
        Links(admin.for_surveys())
    }

    pub async fn find(&self, name: &str) -> Result<Option<LinkStatus>, AdminError> {
        match self.call(Method::GET, name, String::new()).await {
            Err(AdminError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            other => other,
        }
    }

    pub async fn put(&self, name: &str, spec: &LinkSpec) -> Result<LinkStatus, AdminError> {
        self.call(Method::PUT, name, json!(spec).to_string()).await
    }

    /// `verb`: pause, resume or promote.
    pub async fn change(
        &self,
        name: &str,
        verb: &str,
        selection: &Selection,
    ) -> Result<LinkStatus, AdminError> {
        self.call(Method::POST, &format!("{name}/{verb}"), json!(selection).to_string()).await
    }

    pub async fn delete(&self, name: &str, with_topics: bool) -> Result<(), AdminError> {
        self.call::<IgnoredAny>(Method::DELETE, &format!("{name}?topics={with_topics}"), String::new())
            .await
            .map(drop)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        rest: &str,
        body: String,
    ) -> Result<T, AdminError> {
        self.0.call("link", method, &format!("/v1/links/{rest}"), body, &[StatusCode::OK]).await
    }
}
