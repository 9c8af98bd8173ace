//! Tokens of OAUTHBEARER.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Redirect;
use axum::routing::{get, post};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use serde_json::{Value, json};

use super::*;

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn key_set(number: u8) -> String {
    json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(key(number).public_key())}]})
        .to_string()
}

/// A token that is valid for ten minutes, but for the `changes`.
fn token(number: u8, algorithm: &str, changes: Value) -> String {
    let mut claims = json!({"sub": "app", "iss": "us", "aud": ["web", "kafka"], "exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 600});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let signed = [json!({"alg": algorithm}), claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(key(number).sign(signed.as_bytes())))
}

/// Lines after the URL are more settings.
fn start(url: &str) -> Result<Cluster> {
    let keys =
        ["expected.issuer: us", "expected.audience: other,kafka", &format!("jwks.endpoint.url: {url}")]
            .map(|key| format!("\nsasl.oauthbearer.{key}"));
    Cluster::new(1, &format!("sasl.enabled.mechanisms: OAUTHBEARER{}", keys.concat()))
}

/// The lifetime of the session.
fn present(cluster: &Cluster, token: &str) -> Result<i64> {
    let mut client = Raw::new(cluster, 1)?;
    let response = client.begin("OAUTHBEARER", &format!("n,,\x01auth=Bearer {token}\x01a=b\x01\x01"))?;
    assert_eq!(response.error_code, if client.is_served() { 0 } else { FAILED });
    ensure!(response.error_code == 0, "{}", cluster.log(1));
    Ok(response.session_lifetime_ms)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_signed_and_valid_tokens_of_the_issuer_are_accepted() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, key_set(1))?;
    let cluster = start(&format!("file:{}", file.path().display()))?;
    let with = |changes| token(1, "EdDSA", changes);
    assert!((500_000..=630_000).contains(&present(&cluster, &with(json!({})))?));
    present(&cluster, &with(json!({"aud": "kafka", "exp": 1e300})))?;
    let unsecured = token(1, "none", json!({}));
    for (token, words) in [
        (with(json!({"iss": "them"})), "has the unexpected issuer \"them\""),
        (with(json!({"aud": "web"})), "is for the audience \"web\""),
        (with(json!({"aud": null})), "is for the audience null"),
        (with(json!({"exp": 1000})), "the token of \"app\" has expired"),
        (with(json!({"exp": null})), "does not say when it expires"),
        (with(json!({"nbf": 1e11})), "is not valid yet"),
        (with(json!({"sub": ""})), "has no claim \"sub\""),
        (token(2, "EdDSA", json!({})), "is not signed with a key"),
        (token(1, "HS256", json!({})), "is not signed with a key"),
        (unsecured.trim_end_matches(|c| c != '.').to_owned(), "is not a signed JWT"),
        (unsecured, "is not signed with a key"),
    ] {
        assert!(present(&cluster, &token).is_err(), "{words}");
        logs(&cluster, words).await?;
    }
    assert!(!cluster.log(1).contains("eyJhbGc"), "no token is logged");
    std::fs::write(&file, "half a file")?;
    logs(&cluster, "continues with 1 key(s)").await?;
    present(&cluster, &with(json!({}))).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keys_are_fetched_when_a_token_needs_them() -> Result<()> {
    let (server, keys) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(Mutex::new(String::new())));
    let (url, served) = (format!("http://{}/keys", server.local_addr()?), keys.clone());
    std::thread::spawn(move || {
        for mut stream in server.incoming().map_while(Result::ok) {
            let _ = BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", served.lock().unwrap());
        }
    });
    let cluster = start(&url)?;
    logs(&cluster, "not a JSON Web Key Set").await?;
    // Without keys, the connection is closed instead of an answer that the token is wrong.
    let message = format!("n,,\x01auth=Bearer {}\x01\x01", token(1, "EdDSA", json!({})));
    assert!(Raw::new(&cluster, 1)?.begin("OAUTHBEARER", &message).is_err());
    logs(&cluster, "the token cannot be checked").await?;
    for number in [1, 2] {
        *keys.lock().unwrap() = key_set(number);
        eventually(async || present(&cluster, &token(number, "EdDSA", json!({})))).await?;
        assert!(present(&cluster, &token(number - 1, "EdDSA", json!({}))).is_err());
    }
    Ok(())
}

/// Serves the routes on a port of its own, and returns its URL.
async fn serve(routes: Router) -> Result<String> {
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", server.local_addr()?);
    tokio::spawn(axum::serve(server, routes).into_future());
    Ok(url)
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_fetched_with_the_current_token_which_no_redirect_takes_elsewhere() -> Result<()> {
    let keys = async |headers: HeaderMap| match headers.get("authorization") {
        None => Ok(key_set(1)),
        Some(_) => Err(StatusCode::BAD_REQUEST),
    };
    let other = serve(Router::new().route("/moved", get(keys))).await? + "/moved";
    let redirect = async move |headers: HeaderMap| match headers["authorization"] == "Bearer second" {
        true => Ok(Redirect::temporary(&other)),
        false => Err(StatusCode::UNAUTHORIZED),
    };
    let issuer = serve(Router::new().route("/keys", get(redirect))).await?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "first")?;
    let cluster =
        start(&format!("{issuer}/keys\nchronik.oauthbearer.jwks.token.file: {}", file.path().display()))?;
    logs(&cluster, "401 Unauthorized").await?;
    std::fs::write(&file, "\u{feff}second\r\n")?;
    eventually(async || present(&cluster, &token(1, "EdDSA", json!({})))).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_is_reached_through_the_proxy_of_the_environment() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, key_set(1))?;
    let cluster = start(&format!("file:{}", file.path().display()))?;
    // Only the proxy knows the path.
    let issuer = serve(Router::new()).await?;
    let issue = async || json!({"access_token": token(1, "EdDSA", json!({}))}).to_string();
    let proxy = serve(Router::new().route("/token", post(issue))).await?;
    let client = tempfile::NamedTempFile::new()?;
    let keys =
        ["token.endpoint.url", "client.id", "client.secret"].map(|key| format!("sasl.oauthbearer.{key}"));
    let [url, id, secret] = keys;
    let common = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER";
    std::fs::write(&client, format!("{common}\n{url}={issuer}/token\n{id}=a\n{secret}=b"))?;
    for (exempt, succeeds) in [("other.example", true), ("127.0.0.1", false)] {
        let mut list = std::process::Command::new(crate::common::PROGRAM);
        list.args(["topics", "list", "-b", &cluster.running[&1].bootstrap, "--config"]);
        let output = list.arg(client.path()).env("HTTP_PROXY", &proxy).env("NO_PROXY", exempt).output()?;
        assert_eq!(output.status.success(), succeeds, "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_and_links_get_their_token_from_a_file_or_from_the_issuer() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let cluster = start(&format!("file:{}", file("keys", &key_set(1))))?;
    let issued = Arc::new(Mutex::new(0));
    let count = issued.clone();
    let issue = async move |headers: HeaderMap, form: String| {
        // "app:secret-a"
        if headers["authorization"] != "Basic YXBwOnNlY3JldC1h"
            || form != "grant_type=client_credentials&scope=a+b"
        {
            return Err((StatusCode::UNAUTHORIZED, r#"{"error": "invalid_client"}"#));
        }
        *count.lock().unwrap() += 1;
        Ok(json!({"access_token": token(1, "EdDSA", json!({})), "expires_in": 600}).to_string())
    };
    let issuer = serve(Router::new().route("/token", post(issue))).await? + "/token";

    let client = |url: &str, more: &str| {
        let keys = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url";
        file("client.properties", &format!("{keys}={url}\n{more}"))
    };
    let module =
        "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
    let java = format!("{module} clientId=app clientSecret=secret-a scope='a b' extension_zone=eu;");
    let librdkafka =
        "sasl.oauthbearer.client.id=app\nsasl.oauthbearer.client.secret=secret-a\nsasl.oauthbearer.scope=a b";
    let saved = format!("file:{}", file("token", &format!("\u{feff}{}\r\n", token(1, "EdDSA", json!({})))));
    for (url, more) in [(&issuer, &*java), (&issuer, librdkafka), (&saved, "")] {
        cluster
            .shell
            .output(&format!("topics create t --if-not-exists --config {}", client(url, more)), b"")?;
    }
    assert_eq!(*issued.lock().unwrap(), 2, "the connections of a command share a token");
    cluster.shell.output(&format!("produce --topic t --config {}", client(&issuer, &java)), b"copied\n")?;
    let (target, source) = (Cluster::new(1, "")?, &cluster.running[&1].bootstrap);
    let config = client(&issuer, &java);
    target
        .expect(&format!("link create l --source {source} --topics t --source-config {config}"), "")
        .await?;
    target.expect("consume --topic t", "copied").await?;
    drop(target);
    let foreign = format!("file:{}", file("foreign", &token(2, "EdDSA", json!({}))));
    for (url, more, words) in [
        (&*issuer, &*java.replace("secret-a", "secret-x"), "401 Unauthorized (\"invalid_client\")"),
        (&issuer, "", "set clientId and clientSecret"),
        ("file:/nonexistent", "", "cannot read /nonexistent"),
        (&foreign, "", "SASL_AUTHENTICATION_FAILED"),
    ] {
        let why = cluster.shell.refusal(
            &format!("topics list -b {} --config={}", cluster.running[&1].bootstrap, client(url, more)),
            b"",
        )?;
        assert!(why.contains(words) && !why.contains("secret-"), "{words}: {why}");
    }
    Ok(())
}
