//! A consumer that only counts bytes, so that it is faster than any broker.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};

/// The defaults of Kafka's consumer.
const PARTITION_BYTES_MAX: i32 = 1 << 20;
const RESPONSE_BYTES_MAX: i32 = 50 << 20;
const WAIT_MS: i32 = 500;
/// The positions in a batch's header.
const LAST_OFFSET_DELTA_AT: usize = 23;
const MAX_TIMESTAMP_AT: usize = 35;

pub struct Fetcher {
    socket: TcpStream,
    topic: &'static str,
    /// For each partition: its next offset, and the timestamp of the batch before it.
    positions: Vec<(i64, i64)>,
    /// How long the broker may wait for records.
    wait_ms: i32,
    response: Vec<u8>,
}

impl Fetcher {
    /// Begins at the offset 0 of each partition.
    pub fn connect(address: &str, topic: &'static str, partitions: u32) -> Result<Fetcher> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        Ok(Fetcher {
            socket,
            topic,
            positions: vec![(0, 0); partitions as usize],
            wait_ms: 0,
            response: Vec::new(),
        })
    }

    /// Lets the broker wait for records, as Kafka's consumer does.
    pub fn waiting(self) -> Fetcher {
        Fetcher { wait_ms: WAIT_MS, ..self }
    }

    /// The next offset in the first partition.
    pub fn offset(&self) -> i64 {
        self.positions[0].0
    }

    /// Fetches once from the partitions that have not reached this timestamp. Returns the bytes of the whole batches.
    pub fn fetch(&mut self, until_ms: i64) -> Result<u64> {
        let due: Vec<usize> =
            (0..self.positions.len()).filter(|at| self.positions[*at].1 < until_ms).collect();
        if due.is_empty() {
            return Ok(0);
        }
        self.socket.write_all(&self.request(&due))?;

        let mut len = [0; 4];
        self.socket.read_exact(&mut len)?;
        let len = u32::from_be_bytes(len) as usize;
        self.response.resize(len.max(self.response.len()), 0);
        self.socket.read_exact(&mut self.response[..len])?;

        // The correlation id, the throttle time, one topic with its name, and the number of partitions.
        let mut rest = &self.response[4 + 4 + 4 + 2 + self.topic.len() + 4..len];
        let mut bytes = 0;
        while !rest.is_empty() {
            let (partition, batches) = next_partition(&mut rest)?;
            bytes += advance(&mut self.positions[partition], batches)?;
        }
        Ok(bytes)
    }

    /// A Fetch of version 4.
    fn request(&self, partitions: &[usize]) -> Vec<u8> {
        let mut out = vec![0; 4];
        // The API, its version, the correlation id, and no client id.
        out.extend([1i16, 4, 0, 0, -1].into_iter().flat_map(i16::to_be_bytes));
        // No replica id, the longest wait, the fewest and the most bytes, and the isolation level.
        out.extend([-1, self.wait_ms, 1, RESPONSE_BYTES_MAX].into_iter().flat_map(i32::to_be_bytes));
        out.push(0);

        out.extend(1i32.to_be_bytes());
        out.extend((self.topic.len() as i16).to_be_bytes());
        out.extend(self.topic.bytes());
        out.extend((partitions.len() as i32).to_be_bytes());
        for &partition in partitions {
            out.extend((partition as i32).to_be_bytes());
            out.extend(self.positions[partition].0.to_be_bytes());
            out.extend(PARTITION_BYTES_MAX.to_be_bytes());
        }

        let len = out.len() as u32 - 4;
        out[..4].copy_from_slice(&len.to_be_bytes());
        out
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N]> {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().context("the response is too short")
}

/// Takes a partition's index and batches from a response.
fn next_partition<'a>(rest: &mut &'a [u8]) -> Result<(usize, &'a [u8])> {
    // After the index, the error, two offsets, and an empty list of aborted transactions.
    const LEN_AT: usize = 4 + 2 + 8 + 8 + 4;
    let error = i16::from_be_bytes(field(rest, 4)?);
    ensure!(error == 0, "a Fetch has failed with the error {error}");

    let partition = u32::from_be_bytes(field(rest, 0)?) as usize;
    let len = i32::from_be_bytes(field(rest, LEN_AT)?).max(0) as usize;
    let (batches, after) = rest[LEN_AT + 4..].split_at_checked(len).context("the response is too short")?;
    *rest = after;
    Ok((partition, batches))
}

/// Moves a position past the whole batches, and returns their bytes. Kafka may cut the last one.
fn advance(position: &mut (i64, i64), batches: &[u8]) -> Result<u64> {
    let mut rest = batches;
    while let Ok(len) = field(rest, 8)
        && let Some((batch, after)) = rest.split_at_checked(12 + u32::from_be_bytes(len) as usize)
    {
        let last_delta = i32::from_be_bytes(field(batch, LAST_OFFSET_DELTA_AT)?);
        let next_offset = i64::from_be_bytes(field(batch, 0)?) + i64::from(last_delta) + 1;
        *position = (next_offset, i64::from_be_bytes(field(batch, MAX_TIMESTAMP_AT)?));
        rest = after;
    }
    Ok((batches.len() - rest.len()) as u64)
}
