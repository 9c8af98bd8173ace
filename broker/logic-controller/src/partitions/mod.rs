//! Changes of partitions that brokers and clients request: of the ISR (`isr`, `withdrawal`), of the leader (`elections`,
//! `unclean`, `comparison`), and of the state in the tier, with the checks of its settings (`tier`). The rules that all such
//! changes follow are in [`crate::replicas`].

pub(crate) mod comparison;
pub(crate) mod elections;
pub(crate) mod isr;
pub(crate) mod leader_racks;
pub(crate) mod tier;
pub(crate) mod unclean;
pub(crate) mod withdrawal;
