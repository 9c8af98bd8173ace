//! Fills each list of each API with as many small elements as the guard allows. The broker's memory must not grow by more than
//! the request is charged.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_base_protocol::wire::guard::{self, Field, Kind, Limits, Message, Struct};
use chronik_rig::level::Level;
use chronik_rig::process::peak_growth_during;
use kafka_protocol::messages::ApiVersionsRequest;

use crate::coordinators::Committer;
use crate::faults::TestEnv;
use crate::kafka::Connection;
use crate::process::Spec;

/// A topic, a group, and every string outside of the list.
const NAME: &str = "t";
const TOPIC_RESOURCE: u8 = 2;
/// For what is not charged, and the allocator's partly used pages.
const SLACK_BYTES: u64 = 8 << 20;
/// What a broker with 512 MiB has for requests.
const MEMORY_BYTES: usize = 64 << 20;
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Elements {
    /// Empty strings and zeros.
    Empty,
    /// [`NAME`] as a topic, numbers that count up, and null lists, which ask for everything.
    Named,
    /// The same, but each with a name of its own.
    Numbered,
}

/// A request in which one list has elements, and those around it have one each.
#[derive(Clone, Copy)]
struct Filled {
    message: &'static Message,
    version: i16,
    list: &'static str,
    elements: Elements,
}

/// # Errors
/// With all requests that have taken more memory than their charge.
pub fn send_full_lists(env: &TestEnv) -> Result<String> {
    let spec = Spec { returns_memory_at_once: true, ..env.on_disk()? }
        .with("chronik.request.memory.bytes", &MEMORY_BYTES.to_string())
        .with("socket.request.max.bytes", &MEMORY_BYTES.to_string());
    let mut running = spec.start()?;
    let mut client = Connection::open(&spec.address())?;
    client.find_coordinator(NAME, 0)?;
    client.find_coordinator(NAME, 1)?;

    let requests = all_requests(&mut client)?;
    let (mut excesses, mut most_bytes) = (Vec::new(), 0);
    for request in &requests {
        let Filled { list, elements, .. } = request;
        create_state(&mut client).with_context(|| format!("before {list} ({elements:?})"))?;
        let (body, charge) = request.largest_body()?;
        let growth = peak_growth_during(running.pid(), || request.send(&spec.address(), &body))
            .with_context(|| format!("{list} ({elements:?}); the broker's output:\n{}", running.tail()))?;

        most_bytes = most_bytes.max(growth);
        if growth > charge + SLACK_BYTES {
            excesses.push(format!(
                "{list} ({elements:?}): {} MiB for a charge of {}",
                growth >> 20,
                charge >> 20
            ));
        }
    }

    running.check_alive()?;
    ensure!(!running.output().contains("panicked"), "the broker panicked:\n{}", running.tail());
    ensure!(
        !running.output().contains("the request has more than"),
        "the guard has refused some:\n{}",
        running.tail()
    );
    ensure!(excesses.is_empty(), "{}", excesses.join("\n"));
    Ok(format!("{} requests, which took at most {} MiB", requests.len(), most_bytes >> 20))
}

/// A topic, and a group with an offset in it. An earlier request may have deleted them.
fn create_state(client: &mut Connection) -> Result<()> {
    client.create_topic(NAME, 4, &[])?;
    client.commit(Committer { group: NAME, member_id: "", epoch: -1 }, NAME, 1).map(drop)
}

/// In the newest version of each API that the broker has, or in the oldest if the newest lacks the list.
fn all_requests(client: &mut Connection) -> Result<Vec<Filled>> {
    let mut requests = Vec::new();
    for api in client.call(&ApiVersionsRequest::default(), 0)?.api_keys {
        let message = guard::request(api.api_key)?;
        let newest = lists_in(message.body, api.max_version);
        let oldest = api.min_version.max(message.versions.0);
        let removed = lists_in(message.body, oldest).into_iter().filter(|list| !newest.contains(list));

        let lists =
            removed.map(|list| (oldest, list)).chain(newest.iter().map(|list| (api.max_version, *list)));
        for (version, list) in lists {
            requests.extend([Elements::Empty, Elements::Named, Elements::Numbered].map(|elements| Filled {
                message,
                version,
                list,
                elements,
            }));
        }
    }
    Ok(requests)
}

fn lists_in(of: &Struct, version: i16) -> Vec<&'static str> {
    let mut lists = Vec::new();
    for field in of.fields.iter().filter(|field| field.versions.contain(version)) {
        lists.extend(matches!(field.kind, Kind::Array(_)).then_some(field.path));
        if let Kind::Struct(inner) | Kind::Array(Kind::Struct(inner)) = &field.kind {
            lists.extend(lists_in(inner, version));
        }
    }
    lists
}

impl Filled {
    fn is_flexible(&self) -> bool {
        self.version >= self.message.flexible_from
    }

    fn body(&self, count: usize) -> Vec<u8> {
        let mut writer = Writer { request: *self, count, index: None, out: Vec::new() };
        writer.structure(self.message.body);
        writer.out
    }

    /// Also returns its charge.
    fn largest_body(&self) -> Result<(Vec<u8>, u64)> {
        let limits = Limits::for_memory(MEMORY_BYTES);
        let cost = |body: &[u8]| guard::check_body(self.message.api_key, self.version, body, &limits);
        let count = limits.elements_max - cost(&self.body(0))?.elements;
        // An unoptimised broker would take minutes.
        let body = self.body(if Level::current() == Level::Push { count / 8 } else { count });
        let charge = body.len() + limits.handled_bytes(self.message.api_key, cost(&body)?);
        Ok((body, charge as u64))
    }

    fn send(&self, address: &str, body: &[u8]) -> Result<()> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(ANSWERED_WITHIN))?;
        stream.write_all(&self.frame(body))?;

        let mut size = [0; 4];
        match stream.read_exact(&mut size) {
            // Like Kafka, the broker closes the connection for some invalid values.
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            result => result.context("no response")?,
        }
        io::copy(&mut stream.take(u32::from_be_bytes(size).into()), &mut io::sink())?;
        Ok(())
    }

    fn frame(&self, body: &[u8]) -> Vec<u8> {
        let mut header = [self.message.api_key.to_be_bytes(), self.version.to_be_bytes()].concat();
        // The correlation id, no client id, and no tagged fields.
        header.extend([0, 0, 0, 1, 0xff, 0xff]);
        header.extend(self.is_flexible().then_some(0));
        [&((header.len() + body.len()) as u32).to_be_bytes()[..], &header, body].concat()
    }
}

struct Writer {
    request: Filled,
    count: usize,
    /// Of the list's element that is being written.
    index: Option<usize>,
    out: Vec<u8>,
}

impl Writer {
    fn is_in_named_element(&self) -> bool {
        self.index.is_some() && !matches!(self.request.elements, Elements::Empty)
    }

    fn structure(&mut self, of: &Struct) {
        let version = self.request.version;
        for field in of.fields.iter().filter(|field| field.versions.contain(version)) {
            self.field(field);
        }
        self.out.extend(self.request.is_flexible().then_some(0));
    }

    fn field(&mut self, field: &Field) {
        let Filled { list, version, .. } = self.request;
        match &field.kind {
            Kind::Array(element) if field.path == list => {
                self.length(self.count, 4);
                for index in 0..self.count {
                    self.index = Some(index);
                    self.value(element);
                }
                self.index = None;
            }
            Kind::Array(Kind::Struct(inner))
                if self.index.is_none() && lists_in(inner, version).contains(&list) =>
            {
                self.length(1, 4);
                self.structure(inner);
            }
            Kind::Array(_) if self.is_in_named_element() && field.nullable.contain(version) => {
                self.out.extend(if self.request.is_flexible() { &[0][..] } else { &[0xff; 4] });
            }
            // Without this, there would be no response.
            _ if field.path == "Produce.Acks" => self.out.extend(1_i16.to_be_bytes()),
            Kind::Struct(inner) => {
                self.out.extend(field.nullable.contain(version).then_some(1));
                self.structure(inner);
            }
            kind => self.value(kind),
        }
    }

    fn value(&mut self, kind: &Kind) {
        let is_empty = self.index.is_some() && matches!(self.request.elements, Elements::Empty);
        match kind {
            Kind::Fixed(4) if !is_empty => self.out.extend((self.index.unwrap_or(0) as u32).to_be_bytes()),
            Kind::Fixed(1) if self.is_in_named_element() => self.out.push(TOPIC_RESOURCE),
            Kind::Fixed(size) => self.out.resize(self.out.len() + size, 0),
            Kind::String => {
                let text = match (self.index, self.request.elements) {
                    (Some(_), Elements::Empty) => String::new(),
                    (Some(index), Elements::Numbered) => format!("{index:x}"),
                    _ => NAME.to_owned(),
                };
                self.length(text.len(), 2);
                self.out.extend(text.as_bytes());
            }
            Kind::Bytes | Kind::Array(_) => self.length(0, 4),
            Kind::Struct(of) => self.structure(of),
        }
    }

    /// `width` is its size in versions that are not flexible.
    fn length(&mut self, length: usize, width: usize) {
        if !self.request.is_flexible() {
            return self.out.extend(&(length as u32).to_be_bytes()[4 - width..]);
        }
        let mut rest = length + 1;
        while rest >= 0x80 {
            self.out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.out.push(rest as u8);
    }
}
