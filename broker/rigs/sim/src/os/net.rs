//! TCP between the machines. Each direction of a connection delivers its segments in order, after a random delay. While a
//! link is cut they wait, as if they were retransmitted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

use super::poll::{READABLE, WRITABLE, Watch};
use super::{Errno, Event, HostId, Nanos, Object, World};

const CLOSED: u32 = (libc::EPOLLIN | libc::EPOLLRDHUP) as u32;
const FAILED: u32 = CLOSED | WRITABLE | (libc::EPOLLERR | libc::EPOLLHUP) as u32;
const FIRST_EPHEMERAL_PORT: usize = 32_768;

/// A fault of the network between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cut {
    /// Nothing gets from the first to the second.
    Packets(HostId, HostId),
    /// The connections that the first has opened to the second are silent, as behind a firewall.
    Connections(HostId, HostId),
}

/// Cuts links at the moment when a machine sends a certain message, before that arrives anywhere.
pub struct Trap {
    pub sender: HostId,
    pub is_sprung_by: fn(&[u8]) -> bool,
    pub cuts: Vec<Cut>,
}

pub fn address_of(host: HostId) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, host as u8)
}

enum Segment {
    Open,
    Accepted,
    Data(Vec<u8>),
    End,
    Reset,
}

struct Socket {
    host: HostId,
    local: SocketAddrV4,
    remote: Option<SocketAddrV4>,
    /// The socket at the other end.
    other: Option<usize>,
    is_opener: bool,
    is_connected: bool,
    is_closed: bool,
    /// The other end has sent all that it will.
    has_ended: bool,
    error: Option<Errno>,
    received: VecDeque<u8>,
    outgoing: VecDeque<(Nanos, Segment)>,
    /// For a listener: the connections that were not accepted yet.
    backlog: VecDeque<usize>,
    watch: Watch,
}

impl Socket {
    /// Its own machine, and the one at the other end.
    fn ends(&self) -> (HostId, HostId) {
        (self.host, self.remote.map_or(0, |remote| remote.ip().octets()[3].into()))
    }
}

#[derive(Default)]
pub(super) struct Network {
    sockets: Vec<Socket>,
    listeners: BTreeMap<SocketAddrV4, usize>,
    cuts: Vec<Cut>,
    /// What is added to the delay of each segment between two machines, by their ids in ascending order.
    delays: BTreeMap<(HostId, HostId), Nanos>,
    trap: Option<Trap>,
    /// Sockets whose segments wait for a link or a machine.
    stalled: BTreeSet<usize>,
}

impl World {
    pub fn cut(&mut self, cut: Cut) {
        self.net.cuts.push(cut);
    }

    pub fn mend(&mut self, cut: Cut) {
        if let Some(index) = self.net.cuts.iter().position(|known| *known == cut) {
            self.net.cuts.remove(index);
        }
        self.retransmit();
    }

    /// Sets the additional delay between two machines, in each direction.
    pub fn set_delay(&mut self, one: HostId, other: HostId, delay: Nanos) {
        self.net.delays.insert((one.min(other), one.max(other)), delay);
    }

    /// Returns the previous trap, unless it was sprung.
    pub fn set_trap(&mut self, trap: Option<Trap>) -> Option<Trap> {
        std::mem::replace(&mut self.net.trap, trap)
    }

    pub fn has_trap(&self) -> bool {
        self.net.trap.is_some()
    }

    /// Tries the stalled segments again. Each connection notices at its own time that it can continue.
    pub(super) fn retransmit(&mut self) {
        for socket in std::mem::take(&mut self.net.stalled) {
            let at = self.now + self.random.between(0, 1_000_000_000);
            self.add_event(at, Event::Deliver(socket));
        }
    }

    fn new_socket(&mut self, host: HostId) -> usize {
        let id = self.net.sockets.len();
        self.net.sockets.push(Socket {
            host,
            local: SocketAddrV4::new(
                address_of(host),
                (FIRST_EPHEMERAL_PORT + id % FIRST_EPHEMERAL_PORT) as u16,
            ),
            remote: None,
            other: None,
            is_opener: false,
            is_connected: false,
            is_closed: false,
            has_ended: false,
            error: None,
            received: VecDeque::new(),
            outgoing: VecDeque::new(),
            backlog: VecDeque::new(),
            watch: None,
        });
        id
    }

    pub(super) fn add_socket(&mut self) -> i32 {
        let socket = self.new_socket(self.host());
        self.add_descriptor(Object::Socket(socket))
    }

    pub(super) fn socket(&self, fd: i32) -> Result<usize, Errno> {
        match self.object(fd)? {
            Object::Socket(socket) => Ok(socket),
            _ => Err(libc::ENOTSOCK),
        }
    }

    /// Binds a socket, which listens from then on.
    pub(super) fn bind(&mut self, id: usize, port: u16) {
        let socket = &mut self.net.sockets[id];
        socket.local.set_port(port);
        self.net.listeners.insert(socket.local, id);
    }

    /// Loopback addresses lead to machine 0.
    pub(super) fn connect(&mut self, id: usize, to: SocketAddrV4) {
        let to = if to.ip().is_loopback() { SocketAddrV4::new(address_of(0), to.port()) } else { to };
        let socket = &mut self.net.sockets[id];
        (socket.remote, socket.is_opener) = (Some(to), true);
        self.send_segment(id, Segment::Open);
    }

    pub(super) fn accept(&mut self, id: usize) -> Result<i32, Errno> {
        let accepted = self.net.sockets[id].backlog.pop_front().ok_or(libc::EAGAIN)?;
        Ok(self.add_descriptor(Object::Socket(accepted)))
    }

    pub(super) fn local_address(&self, id: usize) -> SocketAddrV4 {
        self.net.sockets[id].local
    }

    pub(super) fn remote_address(&self, id: usize) -> Result<SocketAddrV4, Errno> {
        let socket = &self.net.sockets[id];
        socket.remote.filter(|_| socket.is_connected).ok_or(libc::ENOTCONN)
    }

    pub(super) fn socket_error(&self, id: usize) -> Option<Errno> {
        self.net.sockets[id].error
    }

    /// Never has to wait: buffers have no limit.
    pub(super) fn send(&mut self, id: usize, bytes: Vec<u8>) -> Result<usize, Errno> {
        if self.net.sockets[id].error.is_some() {
            return Err(libc::EPIPE);
        }
        self.trace_bytes(&bytes);
        let sender = self.net.sockets[id].host;
        if let Some(trap) = self.net.trap.take_if(|trap| trap.sender == sender && (trap.is_sprung_by)(&bytes))
        {
            self.net.cuts.extend(trap.cuts);
        }
        let len = bytes.len();
        self.send_segment(id, Segment::Data(bytes));
        Ok(len)
    }

    pub(super) fn receive(&mut self, id: usize, buffer: &mut [u8], peek: bool) -> Result<usize, Errno> {
        let socket = &mut self.net.sockets[id];
        if socket.received.is_empty() {
            return if socket.has_ended { Ok(0) } else { Err(socket.error.unwrap_or(libc::EAGAIN)) };
        }
        let len = buffer.len().min(socket.received.len());
        buffer[..len].copy_from_slice(&socket.received.make_contiguous()[..len]);
        if !peek {
            socket.received.drain(..len);
        }
        Ok(len)
    }

    pub(super) fn shut_down(&mut self, id: usize) {
        self.send_segment(id, Segment::End);
    }

    pub(super) fn close_socket(&mut self, id: usize) {
        let socket = &mut self.net.sockets[id];
        (socket.is_closed, socket.watch, socket.received) = (true, None, VecDeque::new());
        let (backlog, is_off) = (std::mem::take(&mut socket.backlog), self.hosts[socket.host].is_off);
        if is_off || !socket.is_connected {
            socket.outgoing.clear();
        } else {
            self.shut_down(id);
        }
        self.net.listeners.retain(|_, listener| *listener != id);
        backlog.into_iter().for_each(|waiting| self.close_socket(waiting));
    }

    /// Replaces the registration of a socket. Returns the old one, and the socket's state as events.
    pub(super) fn watch_socket(&mut self, id: usize, watch: Watch) -> (Watch, u32) {
        let socket = &mut self.net.sockets[id];
        let is_readable = !socket.received.is_empty() || !socket.backlog.is_empty();
        let states = [
            (is_readable, READABLE),
            (socket.is_connected, WRITABLE),
            (socket.has_ended, CLOSED),
            (socket.error.is_some(), FAILED),
        ];
        let events = states.into_iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events);
        (std::mem::replace(&mut socket.watch, watch), events)
    }

    fn send_segment(&mut self, id: usize, segment: Segment) {
        let delay = match self.random.one_in(50) {
            _ if self.has_steady_network => self.random.between(20_000, 100_000),
            true => self.random.between(1_000_000, 100_000_000),
            false => self.random.between(20_000, 2_000_000),
        };
        let (from, to) = self.net.sockets[id].ends();
        let delay = delay + self.net.delays.get(&(from.min(to), from.max(to))).unwrap_or(&0);
        let outgoing = &mut self.net.sockets[id].outgoing;
        let at = outgoing.back().map_or(0, |(last, _)| *last).max(self.now + delay);
        outgoing.push_back((at, segment));
        self.add_event(at, Event::Deliver(id));
    }

    fn is_stalled(&self, id: usize) -> bool {
        let socket = &self.net.sockets[id];
        let (from, to) = socket.ends();
        let connections =
            if socket.is_opener { Cut::Connections(from, to) } else { Cut::Connections(to, from) };
        self.hosts[to].is_off
            || self.net.cuts.iter().any(|cut| [Cut::Packets(from, to), connections].contains(cut))
    }

    /// Delivers the segments of a socket that are due.
    pub(super) fn deliver(&mut self, id: usize) {
        if self.is_stalled(id) {
            self.net.stalled.insert(id);
            return;
        }
        let now = self.now;
        while let Some((_, segment)) = self.net.sockets[id].outgoing.pop_front_if(|(at, _)| *at <= now) {
            match (segment, self.net.sockets[id].other) {
                (Segment::Open, _) => self.open_connection(id),
                (segment, Some(other)) => self.arrive(other, segment),
                (_, None) => {}
            }
        }
    }

    fn open_connection(&mut self, opener: usize) {
        let Socket { local, remote: Some(remote), .. } = self.net.sockets[opener] else { return };
        let id = self.new_socket(remote.ip().octets()[3].into());
        self.net.sockets[opener].other = Some(id);
        let socket = &mut self.net.sockets[id];
        (socket.local, socket.remote, socket.other, socket.is_connected) =
            (remote, Some(local), Some(opener), true);
        let Some(&listener) = self.net.listeners.get(&remote) else {
            return self.send_segment(id, Segment::Reset);
        };
        self.send_segment(id, Segment::Accepted);
        self.net.sockets[listener].backlog.push_back(id);
        self.notify(self.net.sockets[listener].watch, READABLE);
    }

    fn arrive(&mut self, id: usize, segment: Segment) {
        let socket = &mut self.net.sockets[id];
        let events = match segment {
            Segment::Accepted | Segment::Data(_) if socket.is_closed => {
                return self.send_segment(id, Segment::Reset);
            }
            Segment::Open | Segment::Accepted => {
                socket.is_connected = true;
                WRITABLE
            }
            Segment::Data(bytes) => {
                socket.received.extend(&bytes);
                READABLE
            }
            Segment::End => {
                socket.has_ended = true;
                CLOSED
            }
            Segment::Reset => {
                socket.error = Some(if socket.is_connected { libc::ECONNRESET } else { libc::ECONNREFUSED });
                FAILED
            }
        };
        let watch = socket.watch;
        self.notify(watch, events);
    }
}
