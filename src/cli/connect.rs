//! Connects to the mesh that the flags name, and maps the client's errors to exit codes.
//!
//! Each command opens its own client. Only the context is kept between commands.

use crate::args::ClientArgs;
use crate::context::{self, Context};
use crate::error::{Exit, Failure};
use meshwork_client::{
    Builder, ClientControl, ControlReply, Error, ErrorKind, LocalLink, Mesh, Namespace, Profile, Tls, Zone,
};
use meshwork_core::mesh_settings::Certificate;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a command waits for a first layout, as the default deadline of a read does.
const LAYOUT_WITHIN: Duration = Duration::from_secs(1);
const LAYOUT_POLL: Duration = Duration::from_millis(20);

/// Connects to the mesh that `args` name.
pub(crate) async fn connect(args: &ClientArgs) -> Result<Mesh, Failure> {
    Connector::new(args, Profile::default())?.connect().await
}

/// The certificate with which `connect` connects.
pub(crate) fn own_certificate(args: &ClientArgs) -> Result<Certificate, Failure> {
    let read = meshwork_transport::read_certificate(&context::resolve(args)?.cert);
    Ok(read.map_err(|error| Failure::new(Exit::Failed, error))?.1)
}

/// The namespace of a command: `given`, else the one to which the mesh maps database 0, else `default`.
///
/// A node's own `resp.databases` does not count, because scripts of such meshes rely on `default`.
pub(crate) async fn namespace_name(mesh: &Mesh, given: Option<&String>, args: &ClientArgs) -> Result<String, Failure> {
    if let Some(name) = given {
        return Ok(name.clone());
    }
    let begun = Instant::now();
    loop {
        let report = meshwork_admin::manage::mesh_settings::read(mesh).await?;
        if !report.is_starting {
            return Ok(report.settings.database(0).unwrap_or("default").to_owned());
        }
        if begun.elapsed() >= args.deadline.unwrap_or(LAYOUT_WITHIN) {
            return Err(Failure::new(Exit::Unreachable, "the mesh has no layout yet")
                .next("`meshwork status` says what it waits for"));
        }
        tokio::time::sleep(LAYOUT_POLL).await;
    }
}

/// Connects, and opens the namespace of `namespace_name`.
pub(crate) async fn namespace(args: &ClientArgs, given: Option<&String>) -> Result<(Mesh, Namespace), Failure> {
    let mesh = connect(args).await?;
    let namespace = mesh.namespace(&namespace_name(&mesh, given, args).await?);
    Ok((mesh, namespace))
}

/// The settings for connecting to one mesh.
#[derive(Clone)]
pub(crate) struct Connector {
    builder: Builder,
    profile: Profile,
    deadline: Option<Duration>,
}

impl Connector {
    /// For the mesh that `args` name. `--deadline` overrides the deadline and the retries of `profile`.
    pub(crate) fn new(args: &ClientArgs, profile: Profile) -> Result<Self, Failure> {
        Ok(Self::to(context::resolve(args)?, args, profile))
    }

    /// For the mesh of `context`, with the deadline and the zone of `args`.
    pub(crate) fn to(context: Context, args: &ClientArgs, mut profile: Profile) -> Self {
        if let Some(deadline) = args.deadline {
            profile = profile.deadline(deadline).retries(u32::MAX);
        }
        let mut builder = Mesh::builder().seeds(context.seeds).tls(Tls::files(context.ca, context.cert, context.key));
        if let Some(zone) = &args.zone {
            builder = builder.zone(Zone::named(zone));
        }
        Self { builder, profile, deadline: args.deadline }
    }

    /// For a node in this process.
    pub(crate) fn embedded(link: Arc<dyn LocalLink>) -> Self {
        Self { builder: Mesh::builder().local(link), profile: Profile::default(), deadline: None }
    }

    /// Connects. It waits about 2.5 s for a node to answer, or until `--deadline` if that is later.
    ///
    /// The first attempt keeps the default handshake timeout, for two reasons. A rejected certificate is reported only
    /// when the attempt ends, and the same timeout bounds each later status request to a dead node.
    pub(crate) async fn connect(self) -> Result<Mesh, Failure> {
        let begun = Instant::now();
        let error = match self.builder.clone().profile(self.profile.clone()).connect().await {
            Ok(mesh) => return Ok(mesh),
            Err(error) => error,
        };
        let left = self.deadline.unwrap_or_default().saturating_sub(begun.elapsed());
        if left.is_zero() || *error.kind() != ErrorKind::Connect {
            return Err(failure(error));
        }
        // The client waits for two handshake timeouts.
        self.builder.profile(self.profile.dial(left / 2)).connect().await.map_err(failure)
    }
}

/// Sends a control request to any node. A refusal becomes an error.
pub(crate) async fn control(mesh: &Mesh, message: ClientControl) -> Result<ControlReply, Failure> {
    unless_refused(mesh.control(message).await.map_err(failure)?)
}

/// Turns a refusal into an error.
pub(crate) fn unless_refused(reply: ControlReply) -> Result<ControlReply, Failure> {
    match reply {
        ControlReply::Refused { reason, denied } => {
            let failure = Failure::new(if denied { Exit::Refused } else { Exit::Failed }, reason);
            Err(if denied {
                failure.next("use an administrator's certificate: `meshwork cert admin NAME`")
            } else {
                failure
            })
        }
        reply => Ok(reply),
    }
}

/// The error for a reply of the wrong type.
pub(crate) fn unexpected_reply() -> Failure {
    Failure::new(Exit::Failed, "the node's answer does not fit the question")
        .next("are its version and this one alike?")
}

/// Converts a client error, and chooses its exit code.
pub(crate) fn failure(error: Error) -> Failure {
    let node = error.node().map(|node| format!(" (node {node})")).unwrap_or_default();
    let applied = if error.maybe_applied() { "; the write may have been applied" } else { "" };
    let failure = Failure::new(exit(&error), format!("{}{node}{applied}", error.message()));
    // A node's reason for a refusal already says what to do.
    if error.hint() == "correct the call" { failure } else { failure.next(error.hint()) }
}

impl From<meshwork_admin::Error> for Failure {
    fn from(error: meshwork_admin::Error) -> Self {
        match error {
            meshwork_admin::Error::Mesh(error) => failure(error),
            meshwork_admin::Error::Refused { what, next } => Self::new(Exit::Refused, what).next(next),
            meshwork_admin::Error::Invalid { what, next } => Self::new(Exit::Usage, what).next(next),
            other => Self::new(Exit::Failed, other.what()).next(other.next()),
        }
    }
}

fn exit(error: &Error) -> Exit {
    if error.maybe_applied() {
        return Exit::Unknown;
    }
    match error.kind() {
        ErrorKind::Timeout => Exit::Deadline,
        ErrorKind::Unknown => Exit::Unknown,
        ErrorKind::Connect | ErrorKind::Unavailable { need: 0, .. } => Exit::Unreachable,
        ErrorKind::Unavailable { .. } => Exit::Degraded,
        ErrorKind::Tls | ErrorKind::Denied => Exit::Refused,
        ErrorKind::TooLarge | ErrorKind::Invalid | ErrorKind::Config => Exit::Usage,
        // `ErrorKind` is non-exhaustive. No other kind has applied a write.
        _ => Exit::Failed,
    }
}
