//! The open ports of one thread (`meshwork_core::wire::port`): where their replies go, and how many are missing.

use crate::worker::links::LinkId;
use bytes::BytesMut;
use meshwork_core::limits::IN_FLIGHT_PER_LINK;
use meshwork_core::wire::port::ReplySink;
use meshwork_core::wire::{Reply, frame::Decoder};
use std::rc::Rc;

struct OpenPort {
    name: LinkId,
    sink: Rc<dyn ReplySink>,
    in_flight: usize,
}

/// See the module. Each gateway has one port, so a linear search is enough.
#[derive(Default)]
pub(crate) struct Ports {
    open: Vec<OpenPort>,
    frame: BytesMut,
}

impl Ports {
    pub(crate) fn open(&mut self, name: LinkId, sink: Rc<dyn ReplySink>) {
        self.open.push(OpenPort { name, sink, in_flight: 0 });
    }

    pub(crate) fn close(&mut self, name: LinkId) {
        self.open.retain(|port| port.name != name);
    }

    /// Counts a request as in flight until its reply. Returns `false` if the port has too many.
    #[inline]
    pub(crate) fn admit(&mut self, name: LinkId) -> bool {
        let port = self.open.iter_mut().find(|port| port.name == name && port.in_flight < IN_FLIGHT_PER_LINK);
        port.map(|port| port.in_flight += 1).is_some()
    }

    #[inline]
    pub(crate) fn reply(&mut self, name: LinkId, reply: &Reply<'_>) {
        if let Some(port) = self.open.iter_mut().find(|port| port.name == name) {
            port.in_flight -= 1;
            port.sink.reply(reply);
        }
    }

    /// As `reply`, for the frame that `encode` writes.
    pub(crate) fn reply_with(&mut self, name: LinkId, encode: impl FnOnce(&mut BytesMut)) {
        let mut frame = std::mem::take(&mut self.frame);
        encode(&mut frame);
        let reply = Decoder::start(&frame).and_then(|(_, id, mut decoder)| Reply::decode(id, &mut decoder));
        self.reply(name, &reply.expect("this node has encoded the reply"));
        if frame.len() <= KEPT_BYTES {
            frame.clear();
            self.frame = frame;
        }
    }

    /// Requests that are not answered.
    pub(crate) fn in_flight(&self) -> usize {
        self.open.iter().map(|port| port.in_flight).sum()
    }
}

/// The buffer of a longer reply is freed.
const KEPT_BYTES: usize = 16 << 10;
