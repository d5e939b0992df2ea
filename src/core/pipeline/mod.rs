//! The pipelines of callers on a shard's own thread (`wire::port`), such as the connections of the Redis port.
//!
//! `Order` splits a pipeline into groups, and `ReplySlots` collects their replies. The simulator drives both.

mod order;
mod slots;

pub use order::{Access, Order};
pub use slots::{Convert, Group, ReplySlots, SLOTS_MAX};
