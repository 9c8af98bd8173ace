//! Lists the fenced partitions of a stopped broker, and accepts their losses.

use std::io;
use std::path::Path;

use chronik_base_protocol::ids::TopicIdPartition;

use crate::directory::durable;
use crate::segments::Segments;
use crate::upkeep::checkpoints::{self, CHECKPOINT_FILE};

/// A partition that its broker does not serve, because records were lost.
pub struct Fenced {
    pub id: TopicIdPartition,
    pub reason: String,
    pub is_loss_accepted: bool,
}

/// Accepts the loss in the selected partitions, and returns all that were fenced. The caller must have locked the directory:
/// a running broker would overwrite the checkpoint.
///
/// # Errors
/// If there is no checkpoint, or a file cannot be read or written.
pub fn accept_losses(
    data_dir: &Path,
    is_selected: impl Fn(TopicIdPartition) -> bool,
) -> io::Result<Vec<Fenced>> {
    let Some(mut checkpoint) = checkpoints::read(data_dir).map_err(io::Error::other)? else {
        let dir = data_dir.display();
        return Err(io::Error::other(format!(
            "{dir}: there is no checkpoint; start and stop the broker once to write one"
        )));
    };

    let mut fenced = Vec::new();
    for (&id, state) in &mut checkpoint.partitions {
        let Some(reason) = state.fenced.clone() else { continue };
        if is_selected(id) {
            // A file that is too short would fence the partition again.
            let mut segments = Segments::of(data_dir, id, state.segments.clone());
            segments.restore_lengths()?;
            state.segments = segments.states();
            state.accept_loss();
        }
        let is_loss_accepted = is_selected(id) || state.loss.as_ref().is_some_and(|loss| loss.is_accepted);
        fenced.push(Fenced { id, reason, is_loss_accepted });
    }

    if fenced.iter().any(|partition| is_selected(partition.id)) {
        durable::replace(data_dir, CHECKPOINT_FILE, &checkpoint.encode())?;
    }
    Ok(fenced)
}
