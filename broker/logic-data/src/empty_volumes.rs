//! How a broker that refuses to start tells the operator that its volumes are empty. It has no admin server then, so this is
//! part of its last log line, which Kubernetes puts into the status of the pod.

const BEFORE: &str = "the volumes are empty (mounts: ";
const AFTER: &str = "); ";

/// The beginning of the broker's error. `mounts` is as in `/v1/identity`.
pub fn report(mounts: &str) -> String {
    format!("{BEFORE}{mounts}{AFTER}")
}

/// The mounts of a message that contains a [`report`].
pub fn mounts_in(message: &str) -> Option<&str> {
    Some(message.split_once(BEFORE)?.1.split_once(AFTER)?.0)
}
