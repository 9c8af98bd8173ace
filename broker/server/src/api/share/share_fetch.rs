//! ShareFetch (78): acknowledges records, and acquires others from the partitions of the member's session. It waits if there are none.

mod acquire;

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_controller::ControllerError;
use chronik_coordinators::share::config::ShareConfig;
use chronik_coordinators::share::session::{CLOSE, OPEN, SessionKey};
use chronik_coordinators::share::window::Demand;
use chronik_core::metadata::MetadataImage;
use chronik_core::setting;
use chronik_protocol::ids::{TopicId, TopicIdPartition, Uuid};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_fetch_response::{
    AcquiredRecords, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{ApiKey, ShareFetchRequest, ShareFetchResponse};

use self::acquire::{Fetch, Results};
use super::acknowledgements::{Applied, Confirmed};
use super::wire::WithModes;
use super::{admit_member, failed};
use crate::api::by_topic::group_by_topic;
use crate::api::leader_hint::{NO_HINT, current_leader_by_id, endpoints};
use crate::api::quota::Account;
use crate::api::{Api, Close, Reply, Request, Serve, Unchanged};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ShareFetch, min: 1, max: 2, serve: Serve::Call(serve) };

/// The acquire mode `record_limit`.
const STRICT: i8 = 1;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (WithModes { request: body, acquire_mode, renews }, access) =
        request.open::<WithModes<ShareFetchRequest>>()?;
    let (broker, epoch) = (request.broker.clone(), body.share_session_epoch);
    let deadline =
        (request.received + Duration::from_millis(body.max_wait_ms.max(0).unsigned_abs().into())).into();
    let admitted =
        admit_member(&broker, &access, body.group_id.as_ref(), body.member_id.as_ref()).and_then(|key| {
            check(&body, renews)?;
            let partitions = update_session(&request, &key, &body).map_err(failed)?;
            match acquire_mode {
                0..=STRICT => Ok((partitions, key)),
                _ => Err(ControllerError::new(ResponseError::InvalidRequest, "The acquire mode is unknown.")),
            }
        });
    let ((mut partitions, added), key) = match admitted {
        Ok(admitted) => admitted,
        Err(e) => {
            let waits = e.code == ResponseError::ShareSessionLimitReached;
            let (code, message) = broker.error_fields(API.key, Err(e));
            return request.later_without_permit(async move {
                // As in Kafka, the error is delayed, because clients retry at once.
                if waits {
                    tokio::time::sleep_until(deadline).await;
                }
                Unchanged(ShareFetchResponse::default().with_error_code(code).with_error_message(message))
            });
        }
    };
    let config = ShareConfig::of(&broker.metadata.image(), &key.group);
    let acknowledged = body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| {
            let batches = p
                .acknowledgement_batches
                .iter()
                .map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            (id_of(topic.topic_id, p.partition_index), batches.collect())
        })
    });
    let applied = Applied::new(&broker, &access, (&key, &config), renews, acknowledged);
    if epoch == CLOSE {
        broker.shares.close(&key);
    }
    broker.shares.revalidate(&key.group, &added);
    if epoch == CLOSE || renews {
        partitions.clear();
    }
    let account = Account::of(&request);
    let quota_bytes = account.as_ref().and_then(Account::fetch_bytes_max).unwrap_or(i64::MAX);
    let max_bytes = usize::try_from(quota_bytes.min(body.max_bytes.into()))
        .unwrap_or(0)
        .min(broker.config.fetch_bytes_max);
    let demand = Demand {
        member: key.member.as_str().into(),
        records: body.max_records.into(),
        is_strict: acquire_mode == STRICT,
        range_size: body.batch_size.into(),
    };
    let min_bytes = usize::try_from(body.min_bytes).unwrap_or(0).min(max_bytes / 2);
    let lock_ms = config.lock_ms;
    let mut fetch = Fetch {
        key,
        config,
        access,
        partitions,
        demand,
        min_bytes,
        max_bytes,
        deadline,
        waits_for_memory: true,
    };
    let listener = request.conn.listener.clone();
    let (responder, _permit) = request.into_responder();
    Ok(Reply::Later(Box::pin(async move {
        if account.is_some_and(|account| account.withholds_records()) {
            fetch.partitions.clear();
        }
        // Awaited before the fetch; otherwise acquired records could wait here until the lease has ended.
        let acknowledged = applied.confirmed().await;
        let (mut fetched, trailer) = fetch.run(&broker).await;
        added.into_iter().for_each(|id| _ = fetched.entry(id).or_insert_with(|| Ok(Default::default())));
        let response =
            compose(&broker, &listener, fetched, acknowledged).with_acquisition_lock_timeout_ms(lock_ms);
        let mut frame = responder.respond(&Unchanged(response))?;
        frame.pieces.extend(trailer);
        Ok(frame)
    })))
}

fn id_of(topic_id: Uuid, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(topic_id), partition }
}

fn check(body: &ShareFetchRequest, renews: bool) -> Result<(), ControllerError> {
    let acknowledges =
        body.topics.iter().flat_map(|topic| &topic.partitions).any(|p| !p.acknowledgement_batches.is_empty());
    let why = if renews && [body.max_bytes, body.min_bytes, body.max_records, body.max_wait_ms] != [0; 4] {
        "A request that renews locks must set MaxBytes, MinBytes, MaxRecords and MaxWaitMs to 0."
    } else if acknowledges && body.share_session_epoch == OPEN {
        "A request that opens a share session must not contain acknowledgements."
    } else {
        return Ok(());
    };
    Err(ControllerError::new(ResponseError::InvalidRequest, why))
}

/// Updates the share session. Returns the partitions to fetch from, and those of them that were just added.
fn update_session(
    request: &Request,
    key: &SessionKey,
    body: &ShareFetchRequest,
) -> Result<(Vec<TopicIdPartition>, Vec<TopicIdPartition>), ResponseError> {
    let shares = &request.broker.shares;
    // The broker may not have noticed yet that the old connection is closed, and will not find its session when it does.
    if body.share_session_epoch == OPEN && shares.sessions().has_other_connection(key, request.conn.id) {
        shares.close(key);
    }
    let (image, mut sessions) = (request.broker.metadata.image(), shares.sessions());
    let session = match body.share_session_epoch {
        OPEN => sessions.open(
            key,
            request.conn.id,
            setting!("group.share.max.share.sessions").value(&image).parse().unwrap_or_default(),
        )?,
        CLOSE => return sessions.next(key, CLOSE).map(|_| Default::default()),
        epoch => sessions.next(key, epoch)?,
    };
    let named = body
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|p| id_of(topic.topic_id, p.partition_index)));
    let mut added: BTreeSet<_> = named.filter(|id| session.partitions.insert(*id)).collect();
    for id in body
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| id_of(topic.topic_id, *index)))
    {
        session.partitions.remove(&id);
        added.remove(&id);
    }
    let all = session.in_turn();
    forget_unknown(&image, &mut session.partitions);
    Ok((all, added.into_iter().collect()))
}

/// Limits the partitions of a session that do not exist, so that a client cannot fill the memory with them. A few are
/// kept, since this broker may learn of them soon.
fn forget_unknown(image: &MetadataImage, partitions: &mut BTreeSet<TopicIdPartition>) {
    const UNKNOWN_MAX: usize = 1_000;
    let mut unknown = 0;
    if partitions.len() > UNKNOWN_MAX {
        partitions.retain(|id| {
            let is_known =
                image.topic_by_id(id.topic_id).is_some_and(|topic| topic.partition(id.partition).is_some());
            unknown += usize::from(!is_known);
            is_known || unknown <= UNKNOWN_MAX
        });
    }
}

fn compose(
    broker: &Broker,
    listener: &str,
    mut fetched: Results,
    mut acknowledged: Confirmed,
) -> ShareFetchResponse {
    let (image, mut leaders) = (broker.metadata.image(), Vec::new());
    acknowledged.keys().for_each(|id| _ = fetched.entry(*id).or_insert_with(|| Ok(Default::default())));
    let partitions = fetched.into_iter().map(|(id, result)| {
        let mut data = PartitionData::default().with_partition_index(id.partition);
        (data.acknowledge_error_code, data.acknowledge_error_message) =
            broker.error_fields(API.key, acknowledged.remove(&id).unwrap_or(Ok(())));
        match result {
            Ok(fetched) => {
                data.records = Some(fetched.batches.concat().into());
                data.acquired_records.extend(fetched.acquired.into_iter().map(|it| {
                    AcquiredRecords::default()
                        .with_first_offset(it.offsets.start)
                        .with_last_offset(it.offsets.end - 1)
                        .with_delivery_count(it.deliveries)
                }));
            }
            Err(e) => (data.error_code, data.error_message) = broker.error_fields(API.key, Err(failed(e))),
        }
        let leader = current_leader_by_id(&image, id, data.error_code);
        (data.current_leader.leader_id, data.current_leader.leader_epoch) = leader.unwrap_or(NO_HINT);
        leaders.extend(leader);
        (id.topic_id.0, id.partition, data)
    });
    let topics = group_by_topic(partitions).into_iter().map(|(id, partitions)| {
        ShareFetchableTopicResponse::default()
            .with_topic_id(id)
            .with_partitions(partitions.into_iter().map(|(_, data)| data).collect())
    });
    let nodes = endpoints(&image, listener, leaders.into_iter()).into_iter().map(|it| {
        NodeEndpoint::default()
            .with_node_id(it.node_id.into())
            .with_host(it.host)
            .with_port(it.port)
            .with_rack(it.rack)
    });
    ShareFetchResponse::default().with_responses(topics.collect()).with_node_endpoints(nodes.collect())
}
