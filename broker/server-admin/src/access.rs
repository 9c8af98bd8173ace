//! Access control for `/v1`: clients with the bearer token, or only programs on this machine if no token is configured.

use std::io::Read as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, header};
use chronik_base_tls::Tls;
use chronik_node_config::Config;

/// A token file larger than this is a mistake.
const TOKEN_BYTES_MAX: u64 = 4096;

/// The access rule of the admin listener.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Read for every request, so that a changed token takes effect immediately.
    pub token_file: Option<PathBuf>,
    /// Whether the listener is bound to a loopback address.
    pub bound_to_loopback: bool,
    /// Whether the broker authenticates or authorizes its Kafka clients. If so, `/v1` is read-only without a token.
    pub is_secured: bool,
    /// The host names of this machine in the broker's configuration.
    pub hosts: Vec<String>,
}

/// The parts of a request that decide whether it has access.
pub struct Caller {
    pub address: IpAddr,
    pub method: Method,
    pub headers: HeaderMap,
}

/// Why a request was rejected.
#[derive(Debug, PartialEq, Eq)]
pub enum Denied {
    /// 401: the token is missing or invalid.
    Unauthenticated(&'static str),
    /// 403: no token is configured, and this request would need one.
    Forbidden(&'static str),
    /// 503: the token file cannot be used.
    Unavailable(String),
}

impl Access {
    /// Derives the access rule from the broker's configuration.
    pub fn new(config: &Config, bound_to_loopback: bool) -> Access {
        let needs_certificate = |tls: Option<&Arc<Tls>>| tls.is_some_and(|tls| tls.requires_certificate());
        let authenticates = |name: &String| {
            config.authentication.sasl.contains_key(name) || needs_certificate(config.tls.clients.get(name))
        };
        // Without an authorizer, whoever is authenticated may do everything: on this port, by a certificate.
        let is_only_open_port = config.listeners.iter().all(|listener| authenticates(&listener.name))
            && !needs_certificate(config.tls.admin.as_ref());
        let addresses =
            config.listeners.iter().map(|listener| &listener.advertised).chain(&config.admin_listen);
        Access {
            token_file: config.admin_token_file.clone(),
            bound_to_loopback,
            is_secured: config.authorizer.is_some() || is_only_open_port,
            hosts: addresses.map(|address| address.host.clone()).collect(),
        }
    }

    /// Checks a request. Reads a file, so it must not be called on an async thread.
    pub fn check(&self, caller: &Caller) -> Result<(), Denied> {
        let Some(path) = &self.token_file else {
            return self.denial_without_token(caller).map_or(Ok(()), |why| Err(Denied::Forbidden(why)));
        };
        let expected = read_token(path).map_err(|e| Denied::Unavailable(e.to_string()))?;

        let Some(header) = caller.headers.get(header::AUTHORIZATION) else {
            return Err(Denied::Unauthenticated("the header `Authorization: Bearer TOKEN` is missing"));
        };
        let given = match header.as_bytes().split_at_checked(7) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"bearer ") => token.trim_ascii(),
            _ => return Err(Denied::Unauthenticated("the Authorization header is not `Bearer TOKEN`")),
        };

        if constant_time_eq(given, &expected) {
            Ok(())
        } else {
            Err(Denied::Unauthenticated("the token is invalid"))
        }
    }

    /// Why a request is denied if no token is configured; `None` if it is allowed.
    fn denial_without_token(&self, Caller { address, method, headers }: &Caller) -> Option<&'static str> {
        if !self.bound_to_loopback {
            Some("/v1 is served only when chronik.admin.listen is a loopback address")
        } else if !address.to_canonical().is_loopback() {
            Some("/v1 is served to this machine only")
        } else if headers.contains_key(header::ORIGIN) {
            Some("/v1 is not served to web pages (the request has an Origin header)")
        } else if !headers.get_all(header::HOST).iter().all(|host| self.is_own_host(host.as_bytes())) {
            Some("the Host header must be localhost, an IP address, or a host in the broker's configuration")
        } else if self.is_secured && !method.is_safe() {
            Some("a broker with authentication or ACLs accepts only GET requests")
        } else {
            None
        }
    }

    /// Whether a Host header names this machine. A web page can make its own name resolve to this machine (DNS rebinding); the
    /// browser then sends that name as the host.
    fn is_own_host(&self, host: &[u8]) -> bool {
        let Ok(authority) = Authority::try_from(host) else { return false };
        let host = authority.host();
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token file {} cannot be used: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("the token file {} cannot be used: it is longer than {TOKEN_BYTES_MAX} bytes", path.display())]
    TooLong { path: PathBuf },
    #[error("the token file {} cannot be used: it is empty", path.display())]
    Empty { path: PathBuf },
}

/// Reads the token from a file, without the white space around it.
pub fn read_token(path: &Path) -> Result<Vec<u8>, TokenError> {
    let unreadable = |error: std::io::Error| TokenError::Unreadable { path: path.to_owned(), error };
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut token = Vec::new();
    file.take(TOKEN_BYTES_MAX + 1).read_to_end(&mut token).map_err(unreadable)?;
    if token.len() as u64 > TOKEN_BYTES_MAX {
        return Err(TokenError::TooLong { path: path.to_owned() });
    }
    let token = token.trim_ascii().to_vec();
    // An empty token would give access to everybody.
    if token.is_empty() { Err(TokenError::Empty { path: path.to_owned() }) } else { Ok(token) }
}

/// Compares in constant time, so that the duration does not reveal the position of the first difference.
fn constant_time_eq(given: &[u8], expected: &[u8]) -> bool {
    let differences = given.iter().zip(expected).fold(0u8, |all, (a, b)| all | (a ^ b));
    given.len() == expected.len() && std::hint::black_box(differences) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9));

    fn check(access: &Access, address: IpAddr, authorization: Option<&[u8]>) -> Result<(), Denied> {
        let headers = authorization.map(|value| (header::AUTHORIZATION, value.try_into().unwrap()));
        access.check(&Caller { address, method: Method::PUT, headers: headers.into_iter().collect() })
    }

    #[test]
    fn without_a_token_only_loopback_has_access() {
        let inside = Access { bound_to_loopback: true, ..Access::default() };
        let outside = Access { bound_to_loopback: false, ..inside.clone() };
        assert_eq!(check(&inside, HERE, None), Ok(()));
        assert_eq!(check(&inside, "::1".parse().unwrap(), None), Ok(()));
        assert_eq!(check(&inside, "::ffff:127.0.0.1".parse().unwrap(), None), Ok(()));
        assert!(matches!(check(&inside, THERE, None), Err(Denied::Forbidden(_))));
        for peer in [HERE, THERE] {
            assert!(matches!(check(&outside, peer, Some(b"Bearer x")), Err(Denied::Forbidden(_))));
        }
    }

    #[test]
    fn with_a_token_only_its_bearer_has_access() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let access = Access { token_file: Some(file.path().into()), ..Access::default() };
        assert!(matches!(check(&access, HERE, Some(b"Bearer ")), Err(Denied::Unavailable(_))));
        file.write_all(b"s3cret\n").unwrap();
        assert_eq!(check(&access, THERE, Some(b"Bearer s3cret")), Ok(()));
        assert_eq!(check(&access, THERE, Some(b"bearer s3cret ")), Ok(()));
        for wrong in
            [None, Some(&b"Bearer s3cre"[..]), Some(b"Bearer s3cret1"), Some(b"s3cret"), Some(b"Bearer")]
        {
            assert!(matches!(check(&access, HERE, wrong), Err(Denied::Unauthenticated(_))), "{wrong:?}");
        }
        // A new token takes effect immediately.
        file.as_file().set_len(0).unwrap();
        std::fs::write(file.path(), "other").unwrap();
        assert!(check(&access, HERE, Some(b"Bearer s3cret")).is_err());
        assert_eq!(check(&access, HERE, Some(b"Bearer other")), Ok(()));
        let gone = Access { token_file: Some("/nonexistent/token".into()), ..access };
        assert!(matches!(check(&gone, HERE, Some(b"Bearer x")), Err(Denied::Unavailable(_))));
    }
}
