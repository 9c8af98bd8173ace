//! Brokers that talk to each other over the loopback device.

use std::io::{Read, Write};
use std::sync::atomic::Ordering;

use chronik_base_protocol::ids::{DiskUuid, Uuid};
use chronik_logic_controller::BrokerRequest;
use chronik_logic_data::blob::Blob;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;

const CONNECTIONS_MAX: usize = 32;

struct One {
    peers: Arc<Peers>,
    address: String,
    serving: JoinHandle<()>,
}

/// A broker of the cluster `c` that is reached at a free port.
async fn one(id: i32, disk: u128) -> One {
    one_on(Handle::current(), id, disk).await
}

/// The same, with another runtime for everything that clients must not delay.
async fn one_on(control: Handle, id: i32, disk: u128) -> One {
    let listener = control.spawn(TcpListener::bind("127.0.0.1:0")).await.unwrap().unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let me = Introduction {
        cluster_id: Some("c".to_string()),
        ..Introduction::new(BrokerId(id), DiskUuid(Uuid::from_u128(disk)), address.clone())
    };
    let peers = Peers::new(me, control.clone(), PeerMetrics::default(), None);
    let serving = control.spawn(peers.clone().serve(listener, CONNECTIONS_MAX));
    One { peers, address, serving }
}

#[tokio::test]
async fn brokers_find_each_other_again() {
    let (a, b) = (one(1, 1).await, one(2, 2).await);
    let ping = || a.peers.call(BrokerId(2), PeerRequest::Ping);
    assert_eq!(ping().await, Err(PeerError::NoAddress(BrokerId(2))));
    a.peers.learn(BrokerId(2), &b.address);
    assert_eq!(ping().await, Ok(PeerResponse::Done));
    // The other one has learned from that where the first one is.
    assert_eq!(b.peers.call(BrokerId(1), PeerRequest::Ping).await, Ok(PeerResponse::Done));
    let (who, _) = a.peers.ask(&b.address, PeerRequest::Ping).await.unwrap();
    assert_eq!(who, *b.peers.me());

    b.serving.abort();
    let _ = b.serving.await;
    while ping().await.is_ok() {}
    let again = one(2, 2).await;
    a.peers.learn(BrokerId(2), &again.address);
    while let Err(e) = ping().await {
        assert!(matches!(e, PeerError::Closed { .. } | PeerError::Unreachable { .. }), "{e}");
    }
    again.peers.isolated.store(true, Ordering::SeqCst);
    let limit = Duration::from_millis(50);
    let late = a.peers.call_within(limit, BrokerId(2), PeerRequest::Ping).await;
    assert_eq!(late, Err(PeerError::TimedOut { address: again.address.clone(), limit }));
    again.peers.isolated.store(false, Ordering::SeqCst);
    assert_eq!(ping().await, Ok(PeerResponse::Done));
}

#[tokio::test]
async fn a_broker_is_reached_where_it_was_seen_whatever_its_name_leads_to() {
    let stranger = one(2, 9).await;
    stranger.peers.introduce(|me| me.cluster_id = Some("d".to_string()));
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for found in [None, stranger.address.parse().ok(), closed.local_addr().ok()] {
        let (a, b) = (one(1, 1).await, one(2, 2).await);
        let name = b.address.replace("127.0.0.1", "b.invalid");
        b.peers.introduce(|me| me.address = name.clone());
        b.peers.ask(&a.address, PeerRequest::Ping).await.unwrap();
        a.peers.dialer.answer(&name, found);
        assert!(!a.peers.refuses_connections(BrokerId(2)).await, "{found:?}");
        a.peers.dialer.answer(&name, found);
        assert_eq!(a.peers.call(BrokerId(2), PeerRequest::Ping).await, Ok(PeerResponse::Done), "{found:?}");
    }
}

#[tokio::test]
async fn requests_to_a_vanished_process_end_when_the_next_one_connects() {
    let (a, b, again) = (one(1, 1).await, one(2, 2).await, one(2, 2).await);
    a.peers.learn(BrokerId(2), &b.address);
    let ping = || a.peers.call(BrokerId(2), PeerRequest::Ping);
    ping().await.unwrap();
    b.peers.isolated.store(true, Ordering::SeqCst);
    let (unanswered, _) = tokio::join!(ping(), again.peers.ask(&a.address, PeerRequest::Ping));
    assert!(matches!(unanswered, Err(PeerError::Closed { .. })), "{unanswered:?}");
    assert_eq!(ping().await, Ok(PeerResponse::Done));
}

#[tokio::test]
async fn a_new_broker_of_another_cluster_is_not_taken_for_one_of_this() {
    let (a, new) = (one(1, 1).await, one(2, 2).await);
    new.peers.introduce(|me| me.cluster_id = None);
    a.peers.learn(BrokerId(2), &new.address);
    let ping = || a.peers.call(BrokerId(2), PeerRequest::Ping);
    ping().await.unwrap();
    new.peers.introduce(|me| me.cluster_id = Some("d".to_string()));
    assert!(matches!(ping().await, Err(PeerError::Closed { .. })));
    new.peers.introduce(|me| me.configured_cluster_id = me.cluster_id.take());
    assert!(matches!(ping().await, Err(PeerError::Refused { reason: Reason::OtherCluster, .. })));
}

/// Answers a request for a part of a snapshot with as many bytes as its offset says.
struct Zeros;

impl Service for Zeros {
    fn serve(
        self: Arc<Self>,
        _: BrokerId,
        request: PeerRequest,
    ) -> futures::future::BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        let bytes = if let PeerRequest::Snapshot { offset, .. } = request { offset } else { 0 };
        Box::pin(async move { Ok(PeerResponse::Snapshot(Blob(vec![0; bytes].into()))) })
    }
}

#[tokio::test]
async fn large_messages_on_a_slow_link_outlast_their_limit() {
    const BYTES_PER_SECOND: usize = 150_000;
    const LIMIT: Duration = Duration::from_secs(1);
    let (a, b, service) = (one(1, 1).await, one(2, 2).await, Arc::new(Zeros));
    b.peers.services().register(Part::Metadata, &service);
    let link = slow_link::SlowLink::to(b.address.parse().unwrap(), BYTES_PER_SECOND).await;
    b.peers.introduce(|me| me.address = link.address.to_string());
    a.peers.learn(BrokerId(2), &link.address.to_string());

    let call = |request| a.peers.call_within(LIMIT, BrokerId(2), request);
    let large_answer = call(PeerRequest::Snapshot { index: 0, offset: 2 * BYTES_PER_SECOND });
    let name = "x".repeat(7 * BYTES_PER_SECOND);
    let large_request = call(PeerRequest::Controller(BrokerRequest::CreateInternalTopic { name }));
    // These wait behind the large request, for longer than a connection may be silent.
    let pings = async { while call(PeerRequest::Ping).await.is_err() {} };

    let (large_answer, large_request, ()) = tokio::join!(large_answer, large_request, pings);
    assert_eq!((large_answer.err(), large_request.err()), (None, None));
}

#[tokio::test]
async fn busy_workers_delay_no_heartbeats() {
    let control = chronik_base_threads::control::start().unwrap();
    let (a, b) = (one_on(control.clone(), 1, 1).await, one_on(control.clone(), 2, 2).await);
    a.peers.learn(BrokerId(2), &b.address);
    let (answered, answer) = std::sync::mpsc::channel();
    control.spawn(async move {
        let _ = answered.send(a.peers.call(BrokerId(2), PeerRequest::Ping).await);
    });
    // This blocks the only worker.
    assert_eq!(answer.recv_timeout(CALL_LIMIT * 2), Ok(Ok(PeerResponse::Done)));
}

#[tokio::test]
async fn foreign_brokers_are_refused_with_the_reason() {
    let a = one(1, 1).await;
    for (id, disk, cluster, expected) in
        [(2, 2, "d", "but broker 2 at"), (1, 3, "c", "two brokers have the id 1")]
    {
        let other = one(id, disk).await;
        other.peers.introduce(|me| me.cluster_id = Some(cluster.to_string()));
        let why = other.peers.ask(&a.address, PeerRequest::Ping).await.unwrap_err();
        assert!(matches!(&why, PeerError::Refused { why, .. } if why.contains(expected)), "{why}");
    }
    let itself = a.peers.ask(&a.address, PeerRequest::Ping).await;
    assert_eq!(itself.unwrap_err(), PeerError::Itself { address: a.address.clone() });
    // Somebody else has taken over an address.
    let b = one(2, 2).await;
    a.peers.learn(BrokerId(3), &b.address);
    let why = a.peers.call(BrokerId(3), PeerRequest::Ping).await.unwrap_err().to_string();
    assert!(why.contains("this is broker 2 at"), "{why}");
}

#[tokio::test]
async fn anything_but_a_request_closes_the_connection() {
    let a = one(1, 1).await;
    let hello = r#"{"versions":[1,9],"purpose":"Control","to":1,"later":{"versions":"add members"},"from":{"cluster_id":"c","broker_id":2,"disk_uuid":"00000000-0000-0000-0000-000000000002","broker_epoch":null,"address":"127.0.0.1:1"}}"#;
    let frame = |text: &str| {
        let mut frame = i32::try_from(text.len()).unwrap().to_be_bytes().to_vec();
        frame.extend_from_slice(text.as_bytes());
        frame
    };
    for (first, then, expected) in [
        (frame("{}"), Vec::new(), ""),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), Vec::new(), ""),
        (frame(&hello.replace("[1,9]", "[7,9]")), Vec::new(), "Refused"),
        (frame(hello), frame("[]"), "Welcome"),
        (frame(hello), frame(r#"{"id":1,"body":"Unheard"}"#), "Welcome"),
        (frame(hello), vec![0x7f, 0, 0, 0, 1], "Welcome"),
        (frame(hello), vec![0xff, 0, 0, 0, 1], "Welcome"),
    ] {
        let address = a.address.clone();
        let got = tokio::task::spawn_blocking(move || {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            stream.write_all(&[first, then].concat()).unwrap();
            let mut got = Vec::new();
            // The broker may close before it has read everything.
            let _ = stream.read_to_end(&mut got);
            String::from_utf8_lossy(&got).into_owned()
        });
        let got = got.await.unwrap();
        assert!(got.contains(expected) && got.is_empty() == expected.is_empty(), "{got}");
    }
}

#[tokio::test]
async fn idle_connections_keep_no_broker_out_and_displace_none() {
    let (a, b, c) = (one(1, 1).await, one(2, 2).await, one(3, 3).await);
    let mut idle = Vec::new();
    for caller in [&a, &c, &a] {
        caller.peers.learn(BrokerId(2), &b.address);
        assert_eq!(caller.peers.call(BrokerId(2), PeerRequest::Ping).await, Ok(PeerResponse::Done));
        for _ in 0..CONNECTIONS_MAX {
            idle.push(tokio::net::TcpStream::connect(&b.address).await.unwrap());
        }
    }
}
