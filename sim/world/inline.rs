//! Answers a request as a client in the node's process does: without the shard's thread, if the local copy is enough.

use meshwork_core::{
    id::KeyHash,
    input::Caller,
    outbox::ShardOutbox,
    shard::Shard,
    time::Now,
    value::Body,
    wire::{
        client::{Op, Reply, ReplyBody, Request, Status},
        local::InlineMode,
    },
};

/// Returns whether the caller has its reply.
pub(super) fn answer(
    shard: &mut Shard,
    now: Now,
    caller: Caller,
    hash: KeyHash,
    request: &Request<'_>,
    out: &mut dyn ShardOutbox,
) -> bool {
    let hit = (request.op == Op::Get && request.deadline_ms > 0)
        .then(|| shard.hit((now.mono, || now.wall), (request.namespace, hash), request.key, request.consistency));
    let Some((entry, worth, has_many_uses)) = hit.flatten() else {
        let mode = if caller.id.is_multiple_of(2) { InlineMode::All } else { InlineMode::Quick };
        return shard.answer_now(now, caller, hash, request, mode, out);
    };
    let Body::Value(value) = entry.body else { unreachable!("a hit is a value") };
    let body = ReplyBody::Value { version: entry.version, expires_at: entry.expires_at, value };
    out.reply(caller, &Reply { worth, body, ..Reply::status(caller.id, Status::Ok) });
    shard.count_hits(1);
    if has_many_uses {
        shard.take_uses();
    }
    true
}
