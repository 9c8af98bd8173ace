//! A non-blocking connection with buffers, used by the generator and the floor.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use rustls::ClientConnection;

/// The maximum size of a frame, which limits the size of the input buffer.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// A connection.
#[derive(Debug)]
pub struct Wire {
    stream: TcpStream,
    /// The TLS session, if any. It buffers the unsent bytes instead of `output`.
    tls: Option<Box<ClientConnection>>,
    input: Vec<u8>,
    /// The start of the first unread frame.
    read_at: usize,
    /// The end of the received bytes.
    filled: usize,
    output: Vec<u8>,
    written: usize,
}

impl Wire {
    /// Creates a connection from a connected socket.
    ///
    /// # Errors
    /// When the socket cannot be made non-blocking.
    pub fn new(stream: TcpStream, input_bytes: usize) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            tls: None,
            input: vec![0; input_bytes],
            read_at: 0,
            filled: 0,
            output: Vec::new(),
            written: 0,
        })
    }

    /// Continues a connection whose handshake is complete.
    pub fn with_tls(self, mut tls: ClientConnection) -> Self {
        tls.set_buffer_limit(None);
        Self { tls: Some(Box::new(tls)), ..self }
    }

    /// The socket, for epoll.
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Whether there are bytes that could not be sent yet.
    pub fn is_blocked(&self) -> bool {
        !self.output.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Sends a frame. What does not fit into the socket is sent by [`flush`](Self::flush).
    ///
    /// # Errors
    /// When the connection has failed.
    pub fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(frame)?;
            return self.flush();
        }
        let mut rest = frame;
        while !self.is_blocked() && !rest.is_empty() {
            match self.stream.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.extend_from_slice(rest);
        Ok(())
    }

    /// Sends the remaining bytes, as far as they fit into the socket.
    ///
    /// # Errors
    /// When the connection has failed.
    pub fn flush(&mut self) -> io::Result<()> {
        loop {
            let written = match &mut self.tls {
                Some(tls) if tls.wants_write() => tls.write_tls(&mut self.stream),
                None if self.written < self.output.len() => self.stream.write(&self.output[self.written..]),
                _ => break,
            };
            match written {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.written = 0;
        Ok(())
    }

    /// Receives data with a single read. That is sufficient, since epoll is level-triggered.
    ///
    /// # Errors
    /// When the connection has failed; `UnexpectedEof` when it was closed.
    pub fn receive(&mut self) -> io::Result<()> {
        if self.read_at > 0 {
            self.input.copy_within(self.read_at..self.filled, 0);
            self.filled -= self.read_at;
            self.read_at = 0;
        }
        if self.filled == self.input.len() {
            // The frame is larger than the buffer, so double its size.
            self.input.resize((self.filled * 2).max(4096), 0);
        }
        match self.read() {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => {
                self.filled += bytes;
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Like [`Read::read`], to the end of the received bytes.
    fn read(&mut self) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.stream.read(&mut self.input[self.filled..]) };
        tls.read_tls(&mut self.stream)?;
        // All decrypted bytes must be read now, because epoll does not report those left in the TLS buffer.
        let decrypted = tls.process_new_packets().map_err(io::Error::other)?.plaintext_bytes_to_read();
        self.input.resize(self.input.len().max(self.filled + decrypted), 0);
        tls.reader().read(&mut self.input[self.filled..])
    }

    /// The next complete frame, without its length.
    ///
    /// # Errors
    /// `InvalidData` for an invalid length.
    pub fn next_frame(&mut self) -> io::Result<Option<&[u8]>> {
        let received = &self.input[self.read_at..self.filled];
        let Some((length, rest)) = received.split_first_chunk() else { return Ok(None) };
        let length = i32::from_be_bytes(*length);
        let length = usize::try_from(length).ok().filter(|n| *n <= FRAME_BYTES_MAX).ok_or_else(|| {
            io::Error::new(ErrorKind::InvalidData, format!("invalid frame length {length}"))
        })?;
        let Some(frame) = rest.get(..length) else { return Ok(None) };
        self.read_at += 4 + length;
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn pair() -> (TcpStream, Wire) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (near, Wire::new(listener.accept().unwrap().0, 16).unwrap())
    }

    /// Reads until a frame is complete or the connection is closed.
    fn frame(wire: &mut Wire) -> io::Result<Vec<u8>> {
        loop {
            if let Some(frame) = wire.next_frame()? {
                return Ok(frame.to_vec());
            }
            wire.receive()?;
            std::thread::yield_now();
        }
    }

    #[test]
    fn frames_are_assembled_from_partial_reads() {
        let (mut near, mut wire) = pair();
        let long = [0, 0, 1, 0].into_iter().chain([8; 256]).collect::<Vec<u8>>();
        near.write_all(&[0, 0, 0, 2, 1, 2, 0, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(frame(&mut wire).unwrap(), [1, 2]);
        assert!(frame(&mut wire).unwrap().is_empty());
        near.write_all(&long[2..]).unwrap();
        drop(near);
        assert_eq!(frame(&mut wire).unwrap(), [8; 256]);
        assert_eq!(frame(&mut wire).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn unsent_bytes_are_buffered() {
        let (mut near, mut wire) = pair();
        let big = vec![5; 8 << 20];
        wire.send(&big).unwrap();
        assert!(wire.is_blocked());
        wire.send(&[6]).unwrap();
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            near.read_to_end(&mut all).unwrap();
            all
        });
        while wire.is_blocked() {
            wire.flush().unwrap();
            std::thread::yield_now();
        }
        drop(wire);
        let all = reader.join().unwrap();
        assert_eq!((all.len(), all.last()), (big.len() + 1, Some(&6)));
    }

    #[test]
    fn an_invalid_length_is_an_error() {
        let (mut near, mut wire) = pair();
        near.write_all(b"HTTP/1.1").unwrap();
        assert_eq!(frame(&mut wire).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
