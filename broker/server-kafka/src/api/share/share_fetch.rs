//! ShareFetch (78): acknowledges records, and acquires others from the partitions of the member's session. It waits if
//! there are none.
//!
//! To acquire a record is to lock it for one member of a share group, until the member acknowledges it or the lock expires.
//! A session is the set of partitions that a member fetches from this broker. Its epoch in a request is `OPEN` to begin it,
//! `CLOSE` to end it, and otherwise a sequence number.

mod acquire;

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::share::Fetched;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::session::{CLOSE, OPEN, SessionKey};
use chronik_logic_coordinators::share::window::Demand;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_fetch_response::{
    AcquiredRecords, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use tokio::time::Instant;

use self::acquire::{Fetch, Results};
use super::acknowledgements::{Applied, Batch, Confirmed};
use super::{admit_member, failed, id_of};
use crate::api::by_topic::group_by_topic;
use crate::api::leader_hint::{NO_HINT, current_leader_by_id, endpoints};
use crate::api::quota::Account;
use crate::api::{Access, Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ShareFetch, min: 1, max: 2, serve: Serve::Call(serve) };

/// The acquire mode `record_limit`.
const STRICT: i8 = 1;

/// Updates the session and applies the acknowledgements at once. The returned future waits until the acknowledgements are
/// stored, and then acquires records.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ShareFetchRequest>()?;
    let max_wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0));
    let deadline = Instant::from_std(request.received + max_wait);
    let (key, SessionPartitions { all, added }) = match admit(&request, &access, &body) {
        Ok(admitted) => admitted,
        Err(e) => return reject(request, e, deadline),
    };

    let broker = request.broker.clone();
    let config = ShareConfig::of(&broker.metadata.image(), &key.group);
    let applied = Applied::new(&broker, &access, &key, &config, body.is_renew_ack, acknowledgements(&body));
    // The session is closed after the acknowledgements, because closing releases the records that the member still has.
    let closes = body.share_session_epoch == CLOSE;
    if closes {
        broker.shares.close(&key);
    }
    // Before this member began to read the added partitions, the group may have been empty, and its offsets reset. This
    // requests a write of their state, which reveals such a reset, and the state is then loaded again.
    broker.shares.revalidate(&key.group, &added);

    let account = Account::of(&request);
    let max_bytes = max_bytes(&broker, account.as_ref(), &body);
    let lock_ms = config.lock_ms;
    let mut fetch = Fetch {
        demand: demand(&key, &body),
        key,
        config,
        access,
        // A request that closes its session or renews locks only acknowledges.
        partitions: if closes || body.is_renew_ack { Vec::new() } else { all },
        // Whole batches rarely fill the limit, so half of it is enough to respond.
        min_bytes: usize::try_from(body.min_bytes).unwrap_or(0).min(max_bytes / 2),
        max_bytes,
        deadline,
        waits_for_memory: true,
    };

    let listener = request.conn.listener.clone();
    let conn = request.conn.clone();
    // The permit is released when this function returns, so a waiting fetch takes nothing from the request budget.
    let (responder, _permit) = request.into_responder();
    Ok(Reply::Later(Box::pin(async move {
        // A client that is over its quota gets no records.
        if account.is_some_and(|account| account.withholds_records()) {
            fetch.partitions.clear();
        }
        // The confirmation is awaited before the fetch. Otherwise acquired records could wait here until the lease has
        // ended, which is the time for which this broker may deliver them.
        let acknowledged = applied.confirmed().await;
        let (mut fetched, memory) = fetch.run(&broker, &conn.read_pace).await;
        include(&mut fetched, added);

        let response =
            compose(&broker, &listener, fetched, acknowledged).with_acquisition_lock_timeout_ms(lock_ms);
        let mut frame = responder.respond(&response)?;
        if let Some(memory) = memory {
            memory.attach_to(&mut frame.pieces);
        }
        Ok(frame)
    })))
}

/// Checks the member and its request, and updates its session.
fn admit(
    request: &Request,
    access: &Access,
    body: &ShareFetchRequest,
) -> Result<(SessionKey, SessionPartitions), ControllerError> {
    let key = admit_member(access, body.group_id.as_ref(), body.member_id.as_ref())?;
    check(body)?;
    let partitions = update_session(request, &key, body).map_err(failed)?;
    if !(0..=STRICT).contains(&body.share_acquire_mode) {
        return Err(ControllerError::new(ResponseError::InvalidRequest, "The acquire mode is unknown."));
    }
    Ok((key, partitions))
}

fn reject(request: Request, error: ControllerError, deadline: Instant) -> Result<Reply, Close> {
    // As in Kafka, this error is delayed, because clients retry at once.
    let is_delayed = error.code == ResponseError::ShareSessionLimitReached;
    let (code, message) = request.broker.error_fields(API.key, Err(error));
    request.later_without_permit(async move {
        if is_delayed {
            tokio::time::sleep_until(deadline).await;
        }
        ShareFetchResponse::default().with_error_code(code).with_error_message(message)
    })
}

fn acknowledgements(body: &ShareFetchRequest) -> impl Iterator<Item = (TopicIdPartition, Vec<Batch<'_>>)> {
    body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let batches = partition
                .acknowledgement_batches
                .iter()
                .map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
            (id_of(topic.topic_id, partition.partition_index), batches.collect())
        })
    })
}

/// The lowest of the limits of the client, its quota and the broker.
fn max_bytes(broker: &Broker, account: Option<&Account>, body: &ShareFetchRequest) -> usize {
    let quota_bytes = account.and_then(Account::fetch_bytes_max).unwrap_or(i64::MAX);
    let client_bytes = usize::try_from(quota_bytes.min(body.max_bytes.into())).unwrap_or(0);
    client_bytes.min(broker.config.fetch_bytes_max)
}

fn demand(key: &SessionKey, body: &ShareFetchRequest) -> Demand {
    Demand {
        member: key.member.as_str().into(),
        records: body.max_records.into(),
        is_strict: body.share_acquire_mode == STRICT,
        range_size: body.batch_size.into(),
    }
}

/// Puts these partitions into the response even if they have no records.
fn include(fetched: &mut Results, partitions: impl IntoIterator<Item = TopicIdPartition>) {
    for id in partitions {
        fetched.entry(id).or_insert_with(|| Ok(Fetched::default()));
    }
}

fn check(body: &ShareFetchRequest) -> Result<(), ControllerError> {
    let acknowledges =
        body.topics.iter().flat_map(|topic| &topic.partitions).any(|p| !p.acknowledgement_batches.is_empty());
    let why = if body.is_renew_ack
        && [body.max_bytes, body.min_bytes, body.max_records, body.max_wait_ms] != [0; 4]
    {
        "A request that renews locks must set MaxBytes, MinBytes, MaxRecords and MaxWaitMs to 0."
    } else if acknowledges && body.share_session_epoch == OPEN {
        "A request that opens a share session must not contain acknowledgements."
    } else {
        return Ok(());
    };
    Err(ControllerError::new(ResponseError::InvalidRequest, why))
}

/// The partitions of a session after a request.
#[derive(Default)]
struct SessionPartitions {
    /// In the order in which to fetch from them.
    all: Vec<TopicIdPartition>,
    /// Those that the request has added.
    added: Vec<TopicIdPartition>,
}

/// Opens or advances the member's session, and adds and removes the partitions that the request names.
fn update_session(
    request: &Request,
    key: &SessionKey,
    body: &ShareFetchRequest,
) -> Result<SessionPartitions, ResponseError> {
    let shares = &request.broker.shares;
    // A member that has reconnected may still have a session on its old connection. Closing that session releases the records
    // that the member had acquired. The end of the old connection would not do so, because the new session replaces the old.
    if body.share_session_epoch == OPEN && shares.sessions().has_other_connection(key, request.conn.id) {
        shares.close(key);
    }

    let image = request.broker.metadata.image();
    let mut sessions = shares.sessions();
    let session = match body.share_session_epoch {
        OPEN => {
            let sessions_max = settings::GROUP_SHARE_MAX_SHARE_SESSIONS.get(&image);
            sessions.open(key, request.conn.id, sessions_max)?
        }
        // The session is only checked here. `serve` closes it after the acknowledgements.
        CLOSE => return sessions.next(key, CLOSE).map(|_| SessionPartitions::default()),
        epoch => sessions.next(key, epoch)?,
    };

    let mut added = BTreeSet::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let id = id_of(topic.topic_id, partition.partition_index);
            if session.partitions.insert(id) {
                added.insert(id);
            }
        }
    }
    for topic in &body.forgotten_topics_data {
        for index in &topic.partitions {
            let id = id_of(topic.topic_id, *index);
            session.partitions.remove(&id);
            added.remove(&id);
        }
    }

    // The list is taken first, so it still has the unknown partitions that the session forgets below.
    let all = session.in_turn();
    forget_unknown(&image, &mut session.partitions);
    Ok(SessionPartitions { all, added: added.into_iter().collect() })
}

/// Limits the partitions of a session that do not exist, so that a client cannot fill the memory with them. A few are
/// kept, since this broker may learn of them soon.
fn forget_unknown(image: &MetadataImage, partitions: &mut BTreeSet<TopicIdPartition>) {
    const UNKNOWN_MAX: usize = 1_000;
    let mut unknown = 0;
    if partitions.len() > UNKNOWN_MAX {
        partitions.retain(|id| {
            let is_known = image.partition(*id).is_some();
            unknown += usize::from(!is_known);
            is_known || unknown <= UNKNOWN_MAX
        });
    }
}

/// Builds the response, which names the current leaders of the partitions that have moved.
fn compose(
    broker: &Broker,
    listener: &str,
    mut fetched: Results,
    mut acknowledged: Confirmed,
) -> ShareFetchResponse {
    let image = broker.metadata.image();
    include(&mut fetched, acknowledged.keys().copied());

    let mut leaders = Vec::new();
    let mut partitions = Vec::with_capacity(fetched.len());
    for (id, result) in fetched {
        let mut data = partition(broker, id.partition, result, acknowledged.remove(&id).unwrap_or(Ok(())));
        let leader = current_leader_by_id(&image, id, data.error_code);
        (data.current_leader.leader_id, data.current_leader.leader_epoch) = leader.unwrap_or(NO_HINT);
        leaders.extend(leader);
        partitions.push((id.topic_id.0, id.partition, data));
    }

    let topics = group_by_topic(partitions).into_iter().map(|(id, partitions)| {
        ShareFetchableTopicResponse::default()
            .with_topic_id(id)
            .with_partitions(partitions.into_iter().map(|(_, data)| data).collect())
    });
    let nodes = endpoints(&image, listener, leaders.into_iter()).into_iter().map(|endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.node_id.into())
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    ShareFetchResponse::default().with_responses(topics.collect()).with_node_endpoints(nodes.collect())
}

/// A partition's part of the response, which has separate errors for its acknowledgements and its fetch. Both are counted.
fn partition(
    broker: &Broker,
    index: i32,
    fetched: Result<Fetched, ResponseError>,
    acknowledged: Result<(), ControllerError>,
) -> PartitionData {
    let mut data = PartitionData::default().with_partition_index(index);
    (data.acknowledge_error_code, data.acknowledge_error_message) =
        broker.error_fields(API.key, acknowledged);
    match fetched {
        Ok(fetched) => {
            data.records = Some(fetched.batches.concat().into());
            data.acquired_records.extend(fetched.acquired.into_iter().map(|delivery| {
                AcquiredRecords::default()
                    .with_first_offset(delivery.offsets.start)
                    .with_last_offset(delivery.offsets.end - 1)
                    .with_delivery_count(delivery.deliveries)
            }));
        }
        Err(e) => (data.error_code, data.error_message) = broker.error_fields(API.key, Err(failed(e))),
    }
    data
}
