//! Programs that were written before `chronik-client` exported these types name them by the paths of this crate. New programs
//! need only `chronik-client`.

pub use chronik_base_protocol::ids;
pub use chronik_client::compression;
pub use chronik_logic_data::security;

pub mod controller {
    pub use chronik_client::{Host, Layout};
}
