//! A connection that moves on to the next broker until one serves the request. Without metadata, clients also reach leaders and
//! coordinators that have been replaced.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::CLIENT_PORT;
use crate::os::{HostId, address_of};
use crate::random::{number, pause};
use crate::run::Run;

pub struct Route {
    pub broker: HostId,
    /// How long a request may take.
    pub patience: Duration,
    /// How long a Fetch request waits for records, such as those from the tier.
    pub fetch_wait_ms: i32,
    brokers: usize,
    stream: Option<TcpStream>,
}

/// The answer to a request that needs no further attempt.
pub struct Answer<T> {
    pub response: T,
    pub error: Option<ResponseError>,
    /// The attempts before that got no answer. They may still arrive at any time.
    pub unanswered: usize,
}

pub fn is_retriable(error: ResponseError) -> bool {
    error.is_retriable() || error == ResponseError::ConcurrentTransactions
}

pub fn encode_request<R: Request>(version: i16, request: &R) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_u32(0);
    let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    header
        .encode(&mut frame, R::header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .expect("a valid request");
    let len = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}

pub async fn read_response<R: Request>(
    version: i16,
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<R::Response> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;

    let mut frame = Bytes::from(frame);
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
    Ok(header.and_then(|_| R::Response::decode(&mut frame, version)).expect("a valid response"))
}

impl Route {
    /// Begins with any broker.
    pub fn new(run: &Run) -> Route {
        Route::to_any_of(run.mix.brokers())
    }

    pub fn to_any_of(brokers: usize) -> Route {
        Route { brokers, ..Route::to(number(1..=brokers as u64) as HostId) }
    }

    /// For calls of one broker.
    pub fn to(broker: HostId) -> Route {
        Route { broker, patience: Duration::from_secs(3), fetch_wait_ms: 0, brokers: broker, stream: None }
    }

    /// The timeout for a request that has one, which lets its response arrive in time.
    pub fn timeout_ms(&self) -> i32 {
        self.patience.as_millis() as i32 - 500
    }

    /// One attempt. `None` if there is no answer.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        self.attempt(version, request).await.flatten()
    }

    /// The outer `None`: nothing was sent.
    async fn attempt<R: Request>(&mut self, version: i16, request: &R) -> Option<Option<R::Response>> {
        let frame = encode_request(version, request);

        // It is put back only after a whole response, so that a call can be cancelled.
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                timeout(Duration::from_secs(1), TcpStream::connect((address_of(self.broker), CLIENT_PORT)))
                    .await
                    .ok()?
                    .ok()?
            }
        };
        let exchange = async {
            stream.write_all(&frame).await?;
            read_response::<R>(version, &mut stream).await
        };
        let Ok(Ok(response)) = timeout(self.patience, exchange).await else { return Some(None) };
        self.stream = Some(stream);
        Some(Some(response))
    }

    /// Continues with another broker, after a pause.
    pub async fn move_on(&mut self) {
        (self.broker, self.stream) = (self.broker % self.brokers + 1, None);
        pause(20..=200).await;
    }

    /// Sends a request until it succeeds, or fails with an error that is not retriable. `code` finds the error code in a response.
    pub async fn retry<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Answer<R::Response> {
        let mut unanswered = 0;
        loop {
            let (broker, api) =
                (self.broker, std::any::type_name::<R>().rsplit(':').next().unwrap_or_default());
            match self.attempt(version, request).await {
                Some(Some(response)) => match ResponseError::try_from_code(code(&response)) {
                    Some(
                        ResponseError::ConcurrentTransactions | ResponseError::CoordinatorLoadInProgress,
                    ) => {
                        pause(20..=200).await;
                        continue;
                    }
                    Some(error) if is_retriable(error) => {
                        tracing::trace!("{api} to broker {broker}: {error}")
                    }
                    error => {
                        tracing::trace!("{api} to broker {broker}: {error:?}");
                        return Answer { response, error, unanswered };
                    }
                },
                sent => {
                    tracing::trace!("{api} to broker {broker}: no answer");
                    unanswered += usize::from(sent.is_some());
                }
            }
            self.move_on().await;
        }
    }
}
