//! A connection to the source: it logs in, sends pipelines, and turns errors into advice.
//!
//! A pipeline that meets `BUSY`, `LOADING` or a similar reply is sent again, until `--wait` has passed. The connection
//! stays open during the wait, so the cursor of a scan stays valid.
//!
//! Under `--follow` a broken connection is opened again, and its pipeline is repeated. All pipelines are idempotent.
//! Each new connection must reach the same process, because a restarted server may have lost writes that the mesh has.

use super::address::{Address, Endpoint};
use super::tls::{Tls, TlsArgs};
use super::wire::{List, Pipeline, Refusal, ReplyReader, Tree};
use crate::error::{Exit, Failure};
use crate::output::Output;
use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    net::{TcpStream, UnixStream},
};

/// The timeout for the TCP connection and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between attempts while the server is busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The size limit of a reply that describes the server.
const DESCRIPTION_MAX: usize = 16 << 20;

/// A connection, with TLS or without.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) type Replies = ReplyReader<ReadHalf<Box<dyn Stream>>>;

/// The settings that all connections to the source share.
#[derive(Clone)]
pub(super) struct Dialer {
    reconnects: bool,
    /// Whether its connections write, for `export`.
    writes: bool,
    /// The first `run_id` of each server. Only a dialer that reconnects reads it.
    run_ids: Arc<Mutex<BTreeMap<Endpoint, String>>>,
    tls: Option<Tls>,
    user: Option<String>,
    password: Option<String>,
    wait: Duration,
    output: Output,
}

impl Dialer {
    /// Flags override the options of the URL. `wait` limits each wait for a busy server.
    pub(super) fn new(address: &Address, flags: TlsArgs, wait: Duration, output: Output) -> Result<Self, Failure> {
        let has_certificate = flags.source_cert.is_some();
        let args = flags.or(address.tls.clone());
        let tls = match &address.endpoint {
            Endpoint::Tcp { host, .. } if address.uses_tls => Some(Tls::new(&args, host)?),
            _ if has_certificate => {
                return Err(Failure::usage("--source-cert needs TLS").next("write rediss:// in the URL"));
            }
            Endpoint::Tcp { .. } | Endpoint::Snapshot { .. } => None,
        };
        if tls.is_some() && args.insecure {
            output.say("warning: the server's certificate is not verified");
        }
        Ok(Self {
            reconnects: false,
            writes: false,
            run_ids: Arc::default(),
            tls,
            user: address.user.clone(),
            password: address.password.clone(),
            wait,
            output,
        })
    }

    /// Makes connections outlast an outage of up to `--wait`.
    pub(super) fn reconnecting(self) -> Self {
        Self { reconnects: true, ..self }
    }

    /// Makes errors speak of an export.
    pub(super) fn writing(self) -> Self {
        Self { writes: true, ..self }
    }

    /// The same settings with the login of a Sentinel.
    pub(super) fn with_password(&self, password: Option<String>) -> Self {
        Self { user: None, password, ..self.clone() }
    }

    /// Connects and logs in.
    pub(super) async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        if !self.reconnects {
            return self.connect_once(endpoint).await;
        }
        let begun = Instant::now();
        loop {
            match Box::pin(self.identify(endpoint)).await {
                Ok((connection, run_id)) => return self.check_run_id(endpoint, run_id).map(|()| connection),
                Err(_) if begun.elapsed() < self.wait => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failure) => return Err(failure),
            }
        }
    }

    /// As `connect`, in order to read keys.
    pub(super) async fn connect_for_keys(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let mut connection = self.connect(endpoint).await?;
        connection.spare_idle_times().await?;
        Ok(connection)
    }

    /// Whether a new connection would show a restart of this server.
    pub(super) fn detects_restarts(&self, endpoint: &Endpoint) -> bool {
        self.run_ids.lock().expect("a panic ends the process").contains_key(endpoint)
    }

    /// Connects, and reads the `run_id` if the server shows it.
    async fn identify(&self, endpoint: &Endpoint) -> Result<(Connection, Option<String>), Failure> {
        let mut connection = self.connect_once(endpoint).await?;
        let info = connection.try_query(&["INFO", "server"]).await.map_err(|error| connection.failure(&error))?;
        Ok((connection, info.ok().and_then(|info| info_field(&info, "run_id"))))
    }

    fn check_run_id(&self, endpoint: &Endpoint, run_id: Option<String>) -> Result<(), Failure> {
        let mut run_ids = self.run_ids.lock().expect("a panic ends the process");
        let event = match (run_ids.get(endpoint), run_id) {
            (Some(first), Some(now)) if *first != now => "has restarted or failed over",
            (Some(_), None) => "no longer shows its run_id and may have restarted",
            (_, run_id) => {
                run_ids.extend(run_id.map(|id| (endpoint.clone(), id)));
                return Ok(());
            }
        };
        Err(restarted(endpoint, event))
    }

    async fn connect_once(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, self.open(endpoint)).await.unwrap_or_else(|_| {
            let next = "check the address and the firewall, and write rediss:// only for a port with TLS";
            Err(unreachable(endpoint, format!("no answer within {CONNECT_TIMEOUT:?}")).next(next))
        })?;
        let (read, requests) = tokio::io::split(stream);
        let (replies, endpoint) = (ReplyReader::new(read), endpoint.clone());
        let mut connection = Connection {
            replies,
            requests: Requests(requests),
            endpoint,
            dialer: self.clone(),
            database: 0,
            spares_idle_times: false,
        };
        let error = match self.log_in(&mut connection).await {
            Ok(()) => return Ok(connection),
            Err(error) => error,
        };
        Err(match (&self.tls, error.kind()) {
            _ if Refusal::of(&error).is_some() => connection.failure(&error),
            (Some(tls), _) => unreachable(&connection.endpoint, &error).next(tls.advice(&error)),
            (None, ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => {
                connection.failure(&error).next("check the address, and write rediss:// if the server uses TLS")
            }
            (None, _) => connection.failure(&error),
        })
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Box<dyn Stream>, Failure> {
        let refused = |error: io::Error| {
            unreachable(endpoint, error).next("check the address, and that the server listens there: `redis-cli PING`")
        };
        let (host, port) = match endpoint {
            Endpoint::Tcp { host, port } => (host, *port),
            Endpoint::Snapshot { socket, .. } => {
                return Ok(Box::new(UnixStream::connect(socket).await.map_err(refused)?));
            }
        };
        let tcp = TcpStream::connect((&**host, port)).await.map_err(refused)?;
        // Each request is one write. If the option cannot be set, only speed is lost.
        let _ = tcp.set_nodelay(true);
        let Some(tls) = &self.tls else { return Ok(Box::new(tcp)) };
        let stream = tls.connect(host, tcp).await;
        Ok(Box::new(stream.map_err(|error| unreachable(endpoint, &error).next(tls.advice(&error)))?))
    }

    /// Sends the first command, which also shows whether the server has accepted the connection.
    async fn log_in(&self, connection: &mut Connection) -> io::Result<()> {
        let words: Vec<&str> = match &self.password {
            Some(password) => [Some("AUTH"), self.user.as_deref(), Some(password)].into_iter().flatten().collect(),
            None => vec!["PING"],
        };
        match connection.try_query(&words).await? {
            Err(reason) if self.password.is_none() && reason.starts_with("NOPERM") => Ok(()),
            // A server that does not know `AUTH` quotes the password after these words.
            Err(reason) => Err(Refusal::error(words[0], reason.split(", with args").next().unwrap_or_default())),
            Ok(_) => Ok(()),
        }
    }
}

fn info_field(info: &Tree, name: &str) -> Option<String> {
    info.parsed::<String>()?.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
}

/// The failure after an `event` that shows, or may hide, a restart of the source.
pub(super) fn restarted(endpoint: &Endpoint, event: &str) -> Failure {
    let what = format!("Redis at {endpoint} {event}, so the mesh may have writes that Redis has lost");
    Failure::new(Exit::Failed, what).next("first list them with --verify, and save them with `meshwork backup`")
}

fn unreachable(endpoint: &Endpoint, why: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Unreachable, format!("cannot connect to Redis at {endpoint}: {why}"))
}

/// The sending half of a connection.
pub(super) struct Requests(WriteHalf<Box<dyn Stream>>);

impl Requests {
    pub(super) async fn send(&mut self, pipeline: &Pipeline) -> io::Result<()> {
        self.0.write_all(pipeline.bytes()).await?;
        self.0.flush().await
    }
}

/// A connection that has logged in.
pub(super) struct Connection {
    replies: Replies,
    requests: Requests,
    endpoint: Endpoint,
    dialer: Dialer,
    database: u32,
    spares_idle_times: bool,
}

impl Connection {
    /// Sends a pipeline, and parses its replies with `read`. `read` runs again for each attempt.
    pub(super) async fn ask<T>(
        &mut self,
        pipeline: &Pipeline,
        read: impl AsyncFn(&mut Replies) -> io::Result<T>,
    ) -> Result<T, Failure> {
        self.persist(async |connection| connection.try_ask(pipeline, &read).await).await
    }

    /// Runs `attempt`, and repeats it on a new connection if the dialer reconnects.
    async fn persist<T>(&mut self, attempt: impl AsyncFn(&mut Self) -> io::Result<T>) -> Result<T, Failure> {
        let mut broken_since: Option<Instant> = None;
        loop {
            let attempted = async {
                if broken_since.is_some() {
                    self.try_select().await?;
                    self.try_no_touch().await?;
                }
                attempt(self).await
            };
            let error = match attempted.await {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            let is_broken = Refusal::of(&error).is_none() && error.kind() != ErrorKind::InvalidData;
            let is_late = broken_since.get_or_insert_with(Instant::now).elapsed() >= self.dialer.wait;
            if !self.dialer.reconnects || !is_broken || is_late {
                return Err(self.failure(&error));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            let fresh = Box::pin(self.dialer.connect(&self.endpoint)).await?;
            (self.replies, self.requests) = fresh.split();
        }
    }

    /// The two halves, for a server that sends without being asked.
    pub(super) fn split(self) -> (Replies, Requests) {
        (self.replies, self.requests)
    }

    /// Sends a command that the server may refuse. The inner error is the server's reason.
    pub(super) async fn query(&mut self, words: &[&str]) -> Result<Result<Tree, String>, Failure> {
        self.persist(async |connection| connection.try_query(words).await).await
    }

    /// Sends a command that must succeed.
    pub(super) async fn require(&mut self, words: &[&str]) -> Result<Tree, Failure> {
        let reply = self.query(words).await?;
        reply.map_err(|reason| self.failure(&Refusal::error(words[0], &reason)))
    }

    /// The replication role, if the server shows it. No ACL can forbid `HELLO`, but it needs Redis 6.
    pub(super) async fn role(&mut self) -> Result<Option<String>, Failure> {
        if let Some(role) = self.query(&["HELLO", "2"]).await?.ok().and_then(|hello| hello.get("role")?.parsed()) {
            return Ok(Some(role));
        }
        self.info("replication", "role").await
    }

    /// Whether the server says that it is a node of a cluster.
    pub(super) async fn is_in_cluster(&mut self) -> Result<bool, Failure> {
        match self.query(&["HELLO", "2"]).await?.ok().and_then(|hello| hello.get("mode")?.parsed::<String>()) {
            Some(mode) => Ok(mode == "cluster"),
            None => Ok(self.info("cluster", "cluster_enabled").await?.is_some_and(|it| it == "1")),
        }
    }

    /// A field of `INFO`, if the server shows it.
    pub(super) async fn info(&mut self, section: &str, name: &str) -> Result<Option<String>, Failure> {
        Ok(self.query(&["INFO", section]).await?.ok().and_then(|info| info_field(&info, name)))
    }

    /// Keeps reads from renewing the idle times of keys. A full source would otherwise evict hot keys with cold ones.
    async fn spare_idle_times(&mut self) -> Result<(), Failure> {
        self.spares_idle_times = true;
        self.persist(async |connection| connection.try_no_touch().await).await
    }

    async fn try_no_touch(&mut self) -> io::Result<()> {
        if self.spares_idle_times {
            // Servers before Redis 7.2 refuse this.
            let _ = self.try_query(&["CLIENT", "NO-TOUCH", "ON"]).await?;
        }
        Ok(())
    }

    /// Selects the database of a new connection.
    pub(super) async fn select(&mut self, database: u32) -> Result<(), Failure> {
        self.database = database;
        self.persist(async |connection| connection.try_select().await).await
    }

    async fn try_select(&mut self) -> io::Result<()> {
        // An ACL may forbid `SELECT`, and a new connection starts in database 0.
        if self.database == 0 {
            return Ok(());
        }
        let reply = self.try_query(&["SELECT", &self.database.to_string()]).await?;
        reply.map(drop).map_err(|reason| Refusal::error("SELECT", &reason))
    }

    async fn try_query(&mut self, words: &[&str]) -> io::Result<Result<Tree, String>> {
        let pipeline = Pipeline::of(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
        match self.try_ask(&pipeline, async |replies| replies.tree(DESCRIPTION_MAX).await).await? {
            Ok(tree) => Ok(Ok(tree)),
            Err(List::Refused(reason)) => Ok(Err(reason)),
            Err(List::Items(_) | List::Long(_)) => Err(malformed(words[0])),
        }
    }

    async fn try_ask<T>(
        &mut self,
        pipeline: &Pipeline,
        read: impl AsyncFn(&mut Replies) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut refused_since = None;
        loop {
            let end = self.replies.count() + pipeline.commands();
            let send = self.requests.send(pipeline);
            let receive = async {
                match read(&mut self.replies).await {
                    Err(error) if Refusal::of(&error).is_some_and(Refusal::is_temporary) => {
                        self.replies.skip_until(end).await.map(|()| Err(error))
                    }
                    other => other.map(Ok),
                }
            };
            // Sending and receiving run concurrently, so that full socket buffers cannot deadlock.
            let error = match tokio::try_join!(send, receive)? {
                ((), Ok(found)) => return Ok(found),
                ((), Err(error)) => error,
            };
            let since = refused_since.get_or_insert_with(|| {
                let Dialer { output, wait, .. } = self.dialer;
                output.say(format!("waiting up to {wait:?} for Redis at {}: {error}", self.endpoint));
                Instant::now()
            });
            if since.elapsed() >= self.dialer.wait {
                return Err(error);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Describes an error of this connection, with advice.
    pub(super) fn failure(&self, error: &io::Error) -> Failure {
        if self.dialer.writes {
            return Failure::new(Exit::Failed, format!("writing to Redis at {}: {error}", self.endpoint))
                .next("check the server and the user's rights, then run the export again with --replace");
        }
        let next = match Refusal::of(error).map(Refusal::code) {
            Some("BUSY") => "wait for the script to end, or stop it with `SCRIPT KILL`; then run the import again",
            Some("LOADING") => "run the import again when Redis has loaded its data, or raise --wait",
            Some("CLUSTERDOWN" | "TRYAGAIN") => "repair the cluster (`redis-cli --cluster check`), then import again",
            Some("MASTERDOWN") => "this replica has lost its primary: import from the primary",
            Some("NOPERM") => "allow the user to read all keys: `ACL SETUSER NAME ~* +@read +@connection +info`",
            Some("DENIED") => "set a password in Redis, or run the import on its machine",
            Some(_) => "check the user and the database in the URL, and the password in REDISCLI_AUTH",
            None if error.kind() == ErrorKind::InvalidData => {
                "check the address: another kind of server may listen there"
            }
            None if self.dialer.reconnects => "check that Redis runs, or raise --wait",
            None => "check that Redis runs, then run the import again",
        };
        Failure::new(Exit::Failed, format!("reading from Redis at {}: {error}", self.endpoint)).next(next)
    }
}

/// The error for a reply of an unexpected form.
pub(super) fn malformed(command: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("its answer to {command} is not that of a Redis server"))
}
