//! Reads arbitrary bytes as a client's handshake, as its certificate, as PEM and as a JKS store. Nothing may panic, nobody gets in without a
//! key, and the reason fits into one line of the log.

#![no_main]

use std::sync::LazyLock;

use anyhow::Result;
use chronik_base_tls::{HANDSHAKE_BYTE, Role, Settings, Tls};
use chronik_fuzz::seeds;
use libfuzzer_sys::fuzz_target;
use tokio::io::{empty, join, sink};
use tokio::runtime::{Builder, Runtime};

/// The first byte of a certificate.
const DER_SEQUENCE: u8 = 0x30;
/// Magic number and version.
const JKS: [u8; 8] = [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2];

static SERVER: LazyLock<Server> = LazyLock::new(|| Server::new().expect("a generated certificate is valid"));

fuzz_target!(init: seeds::write_all(SERVER.seeds.clone()), |data| run(data));

fn run(data: &[u8]) {
    match data.first() {
        Some(&HANDSHAKE_BYTE) => drop(SERVER.refusal(data)),
        Some(&DER_SEQUENCE) => {
            let _ = chronik_base_tls::subject(data);
            SERVER.refusal(&SERVER.presenting(data));
        }
        _ if data.starts_with(&JKS) => drop(with_store(data)),
        _ => drop(peer(&String::from_utf8_lossy(data), "")),
    }
}

/// A server and client that has, and trusts, the certificate in this text.
fn peer(pem: &str, protocols: &str) -> Result<Tls> {
    let keys = [
        ("ssl.keystore.key", pem),
        ("ssl.truststore.certificates", pem),
        ("ssl.enabled.protocols", protocols),
    ];
    let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
    Tls::new(Settings::new(&keys.into(), ""), Role::Peer)
}

/// A client with this store. Without the store's password, its hash is not checked.
fn with_store(store: &[u8]) -> Result<Tls> {
    let path = std::env::temp_dir().join(format!("chronik-fuzz-{}.jks", std::process::id()));
    std::fs::write(&path, store)?;
    let file = path.display().to_string();
    let keys =
        [("ssl.keystore.location", &*file), ("ssl.truststore.location", &file), ("ssl.key.password", "x")];
    let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let client = Tls::new(Settings::new(&keys.into(), ""), Role::Client);
    std::fs::remove_file(path)?;
    client
}

/// Bytes after their length.
fn sized(digits: usize, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[4 - digits..], body].concat()
}

struct Server {
    runtime: Runtime,
    tls: Tls,
    /// The ClientHello of TLS 1.2, after which a certificate is not encrypted.
    hello: Vec<u8>,
    seeds: Vec<Vec<u8>>,
}

impl Server {
    fn new() -> Result<Server> {
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let [own, foreign] =
            ["own", "foreign"].map(|host| rcgen::generate_simple_self_signed([host.to_owned()]));
        let (own, foreign) = (own?, foreign?);
        let pem = own.cert.pem() + &own.signing_key.serialize_pem();
        let hello = |protocol: &str| {
            let mut sent = Vec::new();
            let _ = runtime.block_on(peer(&pem, protocol)?.connect("own:1", join(empty(), &mut sent)));
            anyhow::Ok(sent)
        };
        // One trusted entry with its alias and time, and a hash.
        let entry = [&[0, 0, 0, 1, 0, 0, 0, 2][..], &sized(2, b"own"), &[0; 8], &sized(2, b"X.509")].concat();
        let store = [&JKS[..], &entry, &sized(4, own.cert.der()), &[0; 20]].concat();
        with_store(&store)?;
        let seeds = vec![hello("TLSv1.3")?, own.cert.der().to_vec(), pem.clone().into(), store];
        let mut server = Server { hello: hello("TLSv1.2")?, tls: peer(&pem, "")?, runtime, seeds };
        server.seeds.push(server.presenting(own.cert.der()));
        let why = server.refusal(&server.presenting(foreign.cert.der()));
        assert!(why.contains("not from a trusted authority"), "inputs must reach the verifier: {why}");
        Ok(server)
    }

    /// A handshake up to the client's certificate.
    fn presenting(&self, certificate: &[u8]) -> Vec<u8> {
        const CERTIFICATE: u8 = 11;
        let message = [vec![CERTIFICATE], sized(3, &sized(3, &sized(3, certificate)))].concat();
        [&self.hello[..], &[HANDSHAKE_BYTE, 3, 3], &sized(2, &message)].concat()
    }

    fn refusal(&self, sent: &[u8]) -> String {
        let why = self
            .runtime
            .block_on(self.tls.accept(join(sent, sink())))
            .expect_err("it has no key")
            .to_string();
        assert!(!why.contains(char::is_control), "{why:?}");
        why
    }
}
