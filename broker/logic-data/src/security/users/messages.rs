//! The messages of the SASL mechanisms. Each parser returns `None` for a malformed one, and for a client that asks to act as
//! somebody else. They contain secrets, so none has `Debug`.

/// User and password of PLAIN (RFC 4616).
pub fn plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, rest) = message.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    let is_complete = !user.is_empty() && !password.is_empty() && !password.contains('\0');
    (is_complete && (acts_as.is_empty() || acts_as == user)).then_some((user, password))
}

/// A user's name as SCRAM writes it.
pub fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

fn unescape(written: &str) -> Option<String> {
    let name = written.replace("=2C", ",").replace("=3D", "=");
    (!name.is_empty() && escape(&name) == written).then_some(name)
}

/// Splits off the GS2 header (RFC 5801) with the name to act as. There is no channel binding.
fn header(message: &str) -> Option<(Option<String>, &str)> {
    match message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')? {
        ("", rest) => Some((None, rest)),
        (acts_as, rest) => Some((Some(unescape(acts_as.strip_prefix("a=")?)?), rest)),
    }
}

/// The first message of SCRAM (RFC 5802).
pub struct ClientFirst<'a> {
    pub header: &'a str,
    /// The message without its header.
    pub bare: &'a str,
    pub user: String,
    pub nonce: &'a str,
}

impl ClientFirst<'_> {
    pub fn parse(message: &str) -> Option<ClientFirst<'_>> {
        let (acts_as, bare) = header(message)?;
        let mut fields = bare.split(',');
        let user = unescape(fields.next()?.strip_prefix("n=")?)?;
        let nonce = fields.next()?.strip_prefix("r=").filter(|nonce| (1..=1024).contains(&nonce.len()))?;
        let header = message.strip_suffix(bare)?;
        acts_as.is_none_or(|name| name == user).then_some(ClientFirst { header, bare, user, nonce })
    }
}

/// The server's first message of SCRAM.
pub struct ServerFirst<'a> {
    pub nonce: &'a str,
    /// In Base64.
    pub salt: &'a str,
    pub iterations: u32,
}

impl ServerFirst<'_> {
    pub fn parse(message: &str) -> Option<ServerFirst<'_>> {
        let mut fields = message.split(',');
        let mut next = |name: &str| fields.next()?.strip_prefix(name);
        Some(ServerFirst { nonce: next("r=")?, salt: next("s=")?, iterations: next("i=")?.parse().ok()? })
    }
}

/// The client's second message. Header and proof are in Base64.
pub struct ClientFinal<'a> {
    pub header: &'a str,
    pub nonce: &'a str,
    pub without_proof: &'a str,
    pub proof: &'a str,
}

impl ClientFinal<'_> {
    pub fn parse(message: &str) -> Option<ClientFinal<'_>> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut fields = without_proof.split(',');
        let mut next = |name: &str| fields.next()?.strip_prefix(name);
        Some(ClientFinal { header: next("c=")?, nonce: next("r=")?, without_proof, proof })
    }
}

/// The name to act as, which the caller must compare, and the token of OAUTHBEARER (RFC 7628). Extensions are ignored.
pub fn bearer(message: &str) -> Option<(Option<String>, &str)> {
    let (acts_as, rest) = header(message)?;
    let mut pairs = rest.strip_prefix('\x01')?.strip_suffix("\x01\x01")?.split('\x01');
    let (scheme, token) = pairs.find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some((acts_as, token.trim()))
}
