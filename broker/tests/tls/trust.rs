//! Which certificates a truststore vouches for, on both ends of a connection.

use chronik_base_tls::{Role, Settings, Tls};
use rcgen::{BasicConstraints, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use chronik_rig::system::{Missing, OPENSSL, skip};

use super::authority::named;
use super::*;

/// A certificate and its key.
type Identity = [String; 2];

/// A self-signed certificate, and one that its key has signed.
fn signer_and_signed(is_ca: IsCa, usages: &[KeyUsagePurpose]) -> [Identity; 2] {
    let (mut params, key, other) =
        (named("alice"), KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    (params.is_ca, params.key_usages) = (is_ca, usages.to_vec());
    let signer = [params.self_signed(&key).unwrap().pem(), key.serialize_pem()];
    let signed = named("admin").signed_by(&other, &Issuer::new(params, key)).unwrap();
    [signer, [signed.pem(), other.serialize_pem()]]
}

fn tls(role: Role, own: &Identity, trusted: &str) -> Tls {
    try_tls(role, own, trusted).unwrap()
}

fn try_tls(role: Role, own: &Identity, trusted: &str) -> Result<Tls> {
    let keys = [
        ("ssl.keystore.key", &*own.concat()),
        ("ssl.truststore.certificates", trusted),
        ("ssl.client.auth", "required"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    Tls::new(Settings::new(&keys.into(), ""), role)
}

/// Whether the server accepts the client, and the client the server at `host`.
async fn handshake(server: &Tls, client: &Tls, host: &str) -> (bool, bool) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let (accepted, connected) = tokio::join!(server.accept(near), client.connect(host, far));
    (accepted.is_ok(), connected.is_ok())
}

/// Whether those who trust these certificates accept this one: of a client, of a server, and of a peer in both directions.
async fn is_trusted(trusted: &str, shown: &Identity) -> bool {
    let ca = Authority::new("ca");
    let (own, root) = (ca.issue("own", 2200), std::fs::read_to_string(&ca.trust).unwrap());
    let other = tls(Role::Peer, shown, &root);
    let mut verdicts = Vec::new();
    // With and without an authority beside them.
    for trusted in [trusted.to_owned(), format!("{root}{trusted}")] {
        for (server, client) in [(Role::Server, Role::Client), (Role::Peer, Role::Peer)] {
            verdicts.push(handshake(&tls(server, &own, &trusted), &other, "127.0.0.1").await.0);
            verdicts.push(handshake(&other, &tls(client, &own, &trusted), "127.0.0.1").await.1);
        }
    }
    assert!(verdicts.iter().all(|verdict| *verdict == verdicts[0]), "{verdicts:?}");
    verdicts[0]
}

#[tokio::test]
async fn a_trusted_certificate_that_is_no_authority_matches_only_itself() {
    use KeyUsagePurpose::{DigitalSignature, KeyCertSign};
    for (is_ca, usages) in [(IsCa::ExplicitNoCa, &[][..]), (IsCa::NoCa, &[]), (IsCa::NoCa, &[KeyCertSign])] {
        let [alice, signed] = signer_and_signed(is_ca, usages);
        assert!(is_trusted(&alice[0], &alice).await);
        assert!(!is_trusted(&alice[0], &signed).await);
        let with_issuer = [format!("{}{}", signed[0], alice[0]), signed[1].clone()];
        assert!(!is_trusted(&alice[0], &with_issuer).await);
    }
    for (usages, may_sign) in [(&[][..], true), (&[KeyCertSign], true), (&[DigitalSignature], false)] {
        let [authority, signed] = signer_and_signed(IsCa::Ca(BasicConstraints::Unconstrained), usages);
        assert_eq!(is_trusted(&authority[0], &signed).await, may_sign, "{usages:?}");
    }
    let ca = Authority::new("unknown");
    let bob = ca.issue("bob", 2200);
    assert!(is_trusted(&bob[0], &bob).await);
    assert!(!is_trusted(&bob[0], &ca.issue("bob", 2200)).await);
}

#[tokio::test]
async fn a_pinned_certificate_must_be_valid_for_its_host_and_its_use() {
    let [signer, issued] = signer_and_signed(IsCa::NoCa, &[]);
    for own in [&signer, &issued] {
        let both = tls(Role::Peer, own, &own[0]);
        assert_eq!(handshake(&both, &both, "127.0.0.1").await, (true, true));
        assert!(!handshake(&both, &both, "localhost").await.1);
    }
    let (mut params, key) = (named("client"), KeyPair::generate().unwrap());
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let unknown = Issuer::new(named("unknown"), KeyPair::generate().unwrap());
    let own = [params.signed_by(&key, &unknown).unwrap().pem(), key.serialize_pem()];
    let (client, other) = (tls(Role::Peer, &own, &signer[0]), tls(Role::Peer, &signer, &own[0]));
    assert_eq!(handshake(&other, &client, "127.0.0.1").await, (true, true));
    assert!(!handshake(&client, &other, "127.0.0.1").await.1);
}

#[tokio::test]
async fn certificates_that_kafka_accepts_are_accepted_or_refused_with_the_cause() -> Result<()> {
    if let Some(missing) = Missing::of(&[OPENSSL]) {
        return skip(missing);
    }
    let ca = Authority::new("ca");
    let new = |name: &str, curve: &str, more: &str| {
        format!(
            "openssl req -x509 -config /dev/null -nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -subj /CN={name} \
             -keyout {name}.key -out {name}.crt {more}"
        )
    };
    let (root, own) = (std::fs::read_to_string(&ca.trust)?, ca.issue("own", 2200));
    for (authority_curve, curve, options, refusal) in [
        ("P-256", "P-521", "-sha256", None),
        ("P-521", "P-256", "-sha512", None),
        ("P-384", "P-256", "-sha512", None),
        ("P-256", "P-256", "-sha512", None),
        ("P-256", "P-256", "-sha1", Some("is signed with an algorithm that is not supported")),
        (
            "P-256",
            "P-256",
            "-addext 2.5.29.32=critical,DER:3007300506032A0304",
            Some("has a critical extension"),
        ),
    ] {
        let signed = format!("-CA issuer.crt -CAkey issuer.key -addext basicConstraints=CA:FALSE {options}");
        let issuer = new("issuer", authority_curve, "-addext basicConstraints=CA:TRUE");
        let dir = super::stores::make(&ca, &[&issuer, &new("alice", curve, &signed)])?;
        let read = |file: &str| std::fs::read_to_string(format!("{dir}/{file}")).unwrap();
        let accept = async {
            let client = try_tls(Role::Client, &["alice.crt", "alice.key"].map(read), &root)?;
            let server = tls(Role::Server, &own, &read("issuer.crt"));
            let (near, far) = tokio::io::duplex(1 << 16);
            anyhow::Ok(tokio::join!(server.accept(near), client.connect("127.0.0.1", far)).0?)
        };
        match (accept.await.map_err(|e| e.to_string()), refusal) {
            (Ok(_), None) => {}
            (Err(why), Some(words)) if why.contains(words) && why.contains("CN=alice") => {}
            (other, _) => panic!("{authority_curve}, {curve}, {options}: {:?}", other.map(drop)),
        }
    }
    Ok(())
}
