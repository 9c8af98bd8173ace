//! Tests of the log that span its modules.

mod following;
mod model;
mod partition_log;
mod producer_state;
mod replica;
