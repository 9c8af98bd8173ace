//! Why the tier fails, in words that name the cause and contain no secret.

use std::error::Error as _;
use std::io;

use chronik_logic_data::tier::FormatError;
use thiserror::Error;

/// Statuses and codes that the services document as worth a retry. All others below 500 need an administrator.
const RETRIABLE: [&str; 14] = [
    "408",
    "429",
    "499",
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "ConditionalRequestConflict",
    "PendingCopyOperation",
    "ThrottlingException",
    "KMS.ThrottlingException",
];
const DENIED: [&str; 6] =
    ["401", "403", "AccessDenied", "ExpiredToken", "InvalidToken", "TokenRefreshRequired"];
/// Codes that come with status 403, but have nothing to do with credentials.
const FORBIDDEN: [&str; 3] = ["InvalidObjectState", "RequestTimeTooSkewed", "RetentionPolicyNotMet"];
const MESSAGE_CHARS_MAX: usize = 200;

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
    /// Waiting does not help.
    #[error("the store rejects the request: {0}")]
    Rejected(String),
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

    /// Classifies the error of a request about `key`. The library's text is not used whole: responses repeat
    /// the signed request, with its token.
    pub(crate) fn of(error: &object_store::Error, key: &str) -> TierError {
        let causes = || std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes().last().map_or_else(|| error.to_string(), ToString::to_string);
        let response = Response::within(&cause);
        let first_line = || cause.split(['\n', '"']).next().unwrap_or_default().trim_end().to_string();
        let why = response.text().unwrap_or_else(first_line);

        let is_refused_by_directory =
            causes().filter_map(|cause| cause.downcast_ref()).any(needs_administrator);

        // The order matters: a missing bucket is also "not found", and most errors below are also rejections.
        match error {
            _ if response.is_any(&["NoSuchBucket", "ContainerNotFound"]) => TierError::NoBucket,
            object_store::Error::NotFound { .. } => TierError::Missing(key.to_string()),
            _ if response.is_any(&["416"]) || why.starts_with("Wanted range") => {
                TierError::Damaged(key.to_string(), FormatError::NoFooter)
            }
            _ if response.is_any(&DENIED) && !response.is_any(&FORBIDDEN) => TierError::Denied(why),
            _ if response.is_any(&["AuthorizationHeaderMalformed", "IllegalLocationConstraintException"])
                || why.contains("incorrectly configured region") =>
            {
                TierError::Settings("the bucket is in another region than chronik.tier.region".to_string())
            }
            _ if why.starts_with("invalid peer certificate") => TierError::Settings(format!(
                "the store's certificate is not trusted (chronik.tier.ca.file): {why}"
            )),
            _ if response.is_rejection() || is_refused_by_directory => TierError::Rejected(why),
            _ => TierError::Unavailable(why),
        }
    }
}

/// Whether waiting does not help against this error of a directory.
fn needs_administrator(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | StorageFull | QuotaExceeded | Unsupported)
}

/// The service's error response, parsed from the library's error text.
struct Response<'a> {
    /// With its reason, as in `403 Forbidden`.
    status: Option<&'a str>,
    code: Option<&'a str>,
    message: Option<&'a str>,
}

impl<'a> Response<'a> {
    fn within(text: &'a str) -> Response<'a> {
        let element =
            |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next()?.trim());
        let status = text.split_once("status code: ").and_then(|(_, rest)| rest.split(':').next());
        // One key of a bulk deletion. Azure gives a status as the code.
        match text.strip_suffix(')').and_then(|text| text.rsplit_once(" (code: ")) {
            Some((before, code)) => Response {
                status,
                code: Some(code),
                message: before.split_once(": ").map(|(_, message)| message),
            },
            None => Response { status, code: element("Code"), message: element("Message") },
        }
    }

    fn is_any(&self, statuses_and_codes: &[&str]) -> bool {
        self.status
            .and_then(|status| status.get(..3))
            .iter()
            .chain(&self.code)
            .any(|found| statuses_and_codes.contains(found))
    }

    fn is_rejection(&self) -> bool {
        let is_client_error = self.status.or(self.code).is_some_and(|status| !status.starts_with('5'));
        is_client_error && !self.is_any(&RETRIABLE) || self.is_any(&["501", "507"])
    }

    fn text(&self) -> Option<String> {
        let text = self.status.into_iter().chain(self.code).collect::<Vec<_>>().join(", ");
        let message = self
            .message
            .filter(|message| !message.is_empty())
            .map(|message| format!(" ({message:.MESSAGE_CHARS_MAX$})"));
        (!text.is_empty()).then(|| text + &message.unwrap_or_default())
    }
}
