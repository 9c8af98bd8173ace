//! Why the tier fails, in words that name the cause and contain no secret.

use std::error::Error as _;

use chronik_core::tier::FormatError;
use thiserror::Error;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TierError {
    #[error("chronik.tier.url is not set on this broker")]
    NoStore,
    #[error("{0}")]
    Settings(String),
    #[error("the bucket does not exist")]
    NoBucket,
    #[error("the store refuses the credentials, or they lack a permission: {0}")]
    Denied(String),
    #[error("the store is not available: {0}")]
    Unavailable(String),
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("the object {0} is damaged: {1}")]
    Damaged(String, FormatError),
}

impl TierError {
    /// Whether an object will not become readable by trying again.
    pub fn is_lost_object(&self) -> bool {
        match self {
            TierError::Damaged(_, FormatError::Newer(_)) => false,
            error => matches!(error, TierError::Missing(_) | TierError::Damaged(..)),
        }
    }

    /// For a request about `key`. The library's text is not used whole: responses repeat the signed request, with its token.
    pub(crate) fn of(error: &object_store::Error, key: &str) -> TierError {
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes.last().map_or_else(|| error.to_string(), ToString::to_string);
        let element = |name: &str| {
            let (_, rest) = cause.split_once(&format!("<{name}>"))?;
            Some(rest.split(['<', '\n']).next()?.trim())
        };
        let status = cause.split_once("status code: ").and_then(|(_, rest)| rest.split(':').next());
        let why = match (status, element("Code")) {
            (_, Some("NoSuchBucket" | "ContainerNotFound")) => return TierError::NoBucket,
            (Some(status), Some(code)) => format!("{status}, {code}"),
            (Some(other), None) | (None, Some(other)) => other.to_string(),
            (None, None) => cause.split(['\n', '"']).next().unwrap_or_default().trim_end().to_string(),
        };
        match error {
            object_store::Error::NotFound { .. } => TierError::Missing(key.to_string()),
            _ if why.starts_with("416") || why.starts_with("Wanted range") => {
                TierError::Damaged(key.to_string(), FormatError::NoFooter)
            }
            _ if why.starts_with("401") || why.starts_with("403") => TierError::Denied(why),
            _ if element("Code") == Some("AuthorizationHeaderMalformed")
                || why.contains("incorrectly configured region") =>
            {
                TierError::Settings("the bucket is in another region than chronik.tier.region".to_string())
            }
            _ => TierError::Unavailable(why),
        }
    }
}
