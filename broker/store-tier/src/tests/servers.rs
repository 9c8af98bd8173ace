//! Servers that refuse things, reached through the real library.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tempfile::TempDir;

use crate::connect::is_path_style;
use crate::{Credentials, Location, Settings, Store, StoreMetrics, TierError};

async fn without_keys(server: Router) -> (Store, TempDir) {
    without_keys_at("s3://b", server).await
}

async fn without_keys_at(url: &str, server: Router) -> (Store, TempDir) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = tempfile::tempdir().unwrap();
    let settings = Settings {
        location: Location::parse(url),
        azure_account: Some("account".into()),
        endpoint: Settings::parse_endpoint(&format!("http://{}", listener.local_addr().unwrap())),
        credentials: Some(Credentials::Directory(keys.path().into())),
        ..Settings::default()
    };
    tokio::spawn(axum::serve(listener, server).into_future());
    (Store::open(settings, StoreMetrics::default()), keys)
}

fn with_keys((store, keys): (Store, TempDir)) -> Store {
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
        std::fs::write(keys.path().join(name), "\u{feff}secret\r\n").unwrap();
    }
    let google = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    std::fs::write(keys.path().join("GOOGLE_SERVICE_ACCOUNT_KEY"), google).unwrap();
    std::fs::write(keys.path().join("AZURE_STORAGE_ACCOUNT_KEY"), "c2VjcmV0").unwrap();
    store.refresh();
    store
}

pub async fn store_of(server: Router) -> Store {
    with_keys(without_keys(server).await)
}

#[tokio::test]
async fn failures_name_their_cause_and_no_secret() {
    let answer = async |uri: Uri| {
        let (status, code) = uri.path().rsplit('/').next().unwrap().split_once('-').unwrap();
        let rest = "<Message>Why.\nRequestId:1</Message><CanonicalRequest>token:secret</CanonicalRequest>";
        (status.parse::<StatusCode>().unwrap(), format!("<Error><Code>{code}</Code>{rest}</Error>"))
    };
    let (store, keys) = without_keys(Router::new().fallback(answer)).await;
    let error = store.get("any").await.unwrap_err().to_string();
    assert!(error.contains("needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY as readable files"));
    let store = with_keys((store, keys));
    let denied = "the store refuses the credentials, or they lack a permission";
    for (key, expected) in [
        ("403-SignatureDoesNotMatch", &*format!("{denied}: 403 Forbidden, SignatureDoesNotMatch (Why.)")),
        ("400-ExpiredToken", &format!("{denied}: 400 Bad Request, ExpiredToken (Why.)")),
        ("400-InvalidRequest", "the store rejects the request: 400 Bad Request, InvalidRequest (Why.)"),
        ("409-BlobArchived", "the store rejects the request: 409 Conflict, BlobArchived (Why.)"),
        ("403-InvalidObjectState", "the store rejects the request: 403 Forbidden, InvalidObjectState (Why.)"),
        ("404-NoSuchBucket", "the bucket does not exist"),
        ("404-NoSuchKey", "the object 404-NoSuchKey is missing"),
        ("400-RequestTimeout", "the store is not available: 400 Bad Request, RequestTimeout (Why.)"),
        ("503-SlowDown", "the store is not available: 503 Service Unavailable, SlowDown (Why.)"),
    ] {
        assert_eq!(store.get(key).await.unwrap_err().to_string(), expected);
    }
}

#[tokio::test]
async fn a_key_that_a_bulk_deletion_refuses_is_no_outage() {
    let answer = async |body: String| {
        let key = body.split("<Key>").nth(1).unwrap().split('<').next().unwrap();
        format!(
            "<DeleteResult><Error><Key>{key}</Key><Code>{key}</Code><Message>Why</Message></Error></DeleteResult>"
        )
    };
    let store = store_of(Router::new().fallback(answer)).await;
    assert_eq!(
        store.delete(&["AccessDenied".into()]).await,
        Err(TierError::Denied("AccessDenied (Why)".into()))
    );
    assert_eq!(
        store.delete(&["SlowDown".into()]).await,
        Err(TierError::Unavailable("SlowDown (Why)".into()))
    );
}

/// How each service answers the deletion of one key, which fails with this status and code, or else succeeds.
fn deletion_response(url: &str, refusal: Option<(u16, &str)>) -> Response {
    let error = |code| format!("<Code>{code}</Code><Message>Why</Message>");
    match (url, refusal) {
        ("s3://b", None) => "<DeleteResult><Deleted><Key>key</Key></Deleted></DeleteResult>".into_response(),
        ("s3://b", Some((_, code))) => {
            format!("<DeleteResult><Error><Key>key</Key>{}</Error></DeleteResult>", error(code))
                .into_response()
        }
        ("gs://b", None) => StatusCode::NO_CONTENT.into_response(),
        ("gs://b", Some((status, code))) => {
            (StatusCode::from_u16(status).unwrap(), format!("<Error>{}</Error>", error(code))).into_response()
        }
        (_, refusal) => {
            let status = refusal.map_or(202, |(status, _)| status);
            let part = format!(
                "Content-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status} Why\r\n\r\n"
            );
            let content_type = [("content-type", "multipart/mixed; boundary=cut")];
            (StatusCode::ACCEPTED, content_type, format!("--cut\r\n{part}\r\n--cut--\r\n")).into_response()
        }
    }
}

#[tokio::test]
async fn each_store_reports_a_denied_deletion_and_retries_a_transient_error() {
    for url in ["s3://b", "gs://b", "az://b"] {
        // Only the first request fails.
        let delete_after = async |refusal: (u16, &'static str)| {
            let requests = Arc::new(AtomicUsize::new(0));
            let answer = move || {
                let is_first = requests.fetch_add(1, Ordering::Relaxed) == 0;
                std::future::ready(deletion_response(url, is_first.then_some(refusal)))
            };
            let store = with_keys(without_keys_at(url, Router::new().fallback(answer)).await);
            store.delete(&["key".into()]).await
        };
        let denied = delete_after((403, "AccessDenied")).await;
        assert!(matches!(denied, Err(TierError::Denied(_))), "{url}: {denied:?}");
        assert_eq!(delete_after((503, "InternalError")).await, Ok(()), "{url}");
    }
}

#[tokio::test]
async fn each_store_tells_denied_and_missing_from_unavailable() {
    let answer = async |uri: Uri| {
        let status = uri.path().rsplit('/').next().unwrap().parse::<StatusCode>().unwrap();
        (status, "<Error><Message>Why</Message></Error>")
    };
    for url in ["s3://b", "gs://b", "az://b"] {
        let store = with_keys(without_keys_at(url, Router::new().fallback(answer)).await);
        assert!(matches!(store.get("403").await, Err(TierError::Denied(_))), "{url}");
        assert!(matches!(store.put("403", Vec::new()).await, Err(TierError::Denied(_))), "{url}");
        assert!(matches!(store.get("404").await, Err(TierError::Missing(_))), "{url}");
        assert!(matches!(store.get("400").await, Err(TierError::Rejected(_))), "{url}");
        assert!(matches!(store.get("503").await, Err(TierError::Unavailable(_))), "{url}");
    }
}

#[tokio::test]
async fn each_response_of_a_long_listing_is_progress() {
    // Each empty page takes half of the stall limit in virtual time.
    let pages = Arc::new(AtomicUsize::new(0));
    let counted = pages.clone();
    let answer = move || {
        let is_last = counted.fetch_add(1, Ordering::Relaxed) % 5 == 4;
        async move {
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(10)).await;
            tokio::time::resume();
            let token = if is_last { "" } else { "<NextContinuationToken>more</NextContinuationToken>" };
            format!("<ListBucketResult>{token}</ListBucketResult>")
        }
    };
    let store = store_of(Router::new().fallback(answer)).await;
    assert_eq!(store.list("prefix").await, Ok(Vec::new()));
    assert_eq!(store.clusters().await, Ok(Vec::new()));
    assert_eq!(pages.load(Ordering::Relaxed), 10);
}

#[tokio::test]
async fn a_bucket_with_object_lock_and_without_bulk_deletion_works() {
    static REJECTED: AtomicUsize = AtomicUsize::new(0);
    let answer = async |method: Method, headers: HeaderMap, body: Bytes| {
        let is_upload = headers.contains_key("x-amz-checksum-sha256") && body.len() == 200_000;
        let is_good = method == Method::DELETE || method == Method::PUT && is_upload;
        REJECTED.fetch_add(usize::from(!is_good), Ordering::Relaxed);
        (if is_good { StatusCode::OK } else { StatusCode::BAD_REQUEST }, [("etag", "\"1\"")])
    };
    let store = store_of(Router::new().fallback(answer)).await;
    for _ in 0..3 {
        store.upload("key", vec![vec![7; 100_000].into(); 2]).await.unwrap();
        store.delete(&["a".into(), "b".into()]).await.unwrap();
    }
    assert_eq!(REJECTED.load(Ordering::Relaxed), 2, "once for each kind");
}

#[test]
fn a_bucket_with_dots_is_no_part_of_the_host_name() {
    assert_eq!(
        ["my-bucket", "my.bucket"].map(|name| is_path_style(&Settings::default(), name)),
        [false, true]
    );
}

#[tokio::test]
async fn a_copy_counts_only_if_it_is_there() {
    let answer = async |method: Method, uri: Uri| match uri.path().rsplit('/').next().unwrap().parse() {
        _ if method == Method::PUT => (StatusCode::OK, Vec::new()),
        Ok(size) => (StatusCode::OK, vec![0_u8; size]),
        Err(_) => (StatusCode::NOT_FOUND, Vec::new()),
    };
    let store = store_of(Router::new().fallback(answer)).await;
    assert_eq!(store.copy("from", "7", 7).await, Ok(()));
    for to in ["0", "missing"] {
        assert!(matches!(store.copy("from", to, 7).await, Err(TierError::Unavailable(_))));
    }
}
