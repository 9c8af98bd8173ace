//! The tier's object store: as much of S3 as the brokers use, on machine 0.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use chronik_base_threads::lock;
use chronik_logic_data::tier::{Footer, ObjectId};
use tokio::net::TcpListener;

use crate::mix::Feature;
use crate::random::{number, one_in, pause};
use crate::report::{count_feature, ensure};

pub const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9000);
pub const URL: &str = "s3://bucket";
const NO_SUCH_KEY: (StatusCode, &str) = (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>");

pub type Objects = BTreeMap<String, Bytes>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Requests have their effect late, perhaps after their sender has ended.
    Slow,
    Refusing,
    /// Requests have their effect, and half of them report a failure.
    LosingAnswers,
}

#[derive(Default)]
pub struct Content {
    pub objects: Objects,
    pub trouble: Option<Trouble>,
}

#[derive(Clone, Default)]
pub struct Store(Arc<Mutex<Content>>);

impl Store {
    pub fn content(&self) -> MutexGuard<'_, Content> {
        lock(&self.0)
    }

    /// Never returns.
    pub async fn serve(self) {
        let router = Router::new()
            .route("/bucket", get(list).post(delete))
            .route("/bucket/{*key}", get(download).put(upload).delete(delete_one))
            .layer(DefaultBodyLimit::disable());
        let listener = TcpListener::bind(ADDRESS).await.expect("a free port");
        axum::serve(listener, router.with_state(self)).await.expect("a server");
    }

    /// The work is done even if the connection ends.
    async fn answer(self, work: impl FnOnce(&mut Objects) -> Response + Send + 'static) -> Response {
        let trouble = self.content().trouble;
        let task = tokio::spawn(async move {
            pause(0..=if trouble == Some(Trouble::Slow) { 8000 } else { 30 }).await;
            if trouble == Some(Trouble::Refusing) {
                return (StatusCode::SERVICE_UNAVAILABLE, "<Error><Code>SlowDown</Code></Error>")
                    .into_response();
            }
            let response = work(&mut self.content().objects);
            pause(0..=number(0..=100)).await;
            match trouble {
                Some(Trouble::LosingAnswers) if one_in(2) => StatusCode::BAD_REQUEST.into_response(),
                Some(Trouble::LosingAnswers) if one_in(2) => {
                    StatusCode::INTERNAL_SERVER_ERROR.into_response()
                }
                _ => response,
            }
        });
        task.await.expect("no panic")
    }
}

async fn upload(
    State(store): State<Store>,
    Path(key): Path<String>,
    headers: HeaderMap,
    mut body: Bytes,
) -> Response {
    let put = move |objects: &mut Objects| {
        if let Some(source) =
            headers.get("x-amz-copy-source").and_then(|it| it.to_str().ok()?.strip_prefix("bucket/"))
        {
            let Some(object) = objects.get(source) else { return NO_SUCH_KEY.into_response() };
            body = object.clone();
        }
        check_aborts_continue(objects, &key, &body);
        let before = objects.insert(key.clone(), body.clone());
        ensure!(before.is_none_or(|before| before == body), "no key is used twice", "{key}");
        if key.contains("/topics/") {
            count_feature(Feature::Tier);
        }
        [(header::ETAG, "\"0\"")].into_response()
    };
    store.answer(put).await
}

/// An object names the aborted transactions that the one before has left open. A leader that continues after it would commit them otherwise.
fn check_aborts_continue(objects: &Objects, key: &str, body: &[u8]) -> Option<()> {
    let (dir, name) = key.rsplit_once('/')?;
    let footer = Footer::decode(&ObjectId::parse(Arc::default(), name, 0)?, body).expect("an intact object");
    let before = &footer.earlier.0.last().filter(|_| !footer.is_backup)?.object;
    let before = Footer::decode(before, objects.get(&format!("{dir}/{}", before.name()))?).ok()?;
    for open in before.aborted.iter().filter(|it| it.last_offset >= footer.extent.base) {
        ensure!(
            footer.aborted.iter().any(|it| it.first_offset == open.first_offset),
            "aborts stay known",
            "{open:?} is not in {key}"
        );
    }
    Some(())
}

fn range_in(headers: &HeaderMap) -> Option<RangeInclusive<usize>> {
    let (first, last) = headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

async fn download(State(store): State<Store>, Path(key): Path<String>, headers: HeaderMap) -> Response {
    let get = move |objects: &mut Objects| match (objects.get(&key), range_in(&headers)) {
        (None, _) => NO_SUCH_KEY.into_response(),
        (Some(object), None) => object.clone().into_response(),
        (Some(object), Some(range)) => {
            let place = format!("bytes {}-{}/{}", range.start(), range.end(), object.len());
            (StatusCode::PARTIAL_CONTENT, [(header::CONTENT_RANGE, place)], object.slice(range))
                .into_response()
        }
    };
    store.answer(get).await
}

async fn list(State(store): State<Store>, uri: Uri) -> Response {
    let url = reqwest::Url::parse(&format!("http://store{uri}")).expect("a URL");
    let prefix = url.query_pairs().find(|(name, _)| name == "prefix").unwrap_or_default().1.into_owned();
    let list = move |objects: &mut Objects| {
        if prefix.is_empty() {
            let clusters = BTreeSet::from_iter(objects.keys().filter_map(|key| key.split('/').next()));
            let elements =
                clusters.iter().map(|id| format!("<CommonPrefixes><Prefix>{id}/</Prefix></CommonPrefixes>"));
            return format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(elements))
                .into_response();
        }
        let listed = objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let element = |(key, object): (&String, &Bytes)| {
            let (size, time) = (object.len(), "2027-01-01T00:00:00Z");
            format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
            )
        };
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(listed.map(element)))
            .into_response()
    };
    store.answer(list).await
}

async fn delete(State(store): State<Store>, body: String) -> Response {
    let delete = move |objects: &mut Objects| {
        let keys = body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
        let delete_one = |key: &str| {
            objects.remove(key);
            format!("<Deleted><Key>{key}</Key></Deleted>")
        };
        format!("<DeleteResult>{}</DeleteResult>", String::from_iter(keys.map(delete_one))).into_response()
    };
    store.answer(delete).await
}

async fn delete_one(State(store): State<Store>, Path(key): Path<String>) -> Response {
    let delete = move |objects: &mut Objects| {
        objects.remove(&key);
        StatusCode::NO_CONTENT.into_response()
    };
    store.answer(delete).await
}
