//! `CLIENT LIST` for the whole mesh: reads the connections of each node that is up, a page at a time.
//!
//! The messages have `Purpose::Jobs` and the sender's id as their channel, which forwarding ignores. A node
//! without a Redis port returns such a message to its sender.
//!
//! Invariants:
//! - The reply has the connections of all these nodes, or is an error.
//! - The asked gateway keeps no state, so a request can be repeated when a message is lost.

use crate::exec::COMMAND_TIMEOUT;
use crate::exec::context::Context;
use crate::pubsub::commands::{send_from_node, sender_of};
use crate::resp::errors;
use crate::resp::reply::{Protocol, REPLY_BYTES_MAX, Reply};
use crate::server::Shared;
use crate::server::client_filter::{Filter, Viewer};
use crate::server::clients::Clients;
use crate::server::transaction::forwarding::codec::{Reader, Writer};
use bytes::Bytes;
use meshwork_client::MemberStatus;
use meshwork_core::wire::pubsub::{Published, Purpose};
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};

/// A page ends after the line that takes it to this size. It is also the limit of one line, and of a filter.
const PAGE_BYTES: usize = 32 << 10;
/// The most pages that a gateway waits for, so that they cannot fill the queues of the links.
const IN_FLIGHT_MAX: usize = 16;
/// A request is sent so many times, at this interval.
const ATTEMPTS: usize = 4;
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Asks for the matching connections with ids above `after`.
#[derive(Clone)]
struct Query {
    viewer: Viewer,
    filter: Vec<Bytes>,
    after: i64,
}

/// Lines of `CLIENT LIST`.
#[derive(Default)]
struct Page {
    lines: Bytes,
    /// The `after` of the next page; `None` on the last one.
    next: Option<i64>,
}

/// A page, or the text of an error reply.
type Answer = Result<Page, String>;

impl Query {
    fn run(&self, clients: &Clients) -> Answer {
        let filter = Filter::parse(&self.filter, false)
            .map_err(|_| "ERR another node does not know this filter: upgrade all nodes".to_owned())?;
        let (mut lines, mut next) = (String::new(), None);
        for client in clients.all().iter().filter(|it| it.id > self.after && filter.matches(it, &self.viewer)) {
            let (id, line) = (client.id, client.describe());
            if line.len() > PAGE_BYTES {
                return Err(format!(
                    "TOOLARGE the names of client {id} are too long to list: shorten them, or kill it"
                ));
            }
            lines.push_str(&line);
            if lines.len() >= PAGE_BYTES {
                next = Some(id);
                break;
            }
        }
        // A copy, because the buffer has grown by doubling.
        Ok(Page { lines: Bytes::copy_from_slice(lines.as_bytes()), next })
    }
}

/// Each message begins with the id of its request.
enum Message {
    Query(Query),
    Answer(Answer),
}

impl Message {
    fn encode(&self, id: u64) -> Vec<u8> {
        let mut out = Writer::default();
        out.number(id);
        match self {
            Self::Query(Query { viewer, filter, after }) => {
                out.number(0).number(viewer.id.cast_unsigned()).flag(viewer.may_operate);
                out.list(&viewer.user, |out, user| out.bytes(user.as_bytes()));
                out.strings(filter).number(after.cast_unsigned())
            }
            Self::Answer(Ok(Page { lines, next })) => {
                out.number(1).bytes(lines).list(*next, |out, next| out.number(next.cast_unsigned()))
            }
            Self::Answer(Err(error)) => out.number(2).bytes(error.as_bytes()),
        };
        out.0
    }

    fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let rest = &mut Reader(Bytes::copy_from_slice(bytes));
        let client_id = |rest: &mut Reader| rest.number().map(u64::cast_signed);
        let id = rest.number()?;
        let message = match rest.number()? {
            0 => Self::Query(Query {
                viewer: Viewer {
                    id: client_id(rest)?,
                    may_operate: rest.flag()?,
                    user: rest.list(Reader::text)?.pop(),
                },
                filter: rest.list(Reader::bytes)?,
                after: client_id(rest)?,
            }),
            1 => Self::Answer(Ok(Page { lines: rest.bytes()?, next: rest.list(client_id)?.pop() })),
            2 => Self::Answer(Err(rest.text()?)),
            _ => return None,
        };
        Some((id, message))
    }
}

/// See the module.
pub(crate) struct ClientLister {
    next_id: AtomicU64,
    in_flight: Semaphore,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Answer>>>,
}

impl Default for ClientLister {
    fn default() -> Self {
        // A restarted gateway must not take the answers for its predecessor.
        let next_id = AtomicU64::new(RandomState::new().hash_one(()));
        Self { next_id, in_flight: Semaphore::new(IN_FLIGHT_MAX), waiting: Mutex::default() }
    }
}

impl ClientLister {
    /// The requests that still wait for an answer.
    fn waiting(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Answer>>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, sender| !sender.is_closed());
        waiting
    }

    /// The reply to `CLIENT LIST` with a valid filter.
    pub(crate) async fn list(
        &self,
        shared: &Shared,
        ctx: &Context<'_>,
        viewer: Viewer,
        filter: &[Bytes],
    ) -> Result<Reply, Reply> {
        if filter.iter().map(|word| word.len() + 1).sum::<usize>() > PAGE_BYTES {
            let most = PAGE_BYTES >> 10;
            return Err(Reply::Error(format!("TOOLARGE a filter of CLIENT LIST may have {most} KiB: split it")));
        }
        let query = Query { viewer, filter: filter.to_vec(), after: 0 };
        let late =
            "TIMEOUT listing the clients of all nodes took too long: retry, or add a filter such as TYPE or USER";
        let pages = timeout(COMMAND_TIMEOUT, self.pages(shared, ctx, query)).await;
        let pages = pages.map_err(|_| Reply::Error(late.to_owned()))??;
        // The encoding of `Reply::Text`, without a copy of the pages.
        let bytes: usize = pages.iter().map(Bytes::len).sum();
        let header = match ctx.protocol {
            Protocol::Resp2 => format!("${bytes}\r\n"),
            Protocol::Resp3 => format!("={}\r\ntxt:", bytes + "txt:".len()),
        };
        Ok(Reply::Encoded([Bytes::from(header)].into_iter().chain(pages).chain([Bytes::from("\r\n")]).collect()))
    }

    /// The pages of all nodes, beginning with this one.
    async fn pages(&self, shared: &Shared, ctx: &Context<'_>, mut query: Query) -> Result<Vec<Bytes>, Reply> {
        let status = shared.mesh.local_node().and_then(|node| node.status());
        let status = status.filter(|status| status.layout.is_some()).ok_or_else(errors::loading)?;
        let others =
            status.members.iter().filter(|it| it.node != status.node && it.health != "down" && it.role != "removed");
        let (mut pages, mut bytes, mut charge) = (Vec::new(), 0, ctx.account.charge());
        for member in [None].into_iter().chain(others.map(Some)) {
            let mut next = Some(0);
            while let Some(after) = next {
                query.after = after;
                let answer = match member {
                    Some(member) => self.ask(shared, member, &query).await,
                    None => query.run(&shared.clients),
                };
                let page = answer.map_err(Reply::Error)?;
                bytes += page.lines.len();
                if bytes > REPLY_BYTES_MAX {
                    return Err(errors::reply_too_large(REPLY_BYTES_MAX));
                }
                charge.add(page.lines.len()).await?;
                next = page.next;
                pages.extend(Some(page.lines).filter(|lines| !lines.is_empty()));
            }
        }
        Ok(pages)
    }

    async fn ask(&self, shared: &Shared, member: &MemberStatus, query: &Query) -> Answer {
        let _permit = self.in_flight.acquire().await;
        let (id, (sender, mut answered)) = (self.next_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        self.waiting().insert(id, sender);
        let request = Message::Query(query.clone()).encode(id);
        for _ in 0..ATTEMPTS {
            send_from_node(&shared.broker, Some(member.node), Purpose::Jobs, &request);
            if let Ok(answer) = timeout(RETRY_AFTER, &mut answered).await {
                return answer.expect("a sender is kept until it has sent, or its receiver is gone");
            }
        }
        Err(format!(
            "UNAVAILABLE the node {} did not list its clients; it is unreachable or overloaded: retry",
            member.name
        ))
    }

    /// Takes a message of another gateway, or one of this gateway that a node has returned.
    pub(crate) fn receive(&self, shared: &Shared, published: &Published<'_>) {
        let Some((from, (id, message))) = sender_of(published).zip(Message::decode(published.message)) else { return };
        let is_returned = shared.mesh.local_node().is_some_and(|node| node.node() == from);
        let answer = match message {
            Message::Query(_) if is_returned => Ok(Page::default()),
            Message::Answer(_) if is_returned => return,
            Message::Query(query) => {
                let answer = Message::Answer(query.run(&shared.clients)).encode(id);
                return send_from_node(&shared.broker, Some(from), Purpose::Jobs, &answer);
            }
            Message::Answer(answer) => answer,
        };
        if let Some(sender) = self.waiting().remove(&id) {
            // The client may be gone already.
            let _ = sender.send(answer);
        }
    }
}
