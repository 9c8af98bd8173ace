//! SASL on one connection: the handshake, the messages of the mechanism, and re-authentication (KIP-368).
//!
//! Until a client has authenticated, all its frames are handled here. They are few and small, and are not charged to
//! the request budget.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_common::audit::{Actor, Event, Kind, Outcome};
use chronik_common::logging::LineLimit;
use chronik_config::sasl::{AuthError, AuthenticatedUser, Exchange, Sasl};
use chronik_protocol::wire::guard;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};

use crate::api::{self, Close, Frame, Reply, Request, RequestHead, RequestPermit};
use crate::broker::{Broker, ConnectionInfo};

/// The time limit of the first authentication. Re-authentication has none, because its responses may wait behind those
/// of long requests.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The most ApiVersions requests before the handshake. Clients need two if they try a version that is too new, and some send more.
const API_VERSIONS_MAX: u8 = 8;
/// The APIs whose bodies are decoded before authentication. The bodies of other requests are not even looked at.
const DECODED: [ApiKey; 3] = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
/// The longest session lifetime. It keeps time calculations from overflowing, also in clients.
const SESSION_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// SASL users cannot have names with this prefix. The operator is a super user by its certificate, and a token issuer
/// must not be able to give out the operator's name.
const RESERVED_PREFIX: &str = "chronik:";

static FAILURES: LineLimit = LineLimit::new();

/// Logs and counts a failure, after which the connection is closed.
pub fn log_failure(broker: &Broker, conn: &ConnectionInfo, why: &str) {
    broker.metrics.network.authentication_failures.inc();
    let (from, listener) = (conn.peer.ip().to_canonical(), &conn.listener);
    broker.audit.record(|| {
        let uses_sasl = broker.config.authentication.sasl.contains_key(&**listener);
        let principal = conn.authenticated.get().map(|user| format!("User:{user}"));
        let actor = Actor { principal, ..Actor::at(from, listener) };
        Event::new(Kind::Authentication, actor, if uses_sasl { "SASL" } else { "TLS" })
            .ended(Outcome::Failed, why)
    });
    if let Some(line) =
        FAILURES.admit(|| format!("authentication failed: {why} from={from} listener={listener:?}"))
    {
        tracing::info!("{line}");
    }
}

/// Returns only if the client has not authenticated in time.
pub async fn timed_out(broker: &Broker, conn: &ConnectionInfo) {
    Box::pin(tokio::time::sleep(TIME_LIMIT)).await;
    if conn.authenticated.get().is_some() {
        return std::future::pending().await;
    }
    log_failure(broker, conn, &format!("not finished within {TIME_LIMIT:?}"));
}

enum State<'a> {
    New {
        api_versions: u8,
    },
    /// After version 0 of the handshake, the messages are bare frames, not requests.
    Exchanging {
        exchange: Exchange<'a>,
        is_bare: bool,
    },
    Authenticated {
        mechanism: &'a str,
        until: Option<Instant>,
    },
}

/// Why a message of the mechanism has ended the authentication.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("a SASL message arrived without a SaslHandshake request")]
    NoHandshake,
    #[error("{mechanism}: {cause}")]
    Rejected { mechanism: String, cause: AuthError },
    #[error("the user name {0:?} is reserved, like all names that begin with {prefix:?}", prefix = RESERVED_PREFIX)]
    ReservedName(String),
    #[error("a connection of user {first:?} cannot re-authenticate as {user:?}")]
    UserChanged { first: String, user: String },
}

/// A failed authentication: the reason for the log, and the last response.
struct Failure {
    why: String,
    response: Reply,
}

impl From<String> for Failure {
    fn from(why: String) -> Failure {
        Failure { why, response: Reply::None }
    }
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Failure {
        error.to_string().into()
    }
}

impl From<Close> for Failure {
    fn from(Close(why): Close) -> Failure {
        why.into()
    }
}

/// The SASL state of one connection.
pub struct Session<'a> {
    sasl: &'a Sasl,
    broker: &'a Arc<Broker>,
    conn: &'a Arc<ConnectionInfo>,
    state: State<'a>,
}

impl<'a> Session<'a> {
    /// `None` on a listener without SASL.
    pub fn new(broker: &'a Arc<Broker>, conn: &'a Arc<ConnectionInfo>) -> Option<Session<'a>> {
        let sasl = broker.config.authentication.sasl.get(&*conn.listener)?;
        Some(Session { sasl, broker, conn, state: State::New { api_versions: 0 } })
    }

    /// The limit for frames, as long as the client is not authenticated.
    pub fn frame_bytes_max(&self) -> Option<usize> {
        (!matches!(self.state, State::Authenticated { .. })).then_some(self.sasl.frame_bytes_max)
    }

    /// Whether a frame is served as on a listener without SASL. Otherwise it goes to [`Session::answer`].
    pub fn admits(&self, frame: &[u8], received: Instant) -> bool {
        matches!(self.state, State::Authenticated { until, .. } if until.is_none_or(|until| received < until))
            && !frame.starts_with(&(ApiKey::SaslHandshake as i16).to_be_bytes())
    }

    /// Handles a frame of the authentication.
    ///
    /// # Errors
    /// The last response, before the connection is closed. The failure has been logged.
    pub async fn answer(&mut self, frame: Bytes) -> Result<Reply, Reply> {
        let started = Instant::now();
        let Failure { why, response } = match self.advance(frame, started).await {
            Ok(reply) => return Ok(reply),
            Err(failure) => failure,
        };
        // The delay counts from the start, so that the timing does not reveal which check has failed.
        tokio::time::sleep_until((started + self.sasl.failure_delay).into()).await;
        log_failure(self.broker, self.conn, &why);
        Err(response)
    }

    async fn advance(&mut self, frame: Bytes, received: Instant) -> Result<Reply, Failure> {
        if let State::Exchanging { is_bare: true, .. } = self.state {
            let (answer, _) = self.step(&frame).await?;
            let framed = [&(answer.len() as u32).to_be_bytes(), answer.as_bytes()].concat();
            return Ok(Reply::Now(Frame { pieces: vec![framed.into()] }));
        }
        let facts = guard::check_header(&frame)
            .map_err(|_| "the client sent data that is not a Kafka request".to_owned())?;
        let (api_key, version, body) = (facts.api_key, facts.api_version, frame.slice(facts.header_bytes..));
        let is_served = api::is_served(api_key, version);
        if is_served && DECODED.iter().any(|key| *key as i16 == api_key) {
            guard::check_body(api_key, version, &body, &guard::Limits::default())
                .map_err(|e| e.to_string())?;
        }
        let head = RequestHead { api_key, version, correlation_id: facts.correlation_id, client_id: None };
        let (broker, conn) = (self.broker.clone(), self.conn.clone());
        let request = Request { broker, conn, head, body, permit: RequestPermit::none(), received };
        match (ApiKey::try_from(api_key), &mut self.state) {
            (Ok(ApiKey::ApiVersions), State::New { api_versions }) if *api_versions < API_VERSIONS_MAX => {
                *api_versions += 1;
                Ok(api::dispatch(request).await?)
            }
            (Ok(ApiKey::ApiVersions), State::Exchanging { .. }) if is_served => {
                let why = "unexpected ApiVersions request after SaslHandshake".to_owned();
                let response = |code| api::Unchanged(ApiVersionsResponse::default().with_error_code(code));
                respond(request, Some((ResponseError::IllegalSaslState, why)), response)
            }
            (Ok(ApiKey::SaslHandshake), _) if is_served => self.handshake(request),
            (Ok(ApiKey::SaslAuthenticate), State::Exchanging { .. }) if is_served => {
                self.authenticate(request).await
            }
            (_, State::Authenticated { .. }) => Err(format!(
                "the session of {:?} has expired, and the client did not re-authenticate",
                self.conn.user()
            )
            .into()),
            (key, _) => {
                let name = key.map_or("Other", api::name);
                Err(format!(
                    "unexpected {name} request before authentication; check the client's security.protocol"
                )
                .into())
            }
        }
    }

    fn handshake(&mut self, mut request: Request) -> Result<Reply, Failure> {
        let body: SaslHandshakeRequest = request.decode()?;
        let wanted = self.sasl.mechanisms.iter().find(|offered| offered.name == body.mechanism.as_str());
        let refusal = match (wanted, &self.state) {
            (_, State::Exchanging { .. }) => Some((
                ResponseError::IllegalSaslState,
                "a second SaslHandshake request during authentication".to_owned(),
            )),
            (None, _) => {
                let name = format!("{:.20}", body.mechanism.as_str());
                Some((
                    ResponseError::UnsupportedSaslMechanism,
                    format!("{name:?} is not in sasl.enabled.mechanisms"),
                ))
            }
            (Some(wanted), State::Authenticated { mechanism, .. }) if wanted.name != *mechanism => Some((
                ResponseError::IllegalSaslState,
                "the SASL mechanism cannot change on re-authentication".to_owned(),
            )),
            (Some(wanted), _) => {
                self.state =
                    State::Exchanging { exchange: Exchange::new(wanted), is_bare: request.head.version == 0 };
                None
            }
        };
        let offered = self.sasl.mechanisms.iter().map(|offered| StrBytes::from_string(offered.name.clone()));
        let response = SaslHandshakeResponse::default().with_mechanisms(offered.collect());
        respond(request, refusal, |code| response.with_error_code(code))
    }

    async fn authenticate(&mut self, mut request: Request) -> Result<Reply, Failure> {
        let body: SaslAuthenticateRequest = request.decode()?;
        let mut response = SaslAuthenticateResponse::default();
        let refusal = match self.step(&body.auth_bytes).await {
            Ok((answer, lifetime)) => {
                response.auth_bytes = answer.into();
                response.session_lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis() as i64);
                None
            }
            Err(why) => {
                let message =
                    "Authentication failed: wrong user, password or token. The broker's log has the cause";
                response.error_message = Some(StrBytes::from_static_str(message));
                Some((ResponseError::SaslAuthenticationFailed, why.to_string()))
            }
        };
        respond(request, refusal, |code| response.with_error_code(code))
    }

    /// Processes a message of the mechanism. Returns the answer and, if the authentication is complete, the lifetime of
    /// the session.
    async fn step(&mut self, message: &[u8]) -> Result<(String, Option<Duration>), StepError> {
        let State::Exchanging { exchange, .. } = &mut self.state else {
            return Err(StepError::NoHandshake);
        };
        let (mechanism, image) = (exchange.mechanism, self.broker.metadata.image());
        let (answer, authenticated) = exchange
            .step(message, &image)
            .await
            .map_err(|cause| StepError::Rejected { mechanism: mechanism.name.clone(), cause })?;
        let Some(AuthenticatedUser { user, valid_for }) = authenticated else { return Ok((answer, None)) };
        if user.starts_with(RESERVED_PREFIX) {
            return Err(StepError::ReservedName(user));
        }
        let first = self.conn.authenticated.get_or_init(|| user.clone());
        if *first != user {
            return Err(StepError::UserChanged { first: first.clone(), user });
        }
        let lifetime =
            valid_for.into_iter().chain(mechanism.session_max).min().map(|time| time.min(SESSION_MAX));
        self.state = State::Authenticated {
            mechanism: &mechanism.name,
            until: lifetime.map(|time| Instant::now() + time),
        };
        self.broker.metrics.network.authentications.inc();
        tracing::debug!(peer = %self.conn.peer, "authenticated as {user:?} by {}", mechanism.name);
        Ok((answer, lifetime))
    }
}

/// Counts a request that does not pass `api::dispatch`, and builds its response from the error code.
fn respond<T: Encodable + HeaderVersion>(
    request: Request,
    refusal: Option<(ResponseError, String)>,
    response: impl FnOnce(i16) -> T,
) -> Result<Reply, Failure> {
    if let Some(metrics) = request.broker.metrics.api(request.head.api_key) {
        metrics.requests.inc();
    }
    let Some((error, why)) = refusal else { return Ok(request.reply(&response(0))?) };
    request.broker.metrics.error(request.head.api_key, error.code());
    Err(Failure { why, response: request.reply(&response(error.code()))? })
}
