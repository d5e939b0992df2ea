//! Connections without a socket, for the benchmark of counts. They have the steps that a simple command takes on a real
//! connection: the parser, the command table, the order of a pipeline, the slots and the encoding of replies.
//! They run no transaction, so their pipelines have the relaxed order.

use crate::commands::row::Request;
use crate::commands::table::find;
use crate::exec::simple::Converter;
use crate::resp::parser::{Limits, Parser};
use crate::resp::reply::Protocol;
use crate::server::pipeline::independent_prefix;
use crate::server::port::submit;
use crate::spare;
use bytes::BytesMut;
use meshwork_core::pipeline::{Group, ReplySlots};
use meshwork_core::wire::port::{PortBatch, ReplySink};
use std::rc::Rc;

const LIMITS: Limits = Limits { arguments: 1 << 10, bulk: 1 << 20, skipped: 0 };

/// The slots that the connections of one shard share.
#[derive(Default)]
pub struct OfflinePort(Rc<ReplySlots<Converter>>);

impl OfflinePort {
    /// Takes the shard's replies.
    pub fn sink(&self) -> Rc<dyn ReplySink> {
        self.0.clone()
    }
}

/// See the module.
#[derive(Default)]
pub struct OfflineConnection {
    /// The bytes from the client.
    pub received: BytesMut,
    /// The bytes for the client.
    pub out: BytesMut,
    parser: Parser,
    requests: Vec<Request>,
    /// The group that waits, and its number of commands.
    running: Option<(Group<Converter>, usize)>,
}

impl OfflineConnection {
    /// Whether a command has no reply yet.
    pub fn is_busy(&self) -> bool {
        !self.requests.is_empty() || !self.received.is_empty()
    }

    /// Writes the replies that are complete, and submits the commands that may run now.
    ///
    /// # Panics
    /// If a command is not simple, or fails.
    pub fn advance(&mut self, port: &OfflinePort, batch: &mut dyn PortBatch) {
        while let Some(arguments) = self.parser.next(&mut self.received, LIMITS).expect("the input is RESP") {
            self.requests.push((find(&arguments[0]).expect("the command exists"), arguments));
        }
        loop {
            if let Some((group, count)) = self.running.take_if(|(group, _)| !group.is_waiting()) {
                group.finish(|result| {
                    let done = result.and_then(Result::ok).expect("the command needs no handler");
                    done.reply.write(Protocol::Resp2, &mut self.out);
                });
                self.requests.drain(..count).for_each(|(_, arguments)| spare::give_back(arguments));
            }
            if self.running.is_some() || self.requests.is_empty() {
                return;
            }
            let (group, independent) = (port.0.open(), &self.requests[..independent_prefix(&self.requests, false)]);
            let count = submit(&group, batch, independent, None, None).count;
            self.running = Some((group, count));
        }
    }
}
