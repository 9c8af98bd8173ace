//! Manages links. Any broker takes these requests.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use chronik_base_clock::now_ms;
use chronik_logic_controller::{BrokerRequest, LinkChange};
use chronik_logic_data::link::status::{LinkStatus, Preview, Selection};
use chronik_logic_data::link::{LinkSpec, check_name};
use chronik_server_kafka::broker::Broker;
use chronik_task_link::{CheckError, LinkService};
use serde_json::{Value, json};

use super::audit::Details;
use super::maintenance::{ask, parse_body};
use super::{Admin, Failure};

/// How long a preview may take: less than the connection's time limit.
const PREVIEW_LIMIT: Duration = Duration::from_secs(13);

type Changed<T> = Result<(Extension<Details>, Json<T>), Failure>;
/// A change of a link's state: its name in the path, what it does, and the change.
pub type Action = (&'static str, &'static str, fn(Selection) -> LinkChange);

pub const ACTIONS: [Action; 6] = [
    ("pause", "pause", LinkChange::Pause),
    ("resume", "resume", LinkChange::Resume),
    ("promote", "promote", LinkChange::Promote),
    ("cancel", "cancel the promotion of", LinkChange::Cancel),
    ("retry", "retry the failed copies of", LinkChange::Retry),
    ("dismiss", "dismiss the warnings of", LinkChange::Dismiss),
];

fn service(admin: &Admin) -> Result<(&Broker, &LinkService), Failure> {
    let broker = admin.started()?;
    let links = broker
        .links
        .as_ref()
        .ok_or_else(|| Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the broker is starting"))?;
    Ok((broker, links))
}

async fn status_of(links: &LinkService, name: &str) -> Result<Json<LinkStatus>, Failure> {
    links
        .status(name)
        .await
        .map(Json)
        .ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("There is no link {name}.")))
}

fn read_spec(name: &str, body: &[u8]) -> Result<LinkSpec, Failure> {
    let spec: LinkSpec = parse_body(body, "the definition of a link")?;
    check_name(name).and_then(|()| spec.check()).map_err(|why| Failure::new(StatusCode::BAD_REQUEST, why))?;
    Ok(spec)
}

async fn change(broker: &Broker, name: &str, change: LinkChange) -> Result<(), Failure> {
    ask(broker, BrokerRequest::ChangeLink(name.to_owned(), change)).await.map(drop)
}

pub async fn list(State(admin): State<Arc<Admin>>) -> Result<Json<Vec<LinkStatus>>, Failure> {
    Ok(Json(service(&admin)?.1.statuses().await))
}

pub async fn status(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
) -> Result<Json<LinkStatus>, Failure> {
    status_of(service(&admin)?.1, &name).await
}

pub async fn preview(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    body: Bytes,
) -> Changed<Preview> {
    let (_, links) = service(&admin)?;
    let spec = read_spec(&name, &body)?;
    let refused = |why: String| Failure::new(StatusCode::CONFLICT, why);

    let both =
        async { tokio::try_join!(links.check(&spec), async { Ok(links.preview(&name, &spec).await) }) };
    let late = format!("The source was not read within {} s. Select fewer topics.", PREVIEW_LIMIT.as_secs());
    let checked = tokio::time::timeout(PREVIEW_LIMIT, both).await.map_err(|_| refused(late))?;
    let (_, preview) = checked.map_err(|e: CheckError| refused(e.to_string()))?;
    Ok((Extension(Details(json!(spec))), Json(preview.map_err(|e| refused(format!("{e:#}")))?)))
}

pub async fn put(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    body: Bytes,
) -> Changed<LinkStatus> {
    let (broker, links) = service(&admin)?;
    let spec = read_spec(&name, &body)?;
    // Filters and throttle can be changed while the source is unreachable.
    let source_cluster_id =
        match broker.metadata.image().link(&name).filter(|link| link.spec.connects_like(&spec)) {
            Some(link) => link.source_cluster_id.clone(),
            None => {
                links.check(&spec).await.map_err(|e| Failure::new(StatusCode::CONFLICT, e.to_string()))?
            }
        };
    change(broker, &name, LinkChange::Put { spec: Box::new(spec.clone()), source_cluster_id }).await?;
    tracing::info!(link = name, source = spec.source, topics = spec.topics, "created or changed a link");
    Ok((Extension(Details(json!(spec))), status_of(links, &name).await?))
}

fn deadline_ms(query: Option<&str>) -> Result<Option<i64>, Failure> {
    let Some(text) =
        query.unwrap_or_default().split('&').find_map(|parameter| parameter.strip_prefix("timeout="))
    else {
        return Ok(None);
    };
    let seconds: u64 = text
        .parse()
        .map_err(|_| Failure::new(StatusCode::BAD_REQUEST, "timeout must be a whole number of seconds"))?;
    Ok(Some(now_ms().saturating_add_unsigned(seconds.saturating_mul(1000))))
}

pub async fn act(
    (_, verb, action): Action,
    (State(admin), Path(name), RawQuery(query), body): (State<Arc<Admin>>, Path<String>, RawQuery, Bytes),
) -> Changed<LinkStatus> {
    let (broker, links) = service(&admin)?;
    let selection: Selection =
        if body.is_empty() { Selection::default() } else { parse_body(&body, "a selection of topics")? };

    let wanted = match (action(selection.clone()), deadline_ms(query.as_deref())?) {
        (LinkChange::Promote(selection), Some(ms)) => LinkChange::PromoteUntil(selection, ms),
        (wanted, _) => wanted,
    };

    change(broker, &name, wanted).await?;
    tracing::info!(
        link = name,
        topics = selection.topics,
        force = selection.force,
        "an administrator asks to {verb} a link"
    );
    Ok((Extension(Details(json!(selection))), status_of(links, &name).await?))
}

pub async fn delete(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Changed<Value> {
    let with_topics = match query.as_deref() {
        None | Some("" | "topics=false") => false,
        Some("topics=true") => true,
        Some(_) => return Err(Failure::new(StatusCode::BAD_REQUEST, "the only parameter is topics=true")),
    };
    change(service(&admin)?.0, &name, LinkChange::Delete { with_topics }).await?;
    tracing::info!(link = name, with_topics, "deleted a link");
    Ok((Extension(Details(json!({ "topics": with_topics }))), Json(json!({}))))
}
