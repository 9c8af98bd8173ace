//! Messages on a connection: a length, then JSON, then bytes that some messages have in addition.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::wire::frame::{FrameError, FrameSplitter, READ_BUFFER_MIN, SIZE_LEN};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::stream::{self, Reader, Writer};

/// The largest message. The largest ones are batches of metadata records, and clients' requests that are sent on.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The largest message before the other side has introduced itself.
pub const HANDSHAKE_BYTES_MAX: usize = 16 << 10;
/// How long a connection may stall in the middle of a message.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// The slowest link on which large messages still arrive: about half a megabit a second.
const BYTES_PER_SECOND_MIN: usize = 64 << 10;

/// After a larger message, the connection gives up its buffer, which an idle one would keep for ever.
const KEPT_BUFFER_BYTES: usize = 256 << 10;
/// Up to this size, a message gets its whole buffer at once, since growing it would copy the records.
const FIRST_BUFFER_BYTES: usize = 2 << 20;
/// Enough for the JSON of most messages.
const HEAD_BYTES: usize = 1 << 10;
/// If attachments are smaller on average, copying them costs less than writing each from its own memory.
const PIECE_BYTES_MIN: usize = 4 << 10;

fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Why a frame is not a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("it is empty")]
    Empty,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{0} unexpected bytes at its end")]
    UnexpectedBytes(usize),
    #[error("its {0} bytes of records do not match the announced sizes")]
    RecordBytes(usize),
}

/// What can be sent on a connection.
pub trait Message: Serialize + DeserializeOwned {
    /// Writes the JSON [without serde](super::direct_json), if this message is a frequent one.
    fn write_direct(&self, _out: &mut Vec<u8>) -> Option<()> {
        None
    }

    /// Reads the JSON of such a message, and leaves the rest in `input`.
    fn read_direct(_input: &mut &[u8]) -> Option<Self> {
        None
    }

    /// Bulk bytes, which are sent after the JSON instead of in it.
    fn attached(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Takes the bytes that have arrived after the JSON.
    ///
    /// # Errors
    /// When the message does not announce these bytes.
    fn attach(&mut self, bytes: Bytes) -> Result<(), DecodeError> {
        if bytes.is_empty() { Ok(()) } else { Err(DecodeError::UnexpectedBytes(bytes.len())) }
    }
}

/// An encoded message. It shares the memory of large attachments.
pub struct Frame {
    pieces: Vec<Bytes>,
    /// The size of all pieces.
    pub bytes: usize,
}

impl Frame {
    /// How long it may be on its way over a slow link, in whole seconds: nothing for a small message.
    pub fn transfer_limit(&self) -> Duration {
        Duration::from_secs((self.bytes / BYTES_PER_SECOND_MIN) as u64)
    }
}

/// Encodes a message as a frame.
pub fn encode(message: &impl Message) -> io::Result<Frame> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    // The size is filled in below, when it is known.
    head.put_i32(0);
    if message.write_direct(&mut head).is_none() {
        head.truncate(SIZE_LEN);
        serde_json::to_writer(&mut head, message)?;
    }

    let mut pieces = message.attached();
    let bytes = head.len() + pieces.iter().map(Bytes::len).sum::<usize>();
    let size = bytes - SIZE_LEN;
    if size > MESSAGE_BYTES_MAX {
        return Err(invalid(format!("a message of {size} bytes is over the limit of {MESSAGE_BYTES_MAX}")));
    }
    head[..SIZE_LEN].copy_from_slice(&i32::try_from(size).map_err(invalid)?.to_be_bytes());

    // Small attachments are copied behind the JSON.
    if bytes < (1 + pieces.len()) * PIECE_BYTES_MIN {
        head.reserve(bytes - head.len());
        for piece in pieces.drain(..) {
            head.extend_from_slice(&piece);
        }
    }
    pieces.insert(0, head.into());
    Ok(Frame { pieces, bytes })
}

fn decode<T: Message>(frame: &Bytes) -> Result<T, DecodeError> {
    let mut rest = &frame[..];
    let (mut message, json_bytes) = match T::read_direct(&mut rest) {
        Some(message) => (message, frame.len() - rest.len()),
        None => {
            let mut json = serde_json::Deserializer::from_slice(frame).into_iter::<T>();
            (json.next().ok_or(DecodeError::Empty)??, json.byte_offset())
        }
    };
    message.attach(frame.slice(json_bytes..))?;
    Ok(message)
}

/// Sends a frame.
pub async fn send(write: &mut Writer, mut frame: Frame) -> io::Result<()> {
    timeout(STALL_LIMIT + frame.transfer_limit(), write.write_all(&mut frame.pieces))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Reads messages. Beyond [`FIRST_BUFFER_BYTES`], the buffer grows as bytes arrive, not by the length that the other
/// side announces.
pub struct Messages {
    read: Reader,
    buffer: BytesMut,
    splitter: FrameSplitter,
}

impl Messages {
    pub fn new(read: Reader) -> Messages {
        Messages { read, buffer: BytesMut::new(), splitter: FrameSplitter::new(HANDSHAKE_BYTES_MAX) }
    }

    /// Moves the connection to the runtime that calls this.
    pub fn moved(self, write: Writer) -> io::Result<(Messages, Writer)> {
        let (read, write) = stream::moved(self.read, write)?;
        Ok((Messages { read, ..self }, write))
    }

    /// Raises the size limit of messages. To be called after the handshake.
    pub fn accept_large(&mut self) {
        self.splitter = FrameSplitter::new(MESSAGE_BYTES_MAX);
    }

    /// The next message; `None` if the other side has closed the connection. Nothing is lost if this is cancelled.
    ///
    /// # Errors
    /// Of the kind `InvalidData` if the other side has sent something that is not a valid message.
    pub async fn next<T: Message>(&mut self) -> io::Result<Option<T>> {
        self.next_with(&|| {}).await
    }

    /// Like [`Messages::next`]. Calls `on_part` each time that a part of the message has arrived, but not all of it.
    pub async fn next_with<T: Message>(&mut self, on_part: &(dyn Fn() + Sync)) -> io::Result<Option<T>> {
        let wrong = |e: FrameError| match e {
            FrameError::TooLarge { size, max } => {
                invalid(format!("a message of {size} bytes is over the limit of {max}"))
            }
            FrameError::Negative { .. } => invalid(e),
        };
        loop {
            if let Some(frame) = self.splitter.next_frame(&mut self.buffer).map_err(wrong)? {
                if frame.len() > KEPT_BUFFER_BYTES {
                    // The bytes after the frame move to a new buffer, so that the large one is freed with the message.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return decode(&frame)
                    .map(Some)
                    .map_err(|why| invalid(format!("a malformed message: {why}")));
            }

            // If the announced size is moderate, room is made for the whole message. Otherwise, and while the size is
            // not known, the splitter grows the buffer in steps.
            match self.splitter.size(&self.buffer).map_err(wrong)? {
                Some(size @ READ_BUFFER_MIN..=FIRST_BUFFER_BYTES) => {
                    self.buffer.reserve(SIZE_LEN + size - self.buffer.len())
                }
                _ => self.splitter.reserve(&mut self.buffer).map_err(wrong)?,
            }

            // Between messages, a connection may be silent for as long as it likes.
            let in_message = !self.buffer.is_empty();
            let reading = self.read.read_buf(&mut self.buffer);
            let bytes_read = if in_message {
                on_part();
                let stalled = |_| invalid("timed out waiting for the rest of a message");
                timeout(STALL_LIMIT, reading).await.map_err(stalled)??
            } else {
                reading.await?
            };
            match bytes_read {
                0 if in_message => return Err(io::ErrorKind::UnexpectedEof.into()),
                0 => return Ok(None),
                _ => {}
            }
        }
    }
}
