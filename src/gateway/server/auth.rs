//! Authentication of Redis clients, and TLS.
//!
//! - If the gateway listens on loopback only and has no token file, no client has to log in.
//! - Otherwise every client needs a password or a certificate of the mesh. This includes local clients, because a local
//!   proxy may forward remote ones.
//! - Clients on other machines need TLS, unless `Options::allows_plaintext` is set. A token with the right `operate`
//!   then needs TLS, also on loopback, because the sidecar of a service mesh forwards remote clients from there.
//!
//! A password is a token of the mesh, or one from the file `Access::tokens`. The file is read at each login, so a new
//! token works at once. While the file has an error, the last valid tokens stay in effect.

use crate::Options;
use crate::resp::reply::Reply;
use crate::server::Shared;
use crate::server::logins::{Login, Logins};
use meshwork_client::{Bytes, Mesh};
use meshwork_core::{mesh_settings::TokenPort, wire::local::KnownSettings};
use meshwork_transport::{
    Caller, HandshakeFailure, HttpsAcceptor, HttpsStream, Identity, IdentityWatch, Right, Rights, TlsFiles, TokenFile,
    TokenHash, Tokens, WATCH_EVERY, client_certificate,
};
use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{io::AsyncWriteExt, net::TcpStream};

/// A client has this long to finish the handshake and to log in.
pub(crate) const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// The least time between two log lines that any client can cause.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a login waits for a starting node to learn the mesh's tokens, and how often it looks.
const SETTINGS_WITHIN: Duration = Duration::from_secs(1);
const SETTINGS_POLL: Duration = Duration::from_millis(5);
/// A client with a revoked certificate has this long to read its refusal.
const REFUSAL_WITHIN: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection (RFC 8446 §5.1: a handshake record).
const HANDSHAKE: u8 = 0x16;

/// The certificates and tokens that admit clients from other machines.
#[derive(Clone, Debug)]
pub struct Access {
    /// The gateway's certificate, and the CA of client certificates. Changed files take effect within seconds.
    pub certificates: TlsFiles,
    /// The token file, which lists the accepted passwords; `None` accepts only certificates and the
    /// tokens of the mesh.
    pub tokens: Option<PathBuf>,
}

/// The authentication state of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthState {
    /// The gateway requires no login.
    Open,
    /// The client must log in first.
    Unauthenticated,
    /// The client has logged in, or has presented a certificate.
    Authenticated {
        /// The name and the rights of its token or certificate.
        caller: Caller,
    },
}

impl AuthState {
    /// The state of an identified caller; `None` if it lacks the right to data.
    fn of(caller: &Caller) -> Option<Self> {
        caller.rights.has(Right::Data).then(|| Self::Authenticated { caller: caller.clone() })
    }

    /// The name to check against a namespace's readers and writers; `None` if the client may use every namespace. A
    /// client without a login has the empty name.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Open | Self::Unauthenticated => Some(""),
            Self::Authenticated { caller } => (caller.rights != Rights::ALL).then(|| caller.holder()),
        }
    }

    /// The client's name in the audit log.
    pub(crate) fn audit_name(&self) -> &str {
        match self {
            Self::Open | Self::Unauthenticated => "a client without a login",
            Self::Authenticated { caller } => &caller.name,
        }
    }

    /// The name of the client's token or certificate; `None` without a login.
    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            Self::Open | Self::Unauthenticated => None,
            Self::Authenticated { caller } => Some(&caller.name),
        }
    }

    /// Whether the client may turn events off and reset statistics. Where no login is required, every client may.
    pub(crate) fn may_configure(&self) -> bool {
        *self == Self::Open || self.may_operate()
    }

    pub(crate) fn may_operate(&self) -> bool {
        matches!(self, Self::Authenticated { caller } if caller.rights.has(Right::Operate))
    }
}

/// The socket of an admitted client.
pub(crate) enum ClientStream {
    Plain(TcpStream),
    Tls(Box<HttpsStream>),
}

impl ClientStream {
    /// The host name that the client asked for with TLS.
    pub(crate) fn server_name(&self) -> Option<Arc<str>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.get_ref().1.server_name().map(Arc::from),
        }
    }
}

/// Limits a log line that any client can cause to one in `LOG_INTERVAL`.
#[derive(Debug, Default)]
struct LogLimit(Mutex<Option<Instant>>);

impl LogLimit {
    fn allows(&self) -> bool {
        let mut last_logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            *last_logged = Some(Instant::now());
        }
        is_due
    }
}

fn settings_of(mesh: &Mesh) -> Arc<KnownSettings> {
    mesh.local_node().map(|node| node.mesh_settings()).unwrap_or_default()
}

/// Whether the mesh has revoked the token or the certificate of a login.
pub(crate) fn is_revoked(mesh: &Mesh, login: &Login) -> bool {
    let known = settings_of(mesh);
    !login.holds(|token, _| !known.settings.is_revoked(&token.id())) || login.has_revoked_certificate(&known.settings)
}

fn acceptor_of(identity: &Identity, allows_tls12: bool) -> Result<HttpsAcceptor, String> {
    let acceptor = if allows_tls12 { HttpsAcceptor::with_tls12(identity) } else { HttpsAcceptor::new(identity) };
    acceptor.map_err(|error| error.to_string())
}

/// Checks clients against the files of [`Access`].
#[derive(Debug)]
pub(crate) struct Authenticator {
    tokens: Option<TokenFile>,
    logins: Logins,
    acceptor: Mutex<HttpsAcceptor>,
    allows_tls12: bool,
    allows_plaintext: bool,
    exposed_tokens: LogLimit,
    wrong_passwords: LogLimit,
    revoked_certificates: LogLimit,
    /// One limit for each cause, so that a frequent one does not hide the others.
    failed_handshakes: [LogLimit; 4],
}

impl Authenticator {
    /// Loads the certificates, and checks that the token file can be read.
    pub(crate) fn new(access: Access, options: &Options) -> Result<(Self, IdentityWatch), String> {
        let Options { allows_tls12, allows_plaintext, .. } = *options;
        // Start watching before the files are read, so that no change in between is missed.
        let watch = IdentityWatch::new(access.certificates.clone(), WATCH_EVERY);
        let identity = Identity::load(&access.certificates).map_err(|error| error.to_string())?;
        let acceptor = Mutex::new(acceptor_of(&identity, allows_tls12)?);
        let tokens = access.tokens.map(TokenFile::new);
        tokens.iter().try_for_each(TokenFile::reload).map_err(|error| error.to_string())?;
        let (logins, exposed_tokens, wrong_passwords, failed_handshakes) = Default::default();
        Ok((
            Self {
                tokens,
                logins,
                acceptor,
                allows_tls12,
                allows_plaintext,
                exposed_tokens,
                wrong_passwords,
                revoked_certificates: LogLimit::default(),
                failed_handshakes,
            },
            watch,
        ))
    }

    /// Uses renewed certificates for new connections, until the gateway stops.
    pub(crate) async fn renew(&self, watch: &mut IdentityWatch) {
        loop {
            match acceptor_of(&watch.changed().await, self.allows_tls12) {
                Ok(acceptor) => *self.acceptor.lock().unwrap_or_else(PoisonError::into_inner) = acceptor,
                Err(error) => tracing::warn!(%error, "the Redis protocol goes on with the old certificate"),
            }
        }
    }

    /// Closes the connections of revoked tokens and certificates, for as long as the gateway runs.
    pub(crate) async fn close_revoked(&self, mesh: &Mesh) {
        let mut before = self.file_tokens();
        loop {
            tokio::time::sleep(TokenFile::RELOAD_EVERY).await;
            let (now, known) = (self.file_tokens(), settings_of(mesh));
            // One reading of the file is not enough: a program that rewrites it leaves it empty for a moment.
            self.logins.revoke_invalid(&known.settings, |token, caller| {
                let owner = |file: &Tokens| file.owner_in(&known.settings, TokenPort::Redis, token);
                [&before, &now].into_iter().any(|file| owner(file).as_ref() == Some(caller))
            });
            before = now;
        }
    }

    /// Watches the certificate of a new connection for its revocation.
    pub(crate) fn watch_certificate(&self, login: &Arc<Login>) {
        self.logins.add_certificate(login);
    }

    fn file_tokens(&self) -> Arc<Tokens> {
        self.tokens.as_ref().map(TokenFile::latest).unwrap_or_default()
    }

    /// The owner of a password.
    ///
    /// A starting node may lack the token or its revocation, so it waits. But it accepts a token of its file at once if
    /// it knows of no guard, and `connection::startup` checks that login again.
    async fn owner(&self, mesh: &Mesh, token: &str) -> Result<Option<Caller>, Reply> {
        let (file, begun) = (self.file_tokens(), Instant::now());
        loop {
            let known = settings_of(mesh);
            let owner = file.owner_in(&known.settings, TokenPort::Redis, TokenHash::of(token));
            if !known.refuses_tokens && (owner.is_some() || !known.is_starting) {
                return Ok(owner.filter(|_| !token.is_empty()));
            }
            if begun.elapsed() >= SETTINGS_WITHIN {
                return Err(Reply::Error(
                    "LOADING this node has not learned the mesh's passwords yet: `meshwork status` says what it waits for"
                        .to_owned(),
                ));
            }
            tokio::time::sleep(SETTINGS_POLL).await;
        }
    }

    /// Checks a password. `user` must be empty, `default`, or the name of the token.
    pub(crate) async fn login(
        &self,
        mesh: &Mesh,
        login: &Arc<Login>,
        peer: SocketAddr,
        user: &Bytes,
        password: &Bytes,
    ) -> Result<AuthState, Reply> {
        let token = std::str::from_utf8(password).unwrap_or_default();
        let owner = self.owner(mesh, token).await?;
        let caller = owner.as_ref();
        let named = |caller: &&Caller| user.is_empty() || **user == b"default"[..] || **user == *caller.name.as_bytes();
        let Some(caller) = caller.filter(named) else {
            if self.wrong_passwords.allows() {
                tracing::warn!(target: "meshwork::audit", %peer, "a password for the Redis protocol was refused");
            }
            return Err(Reply::Error("WRONGPASS invalid username-password pair or user is disabled.".to_owned()));
        };
        // A connection keeps the rights of its login, and is closed when its token gets others.
        if self.allows_plaintext && !login.is_encrypted() && caller.rights.has(Right::Operate) {
            let name = &caller.name;
            if self.exposed_tokens.allows() {
                tracing::warn!(
                    target: "meshwork::audit",
                    %peer,
                    caller = %name,
                    "a token with the right operate came without TLS, and was refused: replace it if others can read \
                     this network"
                );
            }
            return Err(Reply::Error(format!(
                "NOPERM the token of {name} has the right operate, which needs TLS while resp.allow_plaintext is on: \
                 connect with TLS, or use a token with `--rights data`"
            )));
        }
        let auth_state = AuthState::of(caller).ok_or_else(|| {
            let name = &caller.name;
            Reply::Error(format!(
                "NOPERM the token of {name} may not read or write entries: `meshwork token add NAME --rights data` makes one that may"
            ))
        })?;
        self.logins.add(login, token, caller);
        Ok(auth_state)
    }

    fn log_failed_handshake(&self, peer: SocketAddr, error: &io::Error) {
        let (cause, advice) = match HandshakeFailure::of(error) {
            HandshakeFailure::Incompatible if self.allows_tls12 => {
                (0, "it offers neither TLS 1.3 nor TLS 1.2 with ECDHE and AES-GCM or ChaCha20; upgrade the client")
            }
            HandshakeFailure::Incompatible => {
                (0, "it offers no TLS 1.3 with X25519; upgrade the client, or set resp.tls_min_version = \"1.2\"")
            }
            HandshakeFailure::ClientCertificate => {
                (1, "its certificate is not valid in this mesh; make one with `meshwork cert client`, or send none")
            }
            HandshakeFailure::ClientAborted => (
                2,
                "it ended the handshake, and may distrust this node's certificate; give it ca.pem, and add the name \
                 that it connects to with `meshwork cert node --host`",
            ),
            _ => (3, "it sent no valid handshake in time; check its TLS settings, and any proxy in between"),
        };
        if self.failed_handshakes[cause].allows() {
            tracing::warn!(%peer, %error, "the TLS handshake of a Redis client failed: {advice}");
        }
    }

    /// Returns the stream, unless its certificate is revoked. The client then gets an error.
    async fn unless_revoked(&self, mesh: &Mesh, mut stream: ClientStream, peer: SocketAddr) -> Option<ClientStream> {
        let ClientStream::Tls(tls) = &mut stream else { return Some(stream) };
        let revoked = client_certificate(tls).filter(|it| settings_of(mesh).settings.certificates().is_revoked(it));
        let Some(certificate) = revoked else { return Some(stream) };
        if self.revoked_certificates.allows() {
            let holder = certificate.holder;
            tracing::warn!(target: "meshwork::audit", %peer, holder, "a Redis client has a revoked certificate");
        }
        let refuse = async {
            tls.write_all(b"-DENIED this certificate is revoked: use another, or a password without one\r\n").await?;
            tls.shutdown().await?;
            // A close with unread requests would reset the connection, and the client could lose the error.
            tokio::io::copy(tls, &mut tokio::io::sink()).await
        };
        // The client may be gone already.
        let _ = tokio::time::timeout(REFUSAL_WITHIN, refuse).await;
        None
    }

    /// Finishes the TLS handshake of a client that began one.
    async fn handshake(&self, stream: TcpStream) -> io::Result<(ClientStream, AuthState)> {
        let handshake = self.acceptor.lock().unwrap_or_else(PoisonError::into_inner).accept(stream);
        let (stream, holder) = handshake.await?;
        let auth_state = holder.and_then(|holder| AuthState::of(&Caller::of(&holder)));
        Ok((ClientStream::Tls(Box::new(stream)), auth_state.unwrap_or(AuthState::Unauthenticated)))
    }
}

/// Admits a client, with or without TLS. Returns `None` if it was rejected or has disconnected.
pub(crate) async fn admit(
    shared: &Shared,
    stream: TcpStream,
    peer: SocketAddr,
) -> io::Result<Option<(ClientStream, AuthState)>> {
    let allows_plaintext = shared.options.allows_plaintext;
    let is_local = !allows_plaintext && peer.ip().to_canonical().is_loopback();
    let Some(authenticator) = &shared.authenticator else {
        return Ok(Some((ClientStream::Plain(stream), AuthState::Open)));
    };
    let is_open = authenticator.tokens.is_none() && shared.address.ip().is_loopback();
    let newcomer = || if is_open { AuthState::Open } else { AuthState::Unauthenticated };
    // The client always sends first, and its first byte shows whether it uses TLS. A local client has no time limit for
    // that.
    let mut first = [0];
    let looked = async {
        match tokio::time::timeout(LOGIN_WITHIN, stream.peek(&mut first)).await {
            Err(_) if is_local => stream.peek(&mut first).await,
            Ok(read) => read,
            Err(_) => Ok(0),
        }
    };
    let mut stopping = shared.stopping.subscribe();
    let read = tokio::select! {
        read = looked => read?,
        _ = stopping.wait_for(|stopping| *stopping) => 0,
    };
    if read == 0 {
        return Ok(None);
    }
    if first[0] == HANDSHAKE {
        let admitted = tokio::time::timeout(LOGIN_WITHIN, authenticator.handshake(stream)).await;
        let admitted = admitted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let Ok((stream, auth_state)) = admitted.inspect_err(|error| authenticator.log_failed_handshake(peer, error))
        else {
            return Ok(None);
        };
        let Some(stream) = authenticator.unless_revoked(&shared.mesh, stream, peer).await else { return Ok(None) };
        let auth_state = if auth_state == AuthState::Unauthenticated { newcomer() } else { auth_state };
        return Ok(Some((stream, auth_state)));
    }
    if is_local || allows_plaintext {
        return Ok(Some((ClientStream::Plain(stream), newcomer())));
    }
    // The client may be gone already.
    let _ = stream.try_write(
        b"-DENIED clients on other machines need TLS: connect with rediss:// or `redis-cli --tls`, or set \
          resp.allow_plaintext = true on the node\r\n",
    );
    Ok(None)
}
