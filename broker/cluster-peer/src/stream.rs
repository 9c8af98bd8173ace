//! A connection between two brokers, with or without mutual TLS.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_base_net::vectored;
use chronik_base_tls::{HANDSHAKE_BYTE, Tls, TlsStream};
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

const FIRST_BYTE_LIMIT: Duration = Duration::from_secs(5);

/// Brokers with neighbouring modes work together, so that a cluster gets TLS by rolling restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// Accepts both, and connects without TLS.
    Allowed,
    /// Accepts both, and connects with TLS.
    Preferred,
    Required,
}

#[derive(Clone, Debug)]
pub struct PeerTls {
    pub mode: TlsMode,
    pub tls: Arc<Tls>,
}

pub enum Reader {
    Plain(OwnedReadHalf),
    Tls(ReadHalf<TlsStream>),
}

pub enum Writer {
    Plain(OwnedWriteHalf),
    Tls(WriteHalf<TlsStream>),
}

fn plain(stream: TcpStream) -> (Reader, Writer) {
    let (read, write) = stream.into_split();
    (Reader::Plain(read), Writer::Plain(write))
}

fn encrypted(stream: TlsStream) -> (Reader, Writer) {
    let (read, write) = tokio::io::split(stream);
    (Reader::Tls(read), Writer::Tls(write))
}

pub async fn connect(
    config: Option<&PeerTls>,
    address: &str,
    stream: TcpStream,
) -> io::Result<(Reader, Writer)> {
    match config.filter(|config| config.mode != TlsMode::Allowed) {
        Some(config) => Box::pin(config.tls.connect(address, stream)).await.map(encrypted),
        None => Ok(plain(stream)),
    }
}

/// `None` if the other side has closed the connection without sending anything. A first message without TLS begins with
/// a zero byte.
pub async fn accept(config: Option<&PeerTls>, stream: TcpStream) -> io::Result<Option<(Reader, Writer)>> {
    let mut first = [0];
    if timeout(FIRST_BYTE_LIMIT, stream.peek(&mut first)).await?? == 0 {
        return Ok(None);
    }
    let refuse = |why: &str| Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    match (config, first == [HANDSHAKE_BYTE]) {
        (Some(config), true) => Ok(Some(encrypted(Box::pin(config.tls.accept(stream)).await?))),
        (Some(PeerTls { mode: TlsMode::Required, .. }), false) => {
            refuse("it does not use TLS, but chronik.peer.tls is required here")
        }
        (None, true) => refuse("it uses TLS, but chronik.peer.tls is disabled here"),
        (_, false) => Ok(Some(plain(stream))),
    }
}

/// Moves a connection to the runtime that calls this.
pub fn moved(read: Reader, write: Writer) -> io::Result<(Reader, Writer)> {
    match (read, write) {
        (Reader::Plain(read), Writer::Plain(write)) => {
            let stream = read.reunite(write).map_err(io::Error::other)?;
            Ok(plain(TcpStream::from_std(stream.into_std()?)?))
        }
        (Reader::Tls(read), Writer::Tls(write)) if read.is_pair_of(&write) => {
            // The socket cannot be taken out of the session, only replaced.
            let mut stream = read.unsplit(write);
            let (socket, _) = stream.get_mut();
            *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
            Ok(encrypted(stream))
        }
        _ => Err(io::Error::other("the reader and the writer belong to different connections")),
    }
}

impl Reader {
    pub async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Reader::Plain(read) => read.read_buf(buffer).await,
            Reader::Tls(read) => match read.read_buf(buffer).await {
                // Messages have lengths, so brokers need not announce the end.
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
                Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                    Err(io::Error::other(format!("TLS: {e}")))
                }
                result => result,
            },
        }
    }
}

impl Writer {
    pub async fn write_all(&mut self, pieces: &mut Vec<Bytes>) -> io::Result<()> {
        match self {
            Writer::Plain(write) => vectored::write_all(write, pieces).await,
            Writer::Tls(write) => vectored::write_all(write, pieces).await,
        }
    }
}
