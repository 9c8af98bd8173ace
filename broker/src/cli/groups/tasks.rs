//! The tasks of the members of a streams group.

use std::io::Write;

use anyhow::Result;
use chronik_client::{Group, StreamsMember};
use serde_json::Value;

use super::super::table;
use super::{name, or_dash};

/// As in the logs of Kafka Streams, such as `1_0`.
fn task_names(tasks: &[(String, i32)]) -> Vec<String> {
    tasks.iter().map(|(subtopology, partition)| format!("{subtopology}_{partition}")).collect()
}

/// Adds fields to the members in the description of a group.
pub(super) fn add_to_json(described: &mut Value, threads: &[StreamsMember]) {
    for member in described["members"].as_array_mut().into_iter().flatten() {
        let Some(thread) = threads.iter().find(|thread| member["member"] == thread.id) else { continue };
        member["process"] = thread.process_id.clone().into();
        member["endpoint"] = thread.endpoint.clone().into();
        member["active_tasks"] = task_names(&thread.active).into();
        member["standby_tasks"] = task_names(&thread.standby).into();
    }
}

pub(super) fn show(group: &Group, threads: &[StreamsMember], out: &mut impl Write) -> Result<()> {
    if threads.is_empty() {
        return Ok(());
    }

    let mut shown = vec![["MEMBER", "PROCESS", "ENDPOINT", "ACTIVE", "STANDBY"].map(str::to_owned).to_vec()];
    for thread in threads {
        let member = group.members.iter().find(|member| member.id == thread.id);
        shown.push(vec![
            member.map_or_else(|| thread.id.clone(), name),
            or_dash(thread.process_id.clone()),
            or_dash(thread.endpoint.clone().unwrap_or_default()),
            or_dash(task_names(&thread.active).join(",")),
            or_dash(task_names(&thread.standby).join(",")),
        ]);
    }
    writeln!(out)?;
    table(out, shown)
}
