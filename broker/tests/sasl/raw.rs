//! A client that sends whatever it is told to.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{
    MetadataRequest, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};

use crate::common::TIMEOUT;
use crate::common::cluster::Cluster;

pub struct Raw(pub TcpStream);

impl Raw {
    pub fn new(cluster: &Cluster, id: u16) -> Result<Raw> {
        let stream = TcpStream::connect(&cluster.running[&id].bootstrap)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Raw(stream))
    }

    pub fn exchange(&mut self, frame: &[u8]) -> Result<Bytes> {
        self.0.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())?;
        let mut size = [0; 4];
        self.0.read_exact(&mut size)?;
        let mut response = vec![0; u32::from_be_bytes(size) as usize];
        self.0.read_exact(&mut response)?;
        Ok(response.into())
    }

    pub fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response> {
        let mut frame = BytesMut::new();
        let header = RequestHeader::default().with_request_api_key(Q::KEY).with_request_api_version(version);
        header.encode(&mut frame, Q::header_version(version))?;
        request.encode(&mut frame, version)?;
        let mut response = self.exchange(&frame)?;
        ResponseHeader::decode(&mut response, Q::Response::header_version(version))?;
        Q::Response::decode(&mut response, version)
    }

    pub fn handshake(&mut self, version: i16, mechanism: &'static str) -> Result<i16> {
        Ok(self.call(version, &SaslHandshakeRequest::default().with_mechanism(mechanism.into()))?.error_code)
    }

    pub fn say(&mut self, version: i16, message: &str) -> Result<SaslAuthenticateResponse> {
        self.call(version, &SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into()))
    }

    /// The handshake and the first message.
    pub fn begin(&mut self, mechanism: &'static str, message: &str) -> Result<SaslAuthenticateResponse> {
        ensure!(self.handshake(1, mechanism)? == 0);
        self.say(2, message)
    }

    pub fn is_served(&mut self) -> bool {
        self.call(12, &MetadataRequest::default()).is_ok()
    }

    /// Waits for the end of the connection.
    pub fn ends(&mut self) -> bool {
        self.0.read(&mut [0]).map_or_else(|e| e.kind() == ErrorKind::ConnectionReset, |read| read == 0)
    }
}
