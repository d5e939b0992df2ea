//! Builds a reply of client-chosen length within the memory budget.
//!
//! Elements are encoded as they come. So a million short elements take the memory of their bytes, and the reply is
//! dropped in a moment.

use crate::exec::context::Context;
use crate::exec::reply_budget::Charge;
use crate::resp::errors;
use crate::resp::reply::{Protocol, REPLY_BYTES_MAX, Reply, Shape};
use bytes::{Bytes, BytesMut};

/// A chunk ends after the element that takes it to this size.
const CHUNK_BYTES: usize = 64 << 10;

/// A reply of so many elements takes no noticeable time to build.
pub(crate) const SHORT_ELEMENTS: usize = 1_000;

/// An array, set or list of pairs that is being built.
pub(crate) struct ReplyBuilder<'a> {
    charge: Charge<'a>,
    protocol: Protocol,
    shape: Shape,
    count: usize,
    bytes: usize,
    /// The first one is for the header.
    chunks: Vec<Bytes>,
    open: BytesMut,
}

impl<'a> ReplyBuilder<'a> {
    pub(crate) fn new(ctx: &Context<'a>, shape: Shape) -> Self {
        let (charge, protocol) = (ctx.account.charge(), ctx.protocol);
        Self { charge, protocol, shape, count: 0, bytes: 0, chunks: vec![Bytes::new()], open: BytesMut::new() }
    }

    /// An array of these elements. Only a long one is encoded here, in slices.
    pub(crate) async fn array(ctx: &Context<'a>, elements: impl Iterator<Item = Reply>) -> Result<Reply, Reply> {
        if elements.size_hint().1.is_some_and(|count| count <= SHORT_ELEMENTS) {
            return Ok(Reply::Array(elements.collect()));
        }
        let mut reply = Self::new(ctx, Shape::Array);
        for element in elements {
            reply.push(&element).await?;
        }
        Ok(reply.finish())
    }

    /// Counts the memory that the command needs beside the reply.
    pub(crate) fn charge(&mut self) -> &mut Charge<'a> {
        &mut self.charge
    }

    /// Adds an element.
    pub(crate) async fn push(&mut self, element: &Reply) -> Result<(), Reply> {
        self.add(|out, protocol| element.write(protocol, out)).await
    }

    /// Adds a bulk string.
    pub(crate) async fn push_bulk(&mut self, bytes: &[u8]) -> Result<(), Reply> {
        self.add(|out, _| Reply::write_bulk(bytes, out)).await
    }

    /// Adds a name and its value to a list of pairs.
    pub(crate) async fn push_pair(&mut self, name: &[u8], value: &Reply) -> Result<(), Reply> {
        let shape = self.shape;
        self.add(|out, protocol| {
            shape.write_pair_header(protocol, out);
            Reply::write_bulk(name, out);
            value.write(protocol, out);
        })
        .await
    }

    /// As `push_pair`, for a value that is a bulk string.
    pub(crate) async fn push_bulk_pair(&mut self, name: &[u8], value: &[u8]) -> Result<(), Reply> {
        let shape = self.shape;
        self.add(|out, protocol| {
            shape.write_pair_header(protocol, out);
            [name, value].into_iter().for_each(|bytes| Reply::write_bulk(bytes, out));
        })
        .await
    }

    async fn add(&mut self, write: impl FnOnce(&mut BytesMut, Protocol)) -> Result<(), Reply> {
        let before = self.open.len();
        write(&mut self.open, self.protocol);
        let bytes = self.open.len() - before;
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
        if self.bytes > REPLY_BYTES_MAX {
            return Err(errors::reply_too_large(REPLY_BYTES_MAX));
        }
        if self.open.len() >= CHUNK_BYTES {
            // A copy, because the buffer has grown by doubling.
            self.chunks.push(Bytes::copy_from_slice(&self.open));
            self.open.clear();
        }
        self.charge.add(bytes).await
    }

    pub(crate) fn finish(mut self) -> Reply {
        if self.count == 0 {
            return self.shape.empty();
        }
        let mut header = BytesMut::new();
        self.shape.write_header(self.count, self.protocol, &mut header);
        self.chunks[0] = header.freeze();
        self.chunks.push(Bytes::copy_from_slice(&self.open));
        Reply::Encoded(self.chunks)
    }
}
