//! One client connection: its state, its read-and-reply loop, and the handlers of the connection commands.
//!
//! A client that does not read its replies has at most one group of them in memory. Its further requests wait in the
//! receive buffer (`exec::buffer_budget`). A failed or unknown command leaves the connection open; a protocol error
//! closes it.

mod client;
mod dispatch;
mod exec;
mod function;
mod login;
mod memory;
mod sentinel;
mod startup;
mod tracking;
mod wait;

use crate::commands::connection::ConnectionCommand;
use crate::commands::row::{Command, Handler, Request};
use crate::commands::table::{find, why_refused};
use crate::exec::COMMAND_TIMEOUT;
use crate::exec::buffer_budget::{ALONE_MAX, BufferLease, OUTPUT_BYTES, READ_BYTES, SMALL};
use crate::exec::context::Context;
use crate::exec::port::ShardPort;
use crate::exec::reply_budget::Account;
use crate::exec::rights::Rights;
use crate::exec::scheduler::seldom;
use crate::pubsub;
use crate::pubsub::subscriptions::Subscriber;
use crate::resp::errors;
use crate::resp::parser::{Limits, Parser};
use crate::resp::reply::{Protocol, Reply};
use crate::server::auth::{AuthState, LOGIN_WITHIN};
use crate::server::blocking::{self, Blocked, MessageWriter};
use crate::server::clients::Client;
use crate::server::cluster::redirects::Redirects;
use crate::server::logins::Login;
use crate::server::multi::{Queue, Watches};
use crate::server::pipeline::CONCURRENT_MAX;
use crate::server::transaction::{Job, JobKind, Transactions};
use crate::server::write_groups::WriteGroups;
use crate::server::{Shared, config, flush, info};
use crate::spare;
use bytes::{Bytes, BytesMut};
use meshwork_client::Namespace;
use meshwork_core::id::NamespaceId;
use std::{
    cell::Cell,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::AtomicU8},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep_until},
};

/// The most commands that are parsed before they run.
const READ_AHEAD: usize = 1024;
/// The same while clients that do not read keep much memory.
const READ_AHEAD_IF_SHORT: usize = 64;
/// About the memory of a parsed command beside the bytes of its arguments.
const REQUEST_BYTES: usize = 192;
/// The most arguments of a command.
const ARGUMENTS_MAX: usize = 1024 * 1024;
/// The limits for a client that has not logged in.
const BEFORE_LOGIN: Limits = Limits { arguments: 10, bulk: 16 * 1024, skipped: 0 };
/// An argument above `value_max` is skipped and its command is rejected, up to this length. Redis accepts the same
/// length.
const SKIPPED_BYTES_MAX: usize = 512 << 20;
/// The initial number of commands that run concurrently. It is small, because each reply may be as long as the longest
/// value. It doubles while the replies are short.
const CONCURRENT_FIRST: usize = 8;

/// Whether a line is part of an HTTP request. Any web page can send one to a loopback port, with commands in its body.
fn is_http(arguments: &[Bytes]) -> bool {
    arguments.first().is_some_and(|name| name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:"))
}

fn nanos_since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// The state of a connection.
pub(crate) struct Connection {
    shared: Arc<Shared>,
    transactions: Rc<Transactions>,
    /// `None`: no shard runs on this thread.
    port: Option<Rc<ShardPort>>,
    /// The part that other connections see.
    client: Arc<Client>,
    /// The host name that the client asked for with TLS.
    server_name: Option<Arc<str>>,
    /// The state after the handshake, which `RESET` restores.
    admitted: AuthState,
    auth_state: AuthState,
    login: Arc<Login>,
    /// The deadline for the login.
    login_by: Instant,
    /// `Some`: a client of Sentinel, which may stay without a login.
    sentinel_slot: Option<Arc<()>>,
    has_failed_login: bool,
    protocol: Protocol,
    database: usize,
    namespace: Namespace,
    namespace_id: NamespaceId,
    reply_mode: client::ReplyMode,
    acks: AtomicU8,
    queue: Option<Queue>,
    watches: Watches,
    /// The node has dropped the queued commands or the watched keys, so the next `EXEC` must fail.
    is_discarded: bool,
    redirects: Redirects,
    subscriber: Subscriber,
    /// `None` while `CLIENT TRACKING` is off.
    tracking_mode: Option<tracking::TrackingMode>,
    buffers: BufferLease,
    /// Shared with `buffers`.
    account: Rc<Account>,
    /// The current limit of commands that run concurrently.
    concurrent: usize,
    write_groups: WriteGroups,
    /// The last command, which saves the table lookup when a client repeats it.
    last: Cell<Option<&'static Command>>,
    /// The last subcommand of `CLIENT`.
    subcommand: Option<&'static str>,
    /// The connection has passed `check_startup` at a node with a layout.
    is_checked: bool,
    over: bool,
}

impl Connection {
    pub(crate) fn new(
        shared: Arc<Shared>,
        (transactions, port): (Rc<Transactions>, Option<Rc<ShardPort>>),
        client: Arc<Client>,
        admitted: AuthState,
        server_name: Option<Arc<str>>,
    ) -> Self {
        let namespace = shared.namespace(0);
        let mut subscriber = Subscriber::new(&shared.broker.subscriptions, client.id);
        subscriber.set_rights(shared.rights_of(&admitted));
        client.state().user = admitted.user().map(str::to_owned);
        let buffers = BufferLease::new(&shared.buffer_budget);
        Self {
            subscriber,
            login: Arc::default(),
            tracking_mode: None,
            account: buffers.account().clone(),
            buffers,
            shared,
            transactions,
            port,
            client,
            server_name,
            auth_state: admitted.clone(),
            admitted,
            login_by: Instant::now() + LOGIN_WITHIN,
            sentinel_slot: None,
            has_failed_login: false,
            protocol: Protocol::default(),
            database: 0,
            namespace_id: NamespaceId::of(namespace.name()),
            namespace,
            reply_mode: client::ReplyMode::On,
            acks: AtomicU8::new(0),
            queue: None,
            watches: Watches::default(),
            is_discarded: false,
            redirects: Redirects::default(),
            concurrent: CONCURRENT_FIRST,
            write_groups: WriteGroups::default(),
            last: Cell::new(None),
            subcommand: None,
            is_checked: false,
            over: false,
        }
    }

    /// Serves requests until the client disconnects, a protocol error occurs, or the gateway stops. Requests that were
    /// already parsed get their replies. The stream buffers up to `stream_bytes`.
    pub(crate) async fn serve(
        mut self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        stream_bytes: usize,
    ) -> std::io::Result<()> {
        self.buffers.stream_bytes = stream_bytes;
        let (client, over, login) = (self.client.clone(), self.subscriber.over(), self.login.clone());
        let peer = client.peer;
        client.state().inbox = self.subscriber.inbox();
        // A killed client may finish its running command.
        let killed = async {
            client.killed().await;
            tokio::time::sleep(COMMAND_TIMEOUT).await;
        };
        // This also interrupts a write that waits for the client to read.
        let interrupted = seldom(async {
            tokio::select! {
                () = killed => {}
                why = over => {
                    tracing::warn!(%peer, "a subscriber of the Redis protocol was disconnected, because {why}: let it read faster");
                }
                () = login.revoked() => {
                    tracing::warn!(
                        target: "meshwork::audit",
                        %peer,
                        "a Redis client was disconnected: its token or certificate was revoked"
                    );
                }
            }
        });
        tokio::select! {
            biased;
            () = interrupted => Ok(()),
            served = self.serve_requests(stream) => served,
        }
    }

    async fn serve_requests(mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        let (mut parser, mut received, mut out) = (Parser::default(), BytesMut::new(), BytesMut::new());
        let (stopping, client) = (self.shared.stopping.subscribe(), self.client.clone());
        let mut ended = pin!(seldom(async {
            let mut stopping = stopping.clone();
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = client.killed() => {}
            }
        }));
        // Whether unparsed bytes arrived while replies were written.
        let (mut has_more, mut silence) = (false, Duration::ZERO);
        while !self.over && !self.client.is_killed() {
            // Release the buffer of a large request before the connection goes idle.
            if received.is_empty() && !(received.try_reclaim(READ_BYTES) && received.capacity() == READ_BYTES) {
                received = BytesMut::new();
            }
            received.reserve(READ_BYTES);
            let goes_on =
                has_more && !*stopping.borrow() && (!self.has_login_deadline() || Instant::now() < self.login_by);
            let is_between_pipelines = received.is_empty() && parser.held() == 0;
            let read = tokio::select! {
                () = std::future::ready(()), if goes_on => 1,
                read = stream.read_buf(&mut received), if !goes_on => read?,
                () = self.subscriber.arrived() => {
                    let (most, subscriber) = (self.read_ahead_max(), &mut self.subscriber);
                    let (protocol, buffers) = (self.protocol, &mut self.buffers);
                    pubsub::commands::write_messages(subscriber, protocol, buffers, &mut stream, &mut out, &mut received, most)
                        .await?;
                    1
                }
                // The block builds the timer only if the branch is enabled.
                () = async { Box::pin(sleep_until(self.login_by)).await }, if self.has_login_deadline() => break,
                () = async { Box::pin(tokio::time::sleep(memory::CHECK_EVERY)).await }, if self.buffers.is_counted() => {
                    silence += memory::CHECK_EVERY;
                    if self.on_silence(silence) {
                        continue;
                    }
                    memory::too_many_long_commands().write(self.protocol, &mut out);
                    self.buffers.send(&mut stream, &mut out, &mut received, 0).await?;
                    return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "it does not finish its command, and others need the memory"));
                }
                () = &mut ended => break,
            };
            silence = Duration::ZERO;
            if read == 0 {
                break;
            }
            self.account.begin_slice();
            if let Some(cluster) = self.shared.cluster.as_ref().filter(|_| self.shared.options.redirects)
                && is_between_pipelines
            {
                self.redirects.renew(cluster, self.server_name.as_deref());
            }
            loop {
                let (limits, read_ahead) = self.limits();
                let mut requests = spare::take();
                let broken = loop {
                    match parser.next(&mut received, limits) {
                        Ok(Some(request)) => requests.push(request),
                        Ok(None) => break None,
                        Err(words) => break Some(words),
                    }
                    // The requests after a login have other limits.
                    if requests.len() >= read_ahead {
                        break None;
                    }
                };
                let (full, unread) = (requests.len() >= read_ahead, received.len());
                if !requests.is_empty() {
                    self.buffers.set_running(requests.len() * REQUEST_BYTES);
                    self.answer(&mut requests, &mut stream, &mut received, &mut out).await?;
                    self.buffers.set_running(0);
                    self.publish_activity(received.len());
                }
                spare::give_back(requests);
                if let Some(words) = broken.filter(|_| !self.over) {
                    Reply::err(words).write(self.protocol, &mut out);
                    self.over = true;
                }
                // Parse again if a command has read ahead while it waited.
                if !full && received.len() == unread || self.over {
                    break;
                }
            }
            let unread = received.len();
            if self.subscriber.take_has_changed() {
                // After the reply to `SUBSCRIBE`, every node counts the subscriber.
                Box::pin(self.shared.broker.reporter.flush(&self.shared.broker)).await;
            }
            if self.tracking_mode.is_some() {
                // The invalidations for a client's own writes follow right after the replies.
                let (most, subscriber) = (self.read_ahead_max(), &mut self.subscriber);
                pubsub::commands::write_messages(
                    subscriber,
                    self.protocol,
                    &mut self.buffers,
                    &mut stream,
                    &mut out,
                    &mut received,
                    most,
                )
                .await?;
            }
            self.buffers.send(&mut stream, &mut out, &mut received, self.read_ahead_max()).await?;
            has_more = received.len() > unread;
            self.count_idle(&mut parser, &mut received);
            // Complete requests are served even if memory is short.
            if !has_more && self.buffers.needs_turn() {
                let is_admitted = tokio::select! {
                    is_admitted = Box::pin(self.buffers.admit()) => is_admitted,
                    () = &mut ended => break,
                };
                if !is_admitted {
                    memory::too_many_long_commands().write(self.protocol, &mut out);
                    stream.write_all_buf(&mut out).await?;
                    break;
                }
            }
            if self.buffers.kept.commands() >= SMALL {
                tokio::select! {
                    () = Box::pin(self.admit_transaction()) => {}
                    () = &mut ended => break,
                }
            }
        }
        stream.shutdown().await
    }

    /// The size limits of a command, and the number of commands to parse before they run.
    fn limits(&self) -> (Limits, usize) {
        match self.auth_state {
            AuthState::Unauthenticated => (BEFORE_LOGIN, 1),
            AuthState::Open | AuthState::Authenticated { .. } => {
                let bulk = self.shared.options.value_max;
                let read_ahead = if self.buffers.kept.is_short() { READ_AHEAD_IF_SHORT } else { READ_AHEAD };
                (Limits { arguments: ARGUMENTS_MAX, bulk, skipped: SKIPPED_BYTES_MAX }, read_ahead)
            }
        }
    }

    /// The most bytes to read from this client while it does not read its replies.
    fn read_ahead_max(&self) -> usize {
        if self.auth_state == AuthState::Unauthenticated { SMALL } else { ALONE_MAX }
    }

    /// Runs requests, and writes their replies in order. Independent commands run concurrently.
    async fn answer(
        &mut self,
        requests: &mut Vec<Vec<Bytes>>,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        received: &mut BytesMut,
        out: &mut BytesMut,
    ) -> std::io::Result<()> {
        self.shared.thread_stats.commands.add(requests.len() as u64);
        self.shared.broker.refresh_event_classes();
        let (mut ready, mut startup_deadline): (Vec<Request>, _) = (spare::take(), None);
        for arguments in requests.drain(..) {
            if self.over || self.client.is_killed() {
                return Ok(());
            }
            if is_http(&arguments) {
                self.run_ready(&mut ready, stream, received, out).await?;
                tracing::warn!(peer = %self.client.peer, "HTTP came to the port for Redis clients, and was not answered: a web page may have sent it");
                self.over = true;
                return Ok(());
            }
            let lookup = match self.lookup(&arguments) {
                Ok(command) if !self.is_checked => Box::pin(self.check_startup(command, &mut startup_deadline)).await,
                lookup => lookup,
            };
            match lookup {
                Ok(command) if self.queue.is_none() && matches!(command.handler, Handler::Key(_)) => {
                    ready.push((command, arguments));
                    continue;
                }
                Ok(_) | Err(_) => {}
            }
            self.run_ready(&mut ready, stream, received, out).await?;
            // Messages that arrived before an `UNSUBSCRIBE` must precede its reply.
            let (most, subscriber) = (self.read_ahead_max(), &mut self.subscriber);
            pubsub::commands::write_messages(subscriber, self.protocol, &mut self.buffers, stream, out, received, most)
                .await?;
            let is_client =
                matches!(lookup, Ok(Command { handler: Handler::Connection(ConnectionCommand::Client), .. }));
            let (was_queueing, begun) = (self.queue.is_some(), Instant::now());
            let known = lookup.as_ref().ok().copied();
            let blocks =
                known.is_some_and(|it| matches!(it.handler, Handler::Connection(ConnectionCommand::Blocking(_))));
            let admitted =
                if blocks && !was_queueing { self.admit_blocked(&arguments, received.len()) } else { Ok(()) };
            let mut reply = match admitted.and(lookup) {
                Ok(command @ Command { handler: Handler::Connection(ConnectionCommand::Blocking(wait)), .. })
                    if self.queue.is_none() =>
                {
                    self.buffers.send(stream, out, received, self.read_ahead_max()).await?;
                    self.publish_activity(received.len());
                    let stopping = self.shared.stopping.subscribe();
                    let (protocol, most, Shared { locks, blocked, .. }) =
                        (self.protocol, self.read_ahead_max(), &*self.shared);
                    let reader = (!command.writes).then(|| self.namespace.with_read_quorum());
                    let (acks, account) = (&self.acks, &*self.account);
                    let ctx = Context {
                        namespace: reader.as_ref().unwrap_or(&self.namespace),
                        drafts: None,
                        shard_port: None,
                        locks,
                        blocked,
                        acks,
                        no_ops: None,
                        account,
                        value_max: self.shared.options.value_max,
                        protocol,
                    };
                    let (job, is_published) = (self.job(JobKind::Atomic, Vec::new()), Cell::new(false));
                    let run_atomically = async || {
                        let requests = vec![(command, arguments.clone())];
                        let (rights, server_name) = (job.rights.clone(), job.server_name.clone());
                        let job = Job {
                            requests,
                            watches: Watches::default(),
                            rights,
                            server_name,
                            fence: None,
                            is_slow: false.into(),
                            ..job
                        };
                        is_published.set(true);
                        self.transactions.run(vec![job]).await.pop().expect("an outcome for each job").into_reply()
                    };
                    let blocked = Blocked { command: *wait, arguments: &arguments[1..], run_atomically };
                    let mut writer = MessageWriter {
                        subscriber: &mut self.subscriber,
                        protocol,
                        buffers: &mut self.buffers,
                        out,
                        most,
                    };
                    let Some(reply) =
                        blocking::run(&ctx, blocked, &self.client, stopping, stream, received, &mut writer).await?
                    else {
                        self.over = true;
                        return Ok(());
                    };
                    if !is_published.get() {
                        self.shared.broker.refresh_event_classes();
                        self.publish_events(command, &arguments, &reply).await;
                    }
                    reply
                }
                Ok(command) => self.run_alone(command, arguments).await,
                Err(refused) => {
                    if let Some(queue) = &mut self.queue {
                        queue.failed = true;
                    }
                    refused
                }
            };
            match known {
                // A queued command counts when `EXEC` runs it.
                Some(_) if was_queueing && reply == Reply::Simple("QUEUED") => {}
                // As in Redis, the time of a command excludes its wait for data.
                Some(command @ Command { handler: Handler::Connection(ConnectionCommand::Blocking(_)), .. }) => {
                    self.record_call(command, 0, &mut reply);
                }
                Some(command) => self.record_call(command, nanos_since(begun), &mut reply),
                None => drop(self.shared.stats.record_reply(&reply)),
            }
            if !is_client && self.queue.is_none() {
                self.tracking_mode.iter_mut().for_each(tracking::TrackingMode::reset_caching);
            }
            let (most, mut replies) = (self.read_ahead_max(), vec![reply]);
            self.reply_mode.filter(&mut replies);
            self.buffers.write_replies(replies, self.protocol, stream, out, received, most).await?;
            self.account.yield_if_due().await;
        }
        self.run_ready(&mut ready, stream, received, out).await?;
        spare::give_back(ready);
        Ok(())
    }

    async fn run_ready(
        &mut self,
        ready: &mut Vec<Request>,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        received: &mut BytesMut,
        out: &mut BytesMut,
    ) -> std::io::Result<()> {
        let mut rest = &ready[..];
        while !rest.is_empty() && !self.client.is_killed() {
            let begun = Instant::now();
            let mut replies = self.run(&rest[..rest.len().min(self.concurrent)]).await;
            let (answered, most) = (replies.len(), self.read_ahead_max());
            let nanos = nanos_since(begun) / answered.max(1) as u64;
            for ((command, _), reply) in rest.iter().zip(&mut replies) {
                self.record_call(command, nanos, reply);
            }
            self.reply_mode.filter(&mut replies);
            let bytes = self.buffers.write_replies(replies, self.protocol, stream, out, received, most).await?;
            let fitting = answered * OUTPUT_BYTES / bytes.max(1);
            self.concurrent = fitting.clamp(1, CONCURRENT_MAX.min(2 * self.concurrent));
            rest = &rest[answered..];
            if !rest.is_empty() {
                self.account.yield_if_due().await;
            }
        }
        ready.drain(..).for_each(|(_, arguments)| spare::give_back(arguments));
        Ok(())
    }

    /// Counts a command that has run. If it failed because the node has no layout, its error becomes `LOADING`.
    #[inline]
    fn record_call(&self, command: &'static Command, nanos: u64, reply: &mut Reply) {
        if matches!(reply, Reply::Error(words) if errors::is_unreachable(words)) && self.shared.is_loading() {
            *reply = errors::loading();
        }
        self.shared.thread_stats.record_call(command, nanos, self.shared.stats.record_reply(reply));
    }

    fn ctx(&self) -> Context<'_> {
        let Shared { locks, blocked, .. } = &*self.shared;
        let (namespace, acks, account) = (&self.namespace, &self.acks, &*self.account);
        Context {
            namespace,
            drafts: None,
            shard_port: self.port.as_deref(),
            locks,
            blocked,
            acks,
            no_ops: None,
            account,
            value_max: self.shared.options.value_max,
            protocol: self.protocol,
        }
    }

    fn rights(&self) -> &Rights {
        self.subscriber.rights()
    }

    /// Runs one command alone, or queues it inside `MULTI`.
    async fn run_alone(&mut self, command: &'static Command, arguments: Vec<Bytes>) -> Reply {
        let runs_in_multi = matches!(
            command.handler,
            Handler::Connection(
                ConnectionCommand::Exec
                    | ConnectionCommand::Discard
                    | ConnectionCommand::Multi
                    | ConnectionCommand::Quit
                    | ConnectionCommand::Reset
                    | ConnectionCommand::Watch
            )
        );
        if let Some(queue) = self.queue.as_mut().filter(|_| !runs_in_multi) {
            // The reply to `EXEC` must have an element for each command.
            if command.name == "CLIENT" && arguments[1].eq_ignore_ascii_case(b"REPLY") {
                queue.failed = true;
                return Reply::err("Command not allowed inside a transaction");
            }
            return queue.push((command, arguments));
        }
        match command.handler {
            Handler::Key(_) => self.run(&[(command, arguments)]).await.pop().expect("an answer for each request"),
            Handler::Connection(ConnectionCommand::Exec) => Box::pin(self.exec()).await,
            Handler::Connection(handler) => self.run_checked(handler, command.name, &arguments[1..]).await,
        }
    }

    async fn run_checked(&mut self, handler: ConnectionCommand, name: &str, arguments: &[Bytes]) -> Reply {
        if !matches!(handler, ConnectionCommand::Keyspace(_) | ConnectionCommand::Watch) {
            return self.run_connection_command(handler, name, arguments).await;
        }
        let (rights, namespace) = (self.rights().clone(), self.namespace_id);
        if let Err(refusal) = rights.admit(namespace, false).await {
            return refusal;
        }
        let running = Box::pin(self.run_connection_command(handler, name, arguments));
        rights.guard(namespace, false, running).await.unwrap_or_else(|refusal| refusal)
    }

    async fn run_connection_command(&mut self, handler: ConnectionCommand, name: &str, arguments: &[Bytes]) -> Reply {
        match handler {
            ConnectionCommand::Auth => match arguments {
                [password] => Box::pin(self.login(&Bytes::new(), password)).await,
                [user, password] => Box::pin(self.login(user, password)).await,
                _ => errors::syntax(),
            },
            ConnectionCommand::Blocking(_) => unreachable!("`answer` or a job runs blocking commands"),
            ConnectionCommand::Client => self.client(arguments).await.unwrap_or_else(|refused| refused),
            ConnectionCommand::Cluster => match &self.shared.cluster {
                Some(cluster) => Box::pin(cluster.run(self.server_name.as_deref(), arguments)).await,
                None => Reply::err("This instance has cluster support disabled"),
            },
            ConnectionCommand::Command => info::command(&self.ctx(), arguments).await.unwrap_or_else(|refused| refused),
            ConnectionCommand::Config => Box::pin(self.config(arguments)).await.unwrap_or_else(|refused| refused),
            ConnectionCommand::Discard => match self.queue.take() {
                Some(_) => {
                    (self.watches, self.is_discarded) = (Watches::default(), false);
                    Reply::OK
                }
                None => Reply::err("DISCARD without MULTI"),
            },
            ConnectionCommand::Echo => Reply::Bulk(arguments[0].clone()),
            ConnectionCommand::Exec => Reply::err("EXEC without MULTI"),
            ConnectionCommand::Flush => self.flush(name, arguments).await,
            ConnectionCommand::Function => Box::pin(self.function(arguments)).await.unwrap_or_else(|refused| refused),
            ConnectionCommand::Hello => Box::pin(self.hello(arguments)).await,
            ConnectionCommand::Info => {
                let (server_name, role) = (self.server_name.as_deref(), self.role_for_info());
                Box::pin(info::info(&self.shared, self.rights(), self.database, server_name, role, arguments)).await
            }
            ConnectionCommand::Keyspace(handler) => {
                let mut share = self.shared.share(self.server_name.as_deref()).await;
                // ioredis sends no pattern to the master of its hash tag, and forgets each master that stops.
                share.tagged.take_if(|_| self.client.is_ioredis());
                let listed = share.listed;
                let cluster =
                    self.shared.cluster.as_ref().filter(|_| self.shared.options.redirects && name != "RANDOMKEY");
                if let Some(refusal) = cluster.and_then(|it| self.redirects.check_listing(it, listed, &self.client)) {
                    self.over = true;
                    return refusal;
                }
                let reply = handler(&self.ctx(), share.clone(), arguments).await.unwrap_or_else(|refused| refused);
                if let (Some(cluster), "SCAN" | "KEYS") = (&self.shared.cluster, name) {
                    cluster.note_listed(share);
                }
                reply
            }
            ConnectionCommand::Module => match arguments {
                [list] if list.eq_ignore_ascii_case(b"LIST") => Reply::Array(Vec::new()),
                _ => Reply::err("there are no modules"),
            },
            ConnectionCommand::Multi if self.queue.is_some() => Reply::err("MULTI calls can not be nested"),
            ConnectionCommand::Multi => {
                self.queue = Some(Queue::default());
                Reply::OK
            }
            ConnectionCommand::Ignored => Reply::OK,
            ConnectionCommand::Ping if self.shared.is_loading() => errors::loading(),
            ConnectionCommand::Ping if self.shared.is_cut_off() => errors::cut_off(),
            ConnectionCommand::Ping if self.protocol == Protocol::Resp2 && self.subscriber.is_subscribed() => {
                match arguments {
                    [] => Reply::Array(vec![Reply::bulk("pong"), Reply::bulk("")]),
                    [text] => Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(text.clone())]),
                    _ => errors::arity("ping"),
                }
            }
            ConnectionCommand::Publish { sharded } => match self.shared.denial_to_publish(self.rights(), &arguments[0])
            {
                Some(refusal) => refusal,
                None => pubsub::commands::publish(&self.shared.broker, sharded, &arguments[0], &arguments[1]),
            },
            ConnectionCommand::PubSub => self.shared.pubsub(self.server_name.as_deref(), self.rights(), arguments),
            ConnectionCommand::Ping => info::ping(arguments),
            ConnectionCommand::Quit => {
                self.over = true;
                Reply::OK
            }
            ConnectionCommand::Reset => {
                let login_by = (self.auth_state == AuthState::Unauthenticated).then_some(self.login_by);
                let mut fresh = Self::new(
                    self.shared.clone(),
                    (self.transactions.clone(), self.port.clone()),
                    self.client.clone(),
                    self.admitted.clone(),
                    self.server_name.clone(),
                );
                self.client.state().name = Bytes::new();
                self.stop_tracking();
                // Keep the subscriber, because `serve` watches its queue for overflow.
                self.subscriber.leave_all();
                self.subscriber.set_rights(fresh.rights().clone());
                std::mem::swap(&mut fresh.subscriber, &mut self.subscriber);
                self.login.end();
                fresh.login = self.login.clone();
                fresh.buffers.stream_bytes = self.buffers.stream_bytes;
                *self = fresh;
                self.login_by = login_by.unwrap_or(self.login_by);
                Reply::Simple("RESET")
            }
            ConnectionCommand::Role => self.role(),
            ConnectionCommand::Script => {
                Box::pin(self.transactions.manage_scripts(self.rights(), self.database, arguments)).await
            }
            ConnectionCommand::Select => self.select(&arguments[0]).await,
            ConnectionCommand::Sentinel => self.sentinel(arguments),
            ConnectionCommand::SlowLog => {
                // Hide the calls for which the node reports no namespace.
                let may_read = |name: &str| !name.is_empty() && self.rights().may_read(name);
                info::slowlog(&self.shared, may_read, arguments).await
            }
            ConnectionCommand::Subscribe(kind) => {
                self.admit_to_sentinel();
                pubsub::commands::subscribe(&mut self.subscriber, kind, arguments)
            }
            ConnectionCommand::Unsubscribe(kind) => {
                pubsub::commands::unsubscribe(&mut self.subscriber, kind, arguments)
            }
            ConnectionCommand::Time => info::time(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()),
            ConnectionCommand::Unwatch => {
                (self.watches, self.is_discarded) = (Watches::default(), false);
                Reply::OK
            }
            ConnectionCommand::Watch if self.queue.is_some() => Reply::err("WATCH inside MULTI is not allowed"),
            ConnectionCommand::Watch => {
                let mut watches = std::mem::take(&mut self.watches);
                let reply = Box::pin(watches.add(&self.ctx(), self.database, arguments)).await;
                self.watches = watches;
                reply
            }
            ConnectionCommand::Wait => Box::pin(self.wait(arguments)).await,
            ConnectionCommand::WaitAof => Box::pin(self.wait_aof(arguments)).await,
        }
    }

    async fn select(&mut self, database: &Bytes) -> Reply {
        let index = match self.shared.select(database).await {
            Ok(index) => index,
            Err(refused) => return refused,
        };
        (self.database, self.namespace) = (index, self.shared.namespace(index));
        self.namespace_id = NamespaceId::of(self.namespace.name());
        self.follow_new_database();
        Reply::OK
    }

    /// Finds the command of a request, and checks its arity and that the client may send it now.
    fn lookup(&mut self, arguments: &[Bytes]) -> Result<&'static Command, Reply> {
        let Some(name) = arguments.first() else { return Err(errors::long_argument(self.shared.options.value_max)) };
        let last = self.last.get().filter(|last| name.eq_ignore_ascii_case(last.name.as_bytes()));
        let Some(command) = last.or_else(|| find(name)) else {
            return Err(errors::unknown(arguments, why_refused(name)));
        };
        self.last.set(Some(command));
        let command = command.for_request(arguments);
        let checked =
            self.check(command, arguments).and_then(|()| self.redirect(command, arguments).map_or(Ok(()), Err));
        checked.inspect_err(|_| self.shared.thread_stats.record_rejection(command))?;
        Ok(command)
    }

    /// The `MOVED` for a command on the keys of another master.
    #[inline]
    fn redirect(&mut self, command: &Command, arguments: &[Bytes]) -> Option<Reply> {
        let has_keys = matches!(command.handler, Handler::Key(_) | Handler::Connection(ConnectionCommand::Blocking(_)));
        let cluster = self.shared.cluster.as_ref().filter(|_| has_keys)?;
        let in_transaction = self.queue.is_some() || !self.watches.is_empty();
        self.redirects.check(cluster, self.server_name.as_deref(), (command, arguments), in_transaction)
    }

    #[inline]
    fn check(&self, command: &Command, arguments: &[Bytes]) -> Result<(), Reply> {
        let before_login = matches!(
            command.handler,
            Handler::Connection(
                ConnectionCommand::Auth | ConnectionCommand::Hello | ConnectionCommand::Quit | ConnectionCommand::Reset
            )
        );
        if self.auth_state == AuthState::Unauthenticated && !before_login && !self.is_for_sentinel(command, arguments) {
            return Err(Reply::Error("NOAUTH Authentication required.".to_owned()));
        }
        if !command.takes(arguments.len()) {
            return Err(errors::arity(command.name));
        }
        let between_messages = matches!(
            command.handler,
            Handler::Connection(
                ConnectionCommand::Subscribe(_)
                    | ConnectionCommand::Unsubscribe(_)
                    | ConnectionCommand::Ping
                    | ConnectionCommand::Quit
                    | ConnectionCommand::Reset
            )
        );
        if self.protocol == Protocol::Resp2 && self.subscriber.is_subscribed() && !between_messages {
            return Err(Reply::err(format_args!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name.to_lowercase()
            )));
        }
        Ok(())
    }

    /// `FLUSHDB` and `FLUSHALL`, of the databases that the client may write. The audit log also gets the denied ones.
    async fn flush(&self, command: &str, arguments: &[Bytes]) -> Reply {
        // An unknown argument may be meant as a database number, so nothing is deleted.
        if !flush::are_options(arguments) {
            return errors::syntax();
        }
        let all = command == "FLUSHALL";
        let names = if all { self.shared.options.databases.clone() } else { vec![self.namespace.name().to_owned()] };
        let (mut allowed, mut denied, mut refusal) = (Vec::new(), Vec::new(), None);
        for name in names {
            let id = NamespaceId::of(&name);
            match self.rights().check(id, true) {
                Ok(()) => allowed.push(name),
                Err(why) => {
                    refusal.get_or_insert(why);
                    denied.extend(self.rights().denial(id, true).map(|_| name));
                }
            }
        }
        // Log first, because the connection may close while the flush waits for other nodes.
        for (names, is_allowed) in [(&allowed, true), (&denied, false)].into_iter().filter(|it| !it.0.is_empty()) {
            self.audit(&format!("{command} {}", names.join(" ")), is_allowed);
        }
        if let Some(refusal) = refusal.filter(|_| allowed.is_empty()) {
            return refusal;
        }
        let reply = flush::run(&self.shared, &allowed, all).await;
        // `OK` promises that the client sees no key afterwards.
        match denied.iter().find(|name| reply == Reply::OK && self.rights().may_read(name)) {
            Some(name) => Reply::Error(format!(
                "NOPERM {name} keeps its keys, because this client may only read it; the client's other databases are \
                 flushed: use FLUSHDB, or log in as a writer of {name}"
            )),
            None => reply,
        }
    }

    /// `CONFIG`. Each change leaves a line in the audit log.
    async fn config(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let may_configure = self.auth_state.may_configure();
        match (arguments[0].to_ascii_uppercase().as_slice(), &arguments[1..]) {
            (b"GET", []) => Err(errors::arity("config|get")),
            (b"GET", patterns) => Ok(config::get(&self.shared, self.database, patterns).await),
            (b"SET", [name, classes]) if name.eq_ignore_ascii_case(b"notify-keyspace-events") => {
                // Some libraries send the same setting on each connection.
                if let Some(changed) = config::set_events(&self.shared, classes, may_configure).await? {
                    self.audit(&format!("CONFIG SET notify-keyspace-events {changed}"), true);
                }
                Ok(Reply::OK)
            }
            (b"SET", _) => Err(Reply::err("settings are those of the node: change its configuration file")),
            (b"RESETSTAT", []) => {
                self.audit("CONFIG RESETSTAT", may_configure);
                if !may_configure {
                    return Err(errors::needs_operate("reset the statistics"));
                }
                self.shared.stats.reset(self.shared.status().await.map(|status| status.stats).unwrap_or_default());
                Ok(Reply::OK)
            }
            _ => Err(errors::subcommand("CONFIG", &arguments[0])),
        }
    }

    fn audit(&self, action: &str, allowed: bool) {
        let (caller, peer) = (self.auth_state.audit_name(), self.client.peer);
        tracing::info!(target: "meshwork::audit", caller, %peer, action, allowed, "change asked for by a Redis client");
    }
}
