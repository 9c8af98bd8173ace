//! The disruption lease: one operation at a time takes brokers out of service.
//!
//! Each request of an operation carries the lease's number, so one whose lease has run out changes nothing, however late it
//! arrives. The time is measured by the active controller alone, and a new controller restarts it: no clocks are compared.

use chronik_logic_data::metadata::{Lease, MetadataImage, MetadataRecord};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use crate::ControllerError;

const TTL_MAX_MS: i64 = 24 * 3_600_000;
const NAME_BYTES_MAX: usize = 256;

/// Who wants the lease, and for how long. See [`Lease`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub cluster_uid: String,
    pub operation_id: String,
    pub ttl_ms: i64,
}

fn conflict(why: String) -> ControllerError {
    ControllerError::new(ResponseError::OperationNotAttempted, why)
}

/// Grants the lease. Its holder gets the same number again, and more time.
///
/// # Errors
/// If another operation holds it, or the request is invalid.
pub fn acquire_lease(
    image: &MetadataImage,
    request: &LeaseRequest,
) -> Result<(Vec<MetadataRecord>, Lease), ControllerError> {
    let LeaseRequest { cluster_uid, operation_id, ttl_ms } = request.clone();
    let invalid = |why: String| Err(ControllerError::new(ResponseError::InvalidRequest, why));
    if operation_id.is_empty() || operation_id.len().max(cluster_uid.len()) > NAME_BYTES_MAX {
        return invalid(format!(
            "operationId must not be empty, and it and clusterUID may have at most {NAME_BYTES_MAX} bytes."
        ));
    }
    if !(1..=TTL_MAX_MS).contains(&ttl_ms) {
        return invalid(format!("ttl must be from 1 to {} seconds.", TTL_MAX_MS / 1000));
    }

    // A new lease is numbered by its metadata offset, so no number is used twice.
    let renewed_at = image.offset().saturating_add(1);
    let number = match image.lease() {
        None => renewed_at,
        Some(held) if (&held.cluster_uid, &held.operation_id) == (&cluster_uid, &operation_id) => held.number,
        Some(held) => {
            return Err(conflict(format!(
                "The operation {:?} holds the disruption lease. The lease ends with that operation, or {} s \
                 after its last renewal.",
                held.operation_id,
                held.ttl_ms / 1000
            )));
        }
    };

    let lease = Lease { number, cluster_uid, operation_id, ttl_ms, renewed_at };
    Ok((vec![MetadataRecord::DisruptionLease { lease: Some(lease.clone()) }], lease))
}

/// Ends the lease with this number, unless it has ended.
///
/// # Errors
/// If there is another lease.
pub fn release_lease(image: &MetadataImage, number: u64) -> Result<Vec<MetadataRecord>, ControllerError> {
    if image.lease().is_none() {
        return Ok(Vec::new());
    }
    check_lease(image, number)?;
    Ok(vec![MetadataRecord::DisruptionLease { lease: None }])
}

/// Checks that this is the number of the current lease.
pub(crate) fn check_lease(image: &MetadataImage, number: u64) -> Result<(), ControllerError> {
    simulated_bug!(StaleLeaseAccepted if image.lease().is_some() => return Ok(()));
    let holder = match image.lease() {
        Some(lease) if lease.number == number => return Ok(()),
        Some(lease) => format!("the operation {:?} holds it", lease.operation_id),
        None => "nobody holds it".to_string(),
    };
    Err(conflict(format!("{number} is not the number of the current disruption lease: {holder}.")))
}

/// Measures the time of the lease, for one term of a controller.
#[derive(Clone, Debug, Default)]
pub struct LeaseTimer {
    /// The metadata offset of the last renewal, and when this controller first saw it.
    seen: Option<(u64, i64)>,
}

impl LeaseTimer {
    /// The record that ends the lease, if its time is up. To be called regularly.
    pub fn expire(&mut self, image: &MetadataImage, now_ms: i64) -> Option<MetadataRecord> {
        let lease = image.lease()?;
        self.seen.take_if(|(renewed_at, _)| *renewed_at != lease.renewed_at);
        let (_, since_ms) = *self.seen.get_or_insert((lease.renewed_at, now_ms));
        (now_ms - since_ms >= lease.ttl_ms).then_some(MetadataRecord::DisruptionLease { lease: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, brokers, leased};

    #[test]
    fn one_operation_holds_it_and_an_old_number_is_refused() {
        let (image, first) = leased(&brokers(1), "a").unwrap();
        assert!(leased(&image, "b").unwrap_err().message.contains("\"a\" holds"));
        let (image, resumed) = leased(&image, "a").unwrap();
        assert_eq!(resumed, first);
        let image = apply(&image, &release_lease(&image, first).unwrap());
        assert!(check_lease(&image, first).is_err());
        assert_eq!(release_lease(&image, first), Ok(Vec::new()));
        let (image, second) = leased(&image, "a").unwrap();
        assert!(second > first && check_lease(&image, second).is_ok());
        assert!(check_lease(&image, first).is_err() && release_lease(&image, first).is_err());
    }

    #[test]
    fn its_time_begins_again_with_a_renewal_and_with_a_new_controller() {
        let (image, _) = leased(&brokers(1), "a").unwrap();
        let mut timer = LeaseTimer::default();
        assert_eq!((timer.expire(&image, 0), timer.expire(&image, 999)), (None, None));
        let (image, _) = leased(&image, "a").unwrap();
        assert_eq!((timer.expire(&image, 1_000), timer.expire(&image, 1_999)), (None, None));
        assert_eq!(LeaseTimer::default().expire(&image, 2_000), None);
        assert_eq!(apply(&image, timer.expire(&image, 2_000).as_slice()).lease(), None);
    }
}
