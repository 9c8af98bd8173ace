//! Sends the same requests to both servers, and compares the responses.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::differences::Bindings;
use crate::results::{Exchange, Results};
use crate::schema::{Api, Schemas, Versions};
use crate::server::{SHORT_TIMEOUT, Sent, Server, TIMEOUT as RESPONSE_TIMEOUT};
use crate::wire;

/// The responses of Kafka and of Chronik.
pub type Both = [Value; 2];

/// Errors after which the request is repeated: a new partition without a leader, a coordinator that is loading,
/// markers that are being written.
const TRANSIENT: [i64; 4] = [6, 14, 15, 51];
/// How often and at which interval such a request is repeated.
const RETRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(25);
/// How long both servers may take to reach an expected state.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A request that was sent to both servers, whose responses were not read yet.
pub struct Pending {
    api: String,
    version: i16,
    bodies: Both,
    sent: [Sent; 2],
}

pub struct Pair<'a> {
    pub schemas: &'a Schemas,
    pub servers: [Server; 2],
    /// The values on both servers that replace `$name` in a body.
    variables: BTreeMap<String, Both>,
    bindings: Bindings,
    pub results: Results,
    /// The current case, for the report.
    pub case: String,
    counter: u32,
}

impl<'a> Pair<'a> {
    /// # Errors
    /// When one of them cannot be reached.
    pub fn open(schemas: &'a Schemas, kafka: &str, chronik: &str) -> Result<Self> {
        let api = schemas.api("ApiVersions")?;
        let servers = [Server::open("Kafka", kafka, api)?, Server::open("Chronik", chronik, api)?];
        Ok(Pair {
            schemas,
            servers,
            variables: BTreeMap::new(),
            bindings: Bindings::new(),
            results: Results::default(),
            case: String::new(),
            counter: 0,
        })
    }

    /// The versions of an API that both servers support; none when one does not have the API.
    pub fn common(&self, api: &Api) -> Versions {
        let [kafka, chronik] =
            self.servers.each_ref().map(|server| server.versions_of(api).unwrap_or_default());
        let both = kafka.and(chronik);
        // For librdkafka's sake, both advertise versions of Produce that neither supports.
        if api.name == "Produce" { both.and(Versions(3, i16::MAX)) } else { both }
    }

    /// The version nearest to this one that both servers support.
    ///
    /// # Errors
    /// When there is none.
    pub fn nearest_version(&self, api: &str, version: i16) -> Result<i16> {
        let common = self.common(self.schemas.api(api)?);
        ensure!(common.0 <= common.1, "no version of {api} is supported by both servers");
        Ok(version.clamp(common.0, common.1))
    }

    /// A number that no other request has.
    pub fn unique_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    /// Sends a request to both servers in the nearest common version, and compares the responses. Transient errors
    /// are retried.
    ///
    /// # Errors
    /// When a server cannot be connected to, or the body does not fit this API.
    pub fn ask(&mut self, api: &str, version: i16, body: Value) -> Result<Both> {
        let version = self.nearest_version(api, version)?;
        self.ask_exactly(api, version, &body)
    }

    /// The same in exactly this version, supported or not.
    ///
    /// # Errors
    /// As [`Pair::ask`].
    pub fn ask_exactly(&mut self, api: &str, version: i16, body: &Value) -> Result<Both> {
        let pending = self.send("main", api, version, body)?;
        self.receive(pending)
    }

    /// Sends a request on the connection of this name, without reading the responses.
    ///
    /// # Errors
    /// As [`Pair::ask`].
    pub fn send(&mut self, connection: &str, api: &str, version: i16, body: &Value) -> Result<Pending> {
        let schema = self.schemas.api(api)?;
        let bodies = [self.substituted(body, 0), self.substituted(body, 1)];
        let bytes = |body| wire::encode(&schema.request, version, body).with_context(|| format!("{body}"));
        let bytes = [bytes(&bodies[0])?, bytes(&bodies[1])?];
        let [kafka, chronik] = &mut self.servers;
        let sent = [
            kafka.send(connection, schema, version, &bytes[0])?,
            chronik.send(connection, schema, version, &bytes[1])?,
        ];
        Ok(Pending { api: api.to_owned(), version, bodies, sent })
    }

    /// Reads the responses to a request, and compares them.
    ///
    /// # Errors
    /// As [`Pair::ask`].
    pub fn receive(&mut self, pending: Pending) -> Result<Both> {
        let api = self.schemas.api(&pending.api)?;
        let mut responses = [Value::Null, Value::Null];
        for (n, server) in self.servers.iter_mut().enumerate() {
            // Errors of requests that are invalid on purpose are not transient.
            let (retries, timeout) = if self.case.starts_with("mutated") {
                (0, SHORT_TIMEOUT)
            } else {
                (RETRIES, RESPONSE_TIMEOUT)
            };
            server.timeout = timeout;
            let mut response = server.receive(api, &pending.sent[n])?;
            for _ in 0..retries {
                if !is_transient(&response) {
                    break;
                }
                thread::sleep(PAUSE);
                let bytes = wire::encode(&api.request, pending.version, &pending.bodies[n])?;
                let sent = server.send("main", api, pending.version, &bytes)?;
                response = server.receive(api, &sent)?;
            }
            responses[n] = response;
        }
        self.compare(&pending.api, pending.version, &pending.bodies[0], responses)
    }

    /// Sends each server these bytes in place of a body, and compares the responses.
    ///
    /// # Errors
    /// As [`Pair::ask`].
    pub fn ask_raw(&mut self, api: &str, version: i16, bytes: [&[u8]; 2]) -> Result<Both> {
        let schema = self.schemas.api(api)?;
        let mut responses = [Value::Null, Value::Null];
        for (n, server) in self.servers.iter_mut().enumerate() {
            let mut sent = server.send("main", schema, version, bytes[n])?;
            if schema.name == "ApiVersions"
                && !server.versions_of(schema).unwrap_or_default().contains(version)
            {
                sent.version = 0;
            }
            responses[n] = server.receive(schema, &sent)?;
        }
        self.compare(api, version, &json!(wire::hex(bytes[0])), responses)
    }

    fn compare(&mut self, api: &str, version: i16, body: &Value, responses: Both) -> Result<Both> {
        let differences = self.bindings.differences(api, &responses[0], &responses[1]);
        let case = self.case.clone();
        let [kafka, chronik] = &responses;
        self.results.add(&Exchange { api, version, case: &case, body, kafka, chronik }, differences);
        Ok(responses)
    }

    /// Repeats a request on each server until `is_so` holds for its response, without comparing.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_until(&mut self, api: &str, body: &Value, is_so: impl Fn(&Value) -> bool) -> Result<Both> {
        let schema = self.schemas.api(api)?;
        let version = self.nearest_version(api, i16::MAX)?;
        let mut responses = [Value::Null, Value::Null];
        for (n, response) in responses.iter_mut().enumerate() {
            let bytes = wire::encode(&schema.request, version, &self.substituted(body, n))?;
            let server = &mut self.servers[n];
            let started = Instant::now();
            loop {
                let sent = server.send("main", schema, version, &bytes)?;
                *response = server.receive(schema, &sent)?;
                if is_so(response) {
                    break;
                }
                ensure!(
                    started.elapsed() < TIMEOUT,
                    "{} still responds to {api} with {response}",
                    server.name
                );
                thread::sleep(PAUSE);
            }
        }
        Ok(responses)
    }

    /// Saves a part of both responses under a name, for `$name` in later bodies.
    pub fn save(&mut self, name: &str, responses: &Both, pointer: &str) {
        let values = responses.each_ref().map(|a| a.pointer(pointer).cloned().unwrap_or(Value::Null));
        self.variables.insert(name.to_owned(), values);
    }

    /// Replaces each `$name` in the body by its value on this server.
    pub fn substituted(&self, body: &Value, server: usize) -> Value {
        match body {
            Value::String(text) => match text.strip_prefix('$').and_then(|name| self.variables.get(name)) {
                Some(values) => values[server].clone(),
                None => body.clone(),
            },
            Value::Array(elements) => elements.iter().map(|e| self.substituted(e, server)).collect(),
            Value::Object(fields) => {
                Value::Object(fields.iter().map(|(n, v)| (n.clone(), self.substituted(v, server))).collect())
            }
            other => other.clone(),
        }
    }

    /// Closes a connection on both sides.
    pub fn close(&mut self, connection: &str) {
        self.servers.iter_mut().for_each(|server| server.close(connection));
    }
}

fn is_transient(response: &Value) -> bool {
    match response {
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            (name.ends_with("ErrorCode") && value.as_i64().is_some_and(|code| TRANSIENT.contains(&code)))
                || is_transient(value)
        }),
        Value::Array(elements) => elements.iter().any(is_transient),
        _ => false,
    }
}
