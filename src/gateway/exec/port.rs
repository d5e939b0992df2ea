//! The way from the connections of one thread to its shard, with the slots for their replies.

use crate::exec::simple::Converter;
use meshwork_client::Namespace;
use meshwork_core::id::NamespaceId;
use meshwork_core::pipeline::{Convert, Group, ReplySlots};
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::port::{Port, PortBatch};
use std::rc::Rc;

/// See the module.
pub(crate) struct ShardPort<C: Convert = Converter> {
    port: Box<dyn Port>,
    slots: Rc<ReplySlots<C>>,
}

impl<C: Convert + Default + 'static> ShardPort<C> {
    /// `None`: this is no thread of the node's shards.
    pub(crate) fn open(node: &dyn LocalLink) -> Option<Self> {
        let slots = Rc::new(ReplySlots::default());
        Some(Self { port: node.open_port(slots.clone())?, slots })
    }

    /// See `Port::end_turn`.
    pub(crate) fn end_turn(&self) {
        self.port.end_turn();
    }

    /// See `Port::has_sole_owners`.
    #[inline]
    pub(crate) fn has_sole_owners(&self, namespace: NamespaceId) -> bool {
        self.port.has_sole_owners(namespace)
    }

    /// A new group, with the requests that `submit` adds. It stays empty if the node cannot coordinate now. Each of
    /// `keys` comes with whether it is written.
    #[inline]
    pub(crate) fn begin<'k>(
        &self,
        namespace: NamespaceId,
        mut keys: impl Iterator<Item = (&'k [u8], bool)>,
        mut submit: impl FnMut(&Group<C>, &mut dyn PortBatch),
    ) -> Group<C> {
        let group = self.slots.open();
        self.port.run(namespace, &mut keys, &mut |batch| submit(&group, batch));
        group
    }

    /// Reads the state of the converter.
    #[inline]
    pub(crate) fn converter<T>(&self, read: impl FnOnce(&C) -> T) -> T {
        self.slots.converter(read)
    }
}

impl ShardPort {
    /// Counts requests that have their replies, for the client's retry budget.
    #[inline]
    pub(crate) fn count_attempts(&self, namespace: &Namespace, requests: usize) {
        namespace.count_attempts(requests, self.converter(|it| it.epoch));
    }
}
