//! A connection to a single server. Requests are sent one at a time.

mod sasl;

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::wire::{guard, streams};
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, DeleteRecordsRequest, EndTxnRequest};
use kafka_protocol::messages::{
    AddRaftVoterRequest, AlterPartitionReassignmentsRequest, AlterUserScramCredentialsRequest, ApiKey,
    ApiVersionsRequest, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, CreatePartitionsRequest,
    CreateTopicsRequest, DeleteGroupsRequest, DeleteTopicsRequest, DescribeClusterRequest,
    DescribeConfigsRequest, DescribeGroupsRequest, DescribeLogDirsRequest, DescribeQuorumRequest,
    DescribeTransactionsRequest, DescribeUserScramCredentialsRequest, ElectLeadersRequest, FetchRequest,
    FindCoordinatorRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest,
    ListConfigResourcesRequest, ListGroupsRequest, ListOffsetsRequest, ListPartitionReassignmentsRequest,
    ListTransactionsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest,
    OffsetForLeaderEpochRequest, ProduceRequest, RemoveRaftVoterRequest, RequestHeader,
    SaslAuthenticateRequest, SaslHandshakeRequest, UnregisterBrokerRequest, UpdateFeaturesRequest,
};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest,
    ShareGroupDescribeRequest, ShareGroupHeartbeatRequest,
};
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, OffsetDeleteRequest};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes, VersionRange};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::error::{ClientError, check};
use super::transport::{Login, Plaintext, Stream, Transport};

/// The client id, which appears in the server's logs.
pub(crate) const CLIENT_ID: &str = "chronik";

/// The maximum size of a response, in bytes. It limits how much memory a faulty server can make the client allocate.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// After this time without a call, the next call checks whether the server has closed the connection. No server does so sooner.
const CHECK_AFTER_IDLE: Duration = Duration::from_millis(500);
/// How long that check waits for the end of the stream.
const CLOSE_CHECK_TIMEOUT: Duration = Duration::from_millis(1);

/// A request that this client supports.
pub trait RequestVersion: Request {
    /// The lowest and the highest version that this client can send.
    const SUPPORTED: VersionRange;
}

macro_rules! supported {
    ($($request:ty => $min:literal..=$max:literal,)*) => {
        $(impl RequestVersion for $request {
            const SUPPORTED: VersionRange = VersionRange { min: $min, max: $max };
        })*
    };
}

// Versions that identify topics by name. Every broker since Kafka 2.8 supports them, and since 2.0 those with which a
// cluster link reads its source.
supported! {
    ApiVersionsRequest => 3..=3,
    SaslHandshakeRequest => 1..=1,
    SaslAuthenticateRequest => 0..=2,
    AlterUserScramCredentialsRequest => 0..=0,
    DescribeUserScramCredentialsRequest => 0..=0,
    MetadataRequest => 4..=12,
    ProduceRequest => 9..=9,
    FetchRequest => 4..=12,
    ListOffsetsRequest => 2..=9,
    OffsetForLeaderEpochRequest => 3..=4,
    CreateTopicsRequest => 7..=7,
    DeleteTopicsRequest => 6..=6,
    CreatePartitionsRequest => 2..=3,
    DescribeConfigsRequest => 1..=4,
    DescribeLogDirsRequest => 1..=4,
    IncrementalAlterConfigsRequest => 1..=1,
    InitProducerIdRequest => 2..=4,
    AddPartitionsToTxnRequest => 3..=3,
    EndTxnRequest => 3..=3,
    DeleteRecordsRequest => 2..=2,
    FindCoordinatorRequest => 4..=4,
    ListGroupsRequest => 0..=5,
    ListConfigResourcesRequest => 1..=1,
    DescribeGroupsRequest => 5..=5,
    ConsumerGroupHeartbeatRequest => 1..=1,
    ConsumerGroupDescribeRequest => 1..=1,
    ShareGroupHeartbeatRequest => 1..=1,
    ShareGroupDescribeRequest => 1..=1,
    ShareAcknowledgeRequest => 1..=1,
    streams::DescribeRequest => 0..=1,
    DescribeShareGroupOffsetsRequest => 0..=1,
    AlterShareGroupOffsetsRequest => 0..=0,
    OffsetFetchRequest => 8..=9,
    OffsetCommitRequest => 8..=9,
    OffsetDeleteRequest => 0..=0,
    DeleteShareGroupOffsetsRequest => 0..=0,
    DeleteGroupsRequest => 2..=2,
    ListTransactionsRequest => 0..=0,
    DescribeTransactionsRequest => 0..=0,
    DescribeClusterRequest => 0..=2,
    DescribeQuorumRequest => 0..=2,
    AlterPartitionReassignmentsRequest => 0..=0,
    ListPartitionReassignmentsRequest => 0..=0,
    ElectLeadersRequest => 2..=2,
    DescribeAclsRequest => 1..=3,
    CreateAclsRequest => 2..=3,
    DeleteAclsRequest => 2..=3,
    DescribeClientQuotasRequest => 0..=1,
    AlterClientQuotasRequest => 1..=1,
    UnregisterBrokerRequest => 0..=0,
    UpdateFeaturesRequest => 2..=2,
    AddRaftVoterRequest => 0..=0,
    RemoveRaftVoterRequest => 0..=0,
}

fn encode(message: &impl Encodable, frame: &mut BytesMut, version: i16) -> Result<(), String> {
    message.encode(frame, version).map_err(|error| error.to_string())
}

fn decode<R: Request>(body: &mut Bytes, version: i16) -> Result<R::Response, String> {
    R::Response::decode(body, version).map_err(|error| error.to_string())
}

/// A connection to one server.
#[derive(Debug)]
pub struct Connection {
    address: String,
    stream: Box<dyn Stream>,
    timeout: Duration,
    correlation: i32,
    /// The API versions that the server supports: (API key, versions).
    offered: Vec<(i16, VersionRange)>,
    /// Set when a call was abandoned: the next response could belong to it.
    broken: bool,
    last_call: Instant,
    /// How to authenticate, and when that is due next.
    login: Option<(Box<dyn Login>, Instant)>,
}

impl Connection {
    /// Connects to `address` (`host:port`) and requests the server's API versions. `timeout` applies to connecting
    /// and to each later call.
    ///
    /// # Errors
    /// [`ClientError`], with the address.
    pub async fn connect(address: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(address, timeout, &Plaintext).await
    }

    /// Like [`Connection::connect`], with a transport such as TLS.
    ///
    /// # Errors
    /// [`ClientError`], with the address.
    pub async fn connect_with(
        address: &str,
        timeout: Duration,
        transport: &dyn Transport,
    ) -> Result<Self, ClientError> {
        let failed = |source| ClientError::Connect { address: address.to_owned(), source };
        let stream = tokio::time::timeout(timeout, TcpStream::connect(address))
            .await
            .map_err(|_| failed(std::io::ErrorKind::TimedOut.into()))?
            .map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let stream = transport.open(address, stream).await.map_err(failed)?;

        let mut connection = Self {
            address: address.to_owned(),
            stream,
            timeout,
            correlation: 0,
            offered: Vec::new(),
            broken: false,
            last_call: Instant::now(),
            login: transport.login().map(|login| (login, Instant::now())),
        };
        connection.negotiate().await?;
        connection.authenticate_if_due().await?;
        Ok(connection)
    }

    /// The stream that the transport has opened, for a caller that sends its own requests. A session of SASL is then not renewed.
    pub fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }

    /// The server's address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether a failed call has left the connection unusable.
    pub fn is_broken(&self) -> bool {
        self.broken
    }

    /// Whether the next call needs a new connection, because this one is broken or the server has closed it while it was idle.
    pub(super) async fn has_ended(&mut self) -> bool {
        self.broken || self.last_call.elapsed() > CHECK_AFTER_IDLE && self.is_closed().await
    }

    async fn is_closed(&mut self) -> bool {
        // No response is expected, so whatever can be read is the end, or an error.
        timeout(CLOSE_CHECK_TIMEOUT, self.stream.read(&mut [0])).await.is_ok()
    }

    /// The versions of an API that the server supports.
    pub fn offered(&self, api: ApiKey) -> Option<VersionRange> {
        self.offered_by_key(api as i16)
    }

    fn offered_by_key(&self, api_key: i16) -> Option<VersionRange> {
        self.offered.iter().find(|(key, _)| *key == api_key).map(|(_, versions)| *versions)
    }

    /// Sends `request` in the highest version that both sides support, and waits for the response.
    ///
    /// # Errors
    /// [`ClientError`]. After an I/O error, a timeout or an invalid response the connection [is broken](Self::is_broken).
    pub async fn call<R: RequestVersion>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.call_in(R::SUPPORTED, request).await
    }

    /// Like [`Connection::call`], for a request that is built for these versions.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn call_in<R: Request>(
        &mut self,
        versions: VersionRange,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.authenticate_if_due().await?;
        self.call_now(versions, request).await
    }

    /// Like [`Connection::call_in`], for a caller that limits its memory. `admit` gets the size of the response, which
    /// is received only after it has returned. That wait has no timeout.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn call_admitted<R: Request, A: Future>(
        &mut self,
        versions: VersionRange,
        request: &R,
        admit: impl FnOnce(usize) -> A,
    ) -> Result<(R::Response, A::Output), ClientError> {
        self.authenticate_if_due().await?;
        let (api, frame, version) = self.frame(versions, request)?;
        let length = self.begin_exchange(&frame, api).await?;
        let admitted = admit(length).await;
        let response = self.finish_exchange(length, api, self.timeout).await?;
        Ok((self.decode::<R>(response, api, version)?, admitted))
    }

    async fn call_now<R: Request>(
        &mut self,
        versions: VersionRange,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let (api, frame, version) = self.frame(versions, request)?;
        let response = self.exchange(&frame, api).await?;
        self.decode::<R>(response, api, version)
    }

    fn decode<R: Request>(
        &mut self,
        response: Bytes,
        api: &str,
        version: i16,
    ) -> Result<R::Response, ClientError> {
        let mut body = self.without_header(response, R::Response::header_version(version))?;
        let malformed = |what: String| ClientError::Malformed {
            address: self.address.clone(),
            what: format!("{api} {what}"),
        };
        // The codec would reserve memory for as many elements as the server claims.
        guard::check_response(R::KEY, version, &body).map_err(|error| malformed(error.to_string()))?;
        decode::<R>(&mut body, version).map_err(malformed)
    }

    /// Sends `request` without waiting for a response, for Produce requests with `acks=0`.
    ///
    /// # Errors
    /// [`ClientError`]. Success does not mean that the server has received the request.
    pub async fn send<R: RequestVersion>(&mut self, request: &R) -> Result<(), ClientError> {
        self.authenticate_if_due().await?;
        let (_, frame, _) = self.frame(R::SUPPORTED, request)?;
        let result = write(&mut self.stream, &frame).await;
        self.last_call = Instant::now();
        result.map_err(|source| self.io(source))
    }

    fn frame<R: Request>(
        &mut self,
        versions: VersionRange,
        request: &R,
    ) -> Result<(&'static str, Bytes, i16), ClientError> {
        let bad = |what: String| ClientError::Request { api: format!("API {}", R::KEY), what };
        let api = guard::request(R::KEY).map_err(|_| bad("unknown API".into()))?.name;
        let both = self.offered_by_key(R::KEY).map(|offered| versions.intersect(&offered));
        let Some(versions) = both.filter(|both| !both.is_empty()) else {
            return Err(ClientError::Unsupported { address: self.address.clone(), api: api.to_owned() });
        };
        let version = versions.max;

        self.correlation = self.correlation.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation)
            .with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)));

        // The frame begins with its length, which is filled in when it is known.
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        encode(&header, &mut frame, R::header_version(version))
            .and_then(|()| encode(request, &mut frame, version))
            .map_err(bad)?;
        let length = i32::try_from(frame.len() - 4).map_err(|_| bad("more than 2 GiB".into()))?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Ok((api, frame.freeze(), version))
    }

    /// Sends a frame and reads the response, including its correlation id.
    async fn exchange(&mut self, frame: &[u8], api: &str) -> Result<Bytes, ClientError> {
        let began = tokio::time::Instant::now();
        let length = self.begin_exchange(frame, api).await?;
        self.finish_exchange(length, api, self.timeout.saturating_sub(began.elapsed())).await
    }

    /// Sends a frame, and reads the length of the response.
    async fn begin_exchange(&mut self, frame: &[u8], api: &str) -> Result<usize, ClientError> {
        // Until the response is complete, a timeout or dropping this future leaves the connection unusable.
        self.broken = true;
        let length = timeout(self.timeout, send_and_read_length(&mut self.stream, frame)).await;
        length.map_err(|_| self.timed_out(api))?.map_err(|e| self.exchange_failed(api, e))
    }

    async fn finish_exchange(
        &mut self,
        length: usize,
        api: &str,
        limit: Duration,
    ) -> Result<Bytes, ClientError> {
        let response = timeout(limit, read_response(&mut self.stream, length)).await;
        let response =
            response.map_err(|_| self.timed_out(api))?.map_err(|e| self.exchange_failed(api, e))?;
        self.broken = false;
        self.last_call = Instant::now();
        Ok(response)
    }

    fn timed_out(&self, api: &str) -> ClientError {
        ClientError::Timeout { address: self.address.clone(), api: api.to_owned(), after: self.timeout }
    }

    fn exchange_failed(&mut self, api: &str, e: std::io::Error) -> ClientError {
        // This is all that a listener with SASL tells a client without it, at the first request after ApiVersions.
        if self.correlation == 2 && api != "SaslHandshake" && e.kind() == std::io::ErrorKind::UnexpectedEof {
            let hint = "the server has closed the connection; if it needs SASL, set security.protocol";
            return self.io(std::io::Error::new(e.kind(), hint));
        }
        self.io(e)
    }

    fn without_header(&mut self, mut response: Bytes, header_version: i16) -> Result<Bytes, ClientError> {
        let malformed =
            |what: &str| ClientError::Malformed { address: self.address.clone(), what: what.to_owned() };
        let header = ResponseHeader::decode(&mut response, header_version);
        if header.map_err(|_| malformed("the response is too short"))?.correlation_id != self.correlation {
            self.broken = true;
            return Err(malformed("the correlation id does not match the request"));
        }
        Ok(response)
    }

    /// Uses ApiVersions version 0, which every server supports.
    async fn negotiate(&mut self) -> Result<(), ClientError> {
        self.correlation = self.correlation.wrapping_add(1);
        let mut frame = BytesMut::new();
        frame.put_i32(10 + CLIENT_ID.len() as i32);
        frame.put_i16(ApiKey::ApiVersions as i16);
        frame.put_i16(0);
        frame.put_i32(self.correlation);
        frame.put_i16(CLIENT_ID.len() as i16);
        frame.put_slice(CLIENT_ID.as_bytes());
        let response = self.exchange(&frame, "ApiVersions").await?;
        let body = self.without_header(response, 0)?;
        let (code, offered) = api_versions(&body).ok_or_else(|| ClientError::Malformed {
            address: self.address.clone(),
            what: "the ApiVersions response is invalid".to_owned(),
        })?;
        check(code, None, || format!("get the API versions of {}", self.address))?;
        self.offered = offered;
        Ok(())
    }

    fn io(&mut self, source: std::io::Error) -> ClientError {
        self.broken = true;
        ClientError::Io { address: self.address.clone(), source }
    }
}

async fn write(stream: &mut Box<dyn Stream>, frame: &[u8]) -> std::io::Result<()> {
    stream.write_all(frame).await?;
    stream.flush().await
}

async fn send_and_read_length(stream: &mut Box<dyn Stream>, frame: &[u8]) -> std::io::Result<usize> {
    write(stream, frame).await?;
    let length = stream.read_i32().await?;
    usize::try_from(length).ok().filter(|n| *n <= RESPONSE_BYTES_MAX).ok_or_else(|| {
        std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            match length.to_be_bytes() {
                // A TLS alert.
                [0x15, 3, ..] => "the server uses TLS; connect with security.protocol=SSL".to_owned(),
                _ => format!("invalid response length {length} (is this a Kafka listener without TLS?)"),
            },
        )
    })
}

async fn read_response(stream: &mut Box<dyn Stream>, length: usize) -> std::io::Result<Bytes> {
    // The buffer grows with the received bytes, not with the claimed length.
    let mut response = BytesMut::with_capacity(length.min(64 << 10));
    let mut rest = stream.take(length as u64);
    while response.len() < length {
        if rest.read_buf(&mut response).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(response.freeze())
}

/// Decodes an ApiVersions 0 response: the error code and the supported versions.
fn api_versions(body: &[u8]) -> Option<(i16, Vec<(i16, VersionRange)>)> {
    let (code, rest) = body.split_first_chunk()?;
    let code = i16::from_be_bytes(*code);
    let Some((count, rest)) = rest.split_first_chunk() else {
        return (code != 0).then(|| (code, Vec::new()));
    };
    let count = usize::try_from(i32::from_be_bytes(*count)).ok()?;
    let rest = rest.get(..count.checked_mul(6)?)?;
    let i16_at = |chunk: &[u8], at: usize| i16::from_be_bytes([chunk[at], chunk[at + 1]]);
    let (apis, _) = rest.as_chunks::<6>();
    let offered = apis
        .iter()
        .map(|api| (i16_at(api, 0), VersionRange { min: i16_at(api, 2), max: i16_at(api, 4) }))
        .collect();
    Some((code, offered))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const OFFER: [u8; 16] = [0, 0, 0, 0, 0, 1, 0, 3, 0, 0, 0, 13, 0, 0, 0, 0];

    /// A server that returns `responses` to the requests on one connection, in order.
    async fn server(responses: Vec<Vec<u8>>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            for response in responses {
                let length = stream.read_i32().await.unwrap();
                let mut request = vec![0; length as usize];
                stream.read_exact(&mut request).await.unwrap();
                let mut out = ((response.len() + 4) as i32).to_be_bytes().to_vec();
                out.extend_from_slice(&request[4..8]);
                out.extend_from_slice(&response);
                stream.write_all(&out).await.unwrap();
            }
        });
        address
    }

    fn metadata_request() -> MetadataRequest {
        MetadataRequest::default().with_topics(Some(Vec::new()))
    }

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_connection_closed_by_the_server_is_noticed_before_the_next_call() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let mut connection = Connection {
            login: None,
            address: String::new(),
            stream: Box::new(stream),
            timeout: TIMEOUT,
            correlation: 0,
            offered: Vec::new(),
            broken: false,
            last_call: Instant::now(),
        };
        assert!(!connection.is_closed().await);
        drop(server);
        while !connection.is_closed().await {}
    }

    #[tokio::test]
    async fn unsupported_requests_are_rejected() {
        let address = server(vec![OFFER[..12].to_vec()]).await;
        let mut connection = Connection::connect(&address, TIMEOUT).await.unwrap();
        assert_eq!(connection.offered(ApiKey::Metadata), Some(VersionRange { min: 0, max: 13 }));
        let error = connection.call(&DeleteTopicsRequest::default()).await.unwrap_err();
        assert!(matches!(error, ClientError::Unsupported { .. }), "{error}");
        assert!(!connection.is_broken());
    }

    #[tokio::test]
    async fn an_excessive_count_is_an_error() {
        // Tagged fields of the header, throttle time, then 2^32 - 1 brokers.
        let hostile = vec![0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f];
        let address = server(vec![OFFER[..12].to_vec(), hostile]).await;
        let mut connection = Connection::connect(&address, TIMEOUT).await.unwrap();
        let error = connection.call(&metadata_request()).await.unwrap_err();
        assert!(matches!(error, ClientError::Malformed { .. }), "{error}");
    }

    #[tokio::test]
    async fn servers_of_other_protocols_are_detected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            let _ = stream.read(&mut [0; 64]).await;
        });
        let error = Connection::connect(&address, TIMEOUT).await.unwrap_err();
        let ClientError::Io { source, .. } = error else { panic!("{error}") };
        assert!(source.to_string().contains("is this a Kafka listener"), "{source}");
    }

    #[tokio::test]
    async fn a_connection_closed_in_the_middle_is_an_error() {
        let address = server(vec![OFFER[..12].to_vec()]).await;
        let mut connection = Connection::connect(&address, TIMEOUT).await.unwrap();
        let error = connection.call(&metadata_request()).await.unwrap_err();
        assert!(matches!(error, ClientError::Io { .. }), "{error}");
        assert!(connection.is_broken());
    }

    #[test]
    fn truncated_version_lists_are_rejected() {
        assert!(api_versions(&OFFER[..12]).is_some());
        for cut in 0..12 {
            assert!(api_versions(&OFFER[..cut]).is_none(), "cut at {cut}");
        }
        assert_eq!(api_versions(&[0, 35]).unwrap().0, 35);
    }
}
