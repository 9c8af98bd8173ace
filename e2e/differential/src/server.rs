//! A client of one of the two servers: its connections, and its responses or their absence.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::schema::{Api, Versions};
use crate::wire;

/// The client id, unless a case needs quotas of its own.
pub const CLIENT_ID: &str = "differential";
/// How long a response may take. No request here waits longer on purpose.
pub const TIMEOUT: Duration = Duration::from_secs(8);
/// The same for requests that are invalid on purpose: Kafka never responds to some of those.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest response that is read.
const MAX_RESPONSE_BYTES: i32 = 64 << 20;

/// Values in place of a missing response.
pub const CLOSED: &str = "(closed)";
pub const SILENT: &str = "(silent)";

/// A request that was sent.
pub struct Sent {
    /// `None` when it could not be sent.
    correlation: Option<i32>,
    connection: String,
    /// The version in which the response is decoded.
    pub version: i16,
}

pub struct Server {
    pub name: &'static str,
    pub client_id: String,
    address: String,
    /// The address of the SASL listener and the user, if connections are to use them.
    login: Option<(String, String)>,
    connections: BTreeMap<String, TcpStream>,
    next_correlation: i32,
    /// How long the next responses may take.
    pub timeout: Duration,
    /// The versions that it advertises, by API key.
    pub versions: BTreeMap<i16, Versions>,
}

impl Server {
    /// Connects, and requests the supported versions.
    ///
    /// # Errors
    /// When the server cannot be reached, or ApiVersions fails.
    pub fn open(name: &'static str, address: &str, api_versions: &Api) -> Result<Server> {
        let mut server = Server {
            name,
            address: address.to_owned(),
            client_id: CLIENT_ID.to_owned(),
            login: None,
            connections: BTreeMap::new(),
            next_correlation: 0,
            timeout: TIMEOUT,
            versions: BTreeMap::new(),
        };
        let sent = server.send("main", api_versions, 0, &[])?;
        let response = server.receive(api_versions, &sent)?;
        let keys =
            response["ApiKeys"].as_array().with_context(|| format!("{name} responds with {response}"))?;
        for api in keys {
            let number = |name: &str| api[name].as_i64().unwrap_or(-1) as i16;
            server.versions.insert(number("ApiKey"), Versions(number("MinVersion"), number("MaxVersion")));
        }
        Ok(server)
    }

    /// Sends an encoded body. If the server does not accept it, that is noticed when the response is read.
    ///
    /// # Errors
    /// When the server cannot be connected to.
    pub fn send(&mut self, connection: &str, api: &Api, version: i16, body: &[u8]) -> Result<Sent> {
        self.next_correlation += 1;
        let mut frame = vec![0; 4];
        frame.extend(api.key.to_be_bytes());
        frame.extend(version.to_be_bytes());
        frame.extend(self.next_correlation.to_be_bytes());
        frame.extend((self.client_id.len() as i16).to_be_bytes());
        frame.extend(self.client_id.as_bytes());
        if api.request.flexible(version) {
            frame.push(0);
        }
        frame.extend(body);
        let length = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        let stream = match self.connections.get_mut(connection) {
            Some(stream) => stream,
            None => {
                let stream = self.connect().with_context(|| format!("connecting to {}", self.name))?;
                self.connections.entry(connection.to_owned()).or_insert(stream)
            }
        };
        let correlation = stream.write_all(&frame).is_ok().then_some(self.next_correlation);
        Ok(Sent { correlation, connection: connection.to_owned(), version })
    }

    /// The response as a value: its body, or a string that says why there is none.
    ///
    /// # Errors
    /// When the response belongs to another request, which is an error of this test.
    pub fn receive(&mut self, api: &Api, sent: &Sent) -> Result<Value> {
        let frame = match (self.connections.get_mut(&sent.connection), sent.correlation) {
            (Some(stream), Some(_)) => {
                stream.set_read_timeout(Some(self.timeout))?;
                read_frame(stream)
            }
            _ => Err(CLOSED),
        };
        let frame = match frame {
            Ok(frame) => frame,
            Err(why) => {
                self.connections.remove(&sent.connection);
                return Ok(json!(why));
            }
        };
        let (correlation, body) = frame.split_at_checked(4).context("a response without a header")?;
        let expected = sent.correlation.unwrap_or_default().to_be_bytes();
        ensure!(correlation == expected, "{}: the response to another request", self.name);
        // ApiVersions responses have the old header, so that any client can read that its version is not supported.
        let flexible = api.response.flexible(sent.version) && api.name != "ApiVersions";
        let body = if flexible { wire::skip_tags(body) } else { Ok(body) };
        let response = body.and_then(|body| wire::decode(&api.response, sent.version, body));
        if self.client_id != CLIENT_ID {
            // It may be muted now.
            self.close(&sent.connection);
        }
        Ok(response.unwrap_or_else(|why| json!(format!("(unreadable: {why:#}: {})", wire::hex(&frame)))))
    }

    /// Closes all connections. The next ones go to this address as this user, or are anonymous again.
    pub fn log_in(&mut self, login: Option<(String, String)>) {
        self.connections.clear();
        self.login = login;
    }

    fn connect(&self) -> Result<TcpStream> {
        let mut stream =
            TcpStream::connect(self.login.as_ref().map_or(&self.address, |(address, _)| address))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let Some((_, user)) = &self.login else { return Ok(stream) };
        let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
        // SaslHandshake and SaslAuthenticate in version 1, without a client id.
        for (key, body) in
            [(17, b"\0\x05PLAIN".to_vec()), (36, sized(format!("\0{user}\0{user}").as_bytes()))]
        {
            stream.write_all(&sized(&[&[0, key, 0, 1, 0, 0, 0, 0, 0, 0], &body[..]].concat()))?;
            let response = read_frame(&mut stream).map_err(anyhow::Error::msg)?;
            ensure!(response.get(4..6) == Some(&[0, 0]), "{user} cannot log in: {}", wire::hex(&response));
        }
        Ok(stream)
    }

    /// Closes a connection, if it is open.
    pub fn close(&mut self, connection: &str) {
        self.connections.remove(connection);
    }

    /// The versions of an API that it advertises.
    pub fn versions_of(&self, api: &Api) -> Option<Versions> {
        self.versions.get(&api.key).copied()
    }
}

fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>, &'static str> {
    let why = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut => SILENT,
        _ => CLOSED,
    };
    let mut length = [0; 4];
    stream.read_exact(&mut length).map_err(why)?;
    let length = i32::from_be_bytes(length);
    if !(0..=MAX_RESPONSE_BYTES).contains(&length) {
        return Err("(a frame of no sensible length)");
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).map_err(why)?;
    Ok(frame)
}
