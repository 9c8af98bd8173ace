//! SASL on one connection: the handshake, the messages of the mechanism, and re-authentication (KIP-368).
//!
//! Until a client has authenticated, all its frames are handled here. They are few and small, and are not charged to
//! the request budget.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_logging::LineLimit;
use chronik_base_protocol::wire::guard;
use chronik_node_audit::{Actor, Event, Kind, Outcome};
use chronik_node_sasl::{AuthError, AuthenticatedUser, Exchange, Mechanism, Sasl};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};

use crate::api::{self, ApiKey, Close, Frame, Reply, Request, RequestHead, RequestPermit};
use crate::broker::{Broker, ConnectionInfo};

/// The time limit of the first authentication. Re-authentication has none, because its responses may wait behind those
/// of long requests.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The most ApiVersions requests before the handshake. Clients need two if they try a version that is too new, and some
/// send more.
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
    let from = conn.peer.ip().to_canonical();
    let listener = &conn.listener;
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

/// The error for the client, and the reason for the log.
type Refusal = (ResponseError, String);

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

    /// Serves a frame if the state allows it. Any other frame ends the authentication.
    async fn advance(&mut self, frame: Bytes, received: Instant) -> Result<Reply, Failure> {
        if let State::Exchanging { is_bare: true, .. } = self.state {
            let (answer, _) = self.step(&frame).await?;
            let framed = [&(answer.len() as u32).to_be_bytes(), answer.as_bytes()].concat();
            return Ok(Reply::Now(Frame { pieces: vec![framed.into()] }));
        }

        let request = self.parse(frame, received)?;
        let api_key = request.head.api_key;
        let is_served = api::is_served(api_key, request.head.version);
        match (ApiKey::try_from(api_key), &mut self.state) {
            (Ok(ApiKey::ApiVersions), State::New { api_versions }) if *api_versions < API_VERSIONS_MAX => {
                *api_versions += 1;
                Ok(api::dispatch(request).await?)
            }
            (Ok(ApiKey::ApiVersions), State::Exchanging { .. }) if is_served => {
                let why = "unexpected ApiVersions request after SaslHandshake".to_owned();
                let response = |code| ApiVersionsResponse::default().with_error_code(code);
                respond(request, Some((ResponseError::IllegalSaslState, why)), response)
            }
            (Ok(ApiKey::SaslHandshake), _) if is_served => self.handshake(request),
            (Ok(ApiKey::SaslAuthenticate), State::Exchanging { .. }) if is_served => {
                self.authenticate(request).await
            }
            (_, State::Authenticated { .. }) => {
                let user = self.conn.user();
                let why =
                    format!("the session of {user:?} has expired, and the client did not re-authenticate");
                Err(why.into())
            }
            (key, _) => {
                let name = key.map_or("Other", |key| crate::api::name(key as i16));
                let why = format!(
                    "unexpected {name} request before authentication; check the client's security.protocol"
                );
                Err(why.into())
            }
        }
    }

    /// Reads the header of a request, and passes its body through the guard if it is going to be decoded.
    fn parse(&self, frame: Bytes, received: Instant) -> Result<Request, Failure> {
        let facts = guard::check_header(&frame)
            .map_err(|_| "the client sent data that is not a Kafka request".to_owned())?;
        let head = RequestHead {
            api_key: facts.api_key,
            version: facts.api_version,
            correlation_id: facts.correlation_id,
            client_id: None,
        };
        let body = frame.slice(facts.header_bytes..);

        let is_decoded = api::is_served(head.api_key, head.version)
            && DECODED.iter().any(|key| *key as i16 == head.api_key);
        if is_decoded {
            guard::check_body(head.api_key, head.version, &body, &guard::Limits::default())
                .map_err(|e| e.to_string())?;
        }
        Ok(Request {
            broker: self.broker.clone(),
            conn: self.conn.clone(),
            head,
            body,
            permit: RequestPermit::none(),
            received,
        })
    }

    fn handshake(&mut self, mut request: Request) -> Result<Reply, Failure> {
        let body: SaslHandshakeRequest = request.decode()?;
        let refusal = match self.choose_mechanism(&body.mechanism) {
            Ok(mechanism) => {
                self.state = State::Exchanging {
                    exchange: Exchange::new(mechanism),
                    is_bare: request.head.version == 0,
                };
                None
            }
            Err(refusal) => Some(refusal),
        };

        let offered = self.sasl.mechanisms.iter().map(|offered| StrBytes::from_string(offered.name.clone()));
        let response = SaslHandshakeResponse::default().with_mechanisms(offered.collect());
        respond(request, refusal, |code| response.with_error_code(code))
    }

    /// The mechanism that a handshake asks for, if the client may begin it now.
    fn choose_mechanism(&self, name: &str) -> Result<&'a Mechanism, Refusal> {
        if let State::Exchanging { .. } = self.state {
            let why = "a second SaslHandshake request during authentication";
            return Err((ResponseError::IllegalSaslState, why.to_owned()));
        }

        let Some(wanted) = self.sasl.mechanisms.iter().find(|offered| offered.name == name) else {
            // The client chooses the name, and it goes into the log.
            let shortened = format!("{name:.20}");
            let why = format!("{shortened:?} is not in sasl.enabled.mechanisms");
            return Err((ResponseError::UnsupportedSaslMechanism, why));
        };

        if let State::Authenticated { mechanism, .. } = self.state
            && wanted.name != mechanism
        {
            let why = "the SASL mechanism cannot change on re-authentication";
            return Err((ResponseError::IllegalSaslState, why.to_owned()));
        }
        Ok(wanted)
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
            // Clients give up after the error for a wrong token, but try again after a closed connection.
            Err(why @ StepError::Rejected { cause: AuthError::SigningKeysUnavailable, .. }) => {
                return Err(why.into());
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
        let mechanism = exchange.mechanism;
        let image = self.broker.metadata.image();
        let (answer, authenticated) = exchange
            .step(message, &image)
            .await
            .map_err(|cause| StepError::Rejected { mechanism: mechanism.name.clone(), cause })?;
        let Some(AuthenticatedUser { user, valid_for }) = authenticated else { return Ok((answer, None)) };

        if user.starts_with(RESERVED_PREFIX) {
            return Err(StepError::ReservedName(user));
        }

        // The first authentication sets the user of the connection for good.
        let first = self.conn.authenticated.get_or_init(|| user.clone());
        if *first != user {
            return Err(StepError::UserChanged { first: first.clone(), user });
        }

        if let Some(mechanisms) = mechanism.verifier.stored_credentials() {
            self.conn.stored_credentials.get_or_init(|| mechanisms);
            // From here on, a deletion closes the connection. One may have happened during the check of the password.
            if self.conn.is_user_deleted(&self.broker.metadata.image()) {
                return Err(StepError::Rejected {
                    mechanism: mechanism.name.clone(),
                    cause: AuthError::UnknownUser,
                });
            }
        }

        // The session ends with the credential or at the limit of the mechanism, whichever comes first.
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
    refusal: Option<Refusal>,
    response: impl FnOnce(i16) -> T,
) -> Result<Reply, Failure> {
    if let Some(metrics) = request.broker.metrics.api(request.head.api_key) {
        metrics.requests.inc();
    }
    let Some((error, why)) = refusal else { return Ok(request.reply(&response(0))?) };
    request.broker.metrics.error(request.head.api_key, error.code());
    Err(Failure { why, response: request.reply(&response(error.code()))? })
}
