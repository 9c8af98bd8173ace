//! Reads arbitrary text as each message of SASL, as the claims of a token, and as a login module. Nothing may panic, and a
//! user's name must be the one that was written.

#![no_main]

use chronik_fuzz::seeds;
use chronik_logic_data::security::users::claims::Expected;
use chronik_logic_data::security::users::jaas;
use chronik_logic_data::security::users::messages::{self, ClientFinal, ClientFirst, ServerFirst};
use libfuzzer_sys::fuzz_target;

const SEEDS: [&str; 7] = [
    "a\0a\0password",
    "n,a=a=2Cb,n=a=2Cb,r=nonce,more=1",
    "r=nonce,s=c2FsdA==,i=4096",
    "c=biws,r=nonce,p=cHJvb2Y=",
    "n,a=a,\x01auth=Bearer a.b.c\x01more=1\x01\x01",
    r#"{"sub":"a","iss":"us","aud":["kafka"],"nbf":1,"exp":2.5e9}"#,
    r#"org.apache.kafka.common.security.plain.PlainLoginModule required a="\"" b='c' d=e;"#,
];

fuzz_target!(init: seeds::write_all(SEEDS.map(Vec::from).into()), |data| run(data));

fn run(data: &[u8]) {
    let expected = Expected {
        issuer: "us".into(),
        audiences: vec!["kafka".into()],
        skew_ms: 30_000,
        user_claim: "sub".into(),
    };
    if let Ok((user, left_ms)) = expected.check(data, 1 << 40) {
        assert!(!user.is_empty() && left_ms > 0);
    }
    let Ok(text) = str::from_utf8(data) else { return };
    if let Some((user, password)) = messages::plain(text) {
        assert!(["", user].iter().any(|acts_as| text == format!("{acts_as}\0{user}\0{password}")));
    }
    if let Some(first) = ClientFirst::parse(text) {
        assert!(text.starts_with(&format!(
            "{}n={},r={}",
            first.header,
            messages::escape(&first.user),
            first.nonce
        )));
    }
    if let Some(last) = ClientFinal::parse(text) {
        assert_eq!(text, format!("{},p={}", last.without_proof, last.proof));
    }
    let _ = (ServerFirst::parse(text), messages::bearer(text), jaas::options(text));
}
