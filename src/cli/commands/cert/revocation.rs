//! `meshwork cert revoke` and `cert list`: revokes certificates at all nodes, and lists those that the mesh knows.

use crate::args::{ChangeArgs, ClientArgs};
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::{connect, mesh_change};
use clap::Args;
use meshwork_admin::manage::certificates::{CertificateList, id_of, latest_time};
use meshwork_core::{
    mesh_settings::{Certificate, Revocation},
    time::Wall,
};
use meshwork_transport::{PeerIdentity, read_certificate, rfc3339};
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The certificate (PEM); this also revokes its renewals, which have the same key
    #[arg(required_unless_present_any = ["holder", "id"], conflicts_with_all = ["holder", "id"])]
    file: Option<PathBuf>,
    /// Revoke all certificates that were issued so far for a role and a name, such as client/shop
    #[arg(long, value_parser = holder, value_name = "ROLE/NAME", conflicts_with = "id")]
    holder: Option<String>,
    /// Revoke the certificate of a node by its id in `meshwork cert list`
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    client: ChangeArgs,
}

fn holder(text: &str) -> Result<String, String> {
    match format!("meshwork://any/{text}").parse::<PeerIdentity>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("write the role node, client or admin, and the name, as in client/shop".to_owned()),
    }
}

fn time(at: Wall) -> String {
    rfc3339(UNIX_EPOCH + Duration::from_millis(at.0))
}

/// `meshwork cert revoke`.
pub(super) async fn revoke(args: RevokeArgs, output: Output) -> Result<(), Failure> {
    let mesh = connect::connect(&args.client).await?;
    let list = CertificateList::read(&mesh).await?;
    let revocation = match (&args.file, args.holder) {
        (Some(file), _) => Revocation::Key(from_file(file, &list.status.cluster)?),
        // Certificates have their time in whole seconds.
        (None, Some(holder)) => Revocation::Holder(holder, Wall((latest_time(&mesh).0 / 1000 + 1) * 1000)),
        (None, None) => Revocation::Key(by_id(&list, &args.id.unwrap_or_default())?),
    };
    let (revoked, valid_from) = match &revocation {
        Revocation::Key(it) => (format!("The certificate {} of {} is revoked", id_of(&it.key), it.holder), Wall(0)),
        Revocation::Holder(holder, before) => {
            (format!("All certificates of {holder} from before {} are revoked", time(*before)), *before)
        }
    };
    let change = list.revoke(vec![revocation], &connect::own_certificate(&args.client)?)?;
    let effect = format!("{revoked}. The nodes close the open connections.");
    mesh_change::make(&mesh, &list.survey, change, effect, args.client.dry_run, output).await?;
    // The next command may issue a new certificate for the holder.
    tokio::time::sleep(Duration::from_millis(valid_from.0.saturating_sub(latest_time(&mesh).0))).await;
    Ok(())
}

fn from_file(file: &Path, cluster: &str) -> Result<Certificate, Failure> {
    let (identity, certificate) = read_certificate(file).map_err(|error| {
        Failure::new(Exit::Failed, error).next("give the PEM file of a node, client or administrator, or --holder")
    })?;
    if identity.cluster != cluster {
        let what = format!("{} is of the cluster {}, and this mesh is {cluster}", file.display(), identity.cluster);
        return Err(Failure::new(Exit::Refused, what).next("revoke it in its own mesh"));
    }
    Ok(certificate)
}

fn by_id(list: &CertificateList, id: &str) -> Result<Certificate, Failure> {
    let found = list.certificates().of_all_nodes().find(|it| id_of(&it.key).eq_ignore_ascii_case(id));
    found.cloned().ok_or_else(|| {
        Failure::new(Exit::Failed, format!("no certificate of a node has the id {id:?}"))
            .next("`meshwork cert list` shows the ids; revoke other certificates by their file, or with --holder")
    })
}

/// A line of `cert list`.
#[derive(Default, Serialize)]
struct Listed<'a> {
    holder: &'a str,
    /// `None` for the revocation of a holder.
    id: Option<String>,
    revoked: bool,
    revoked_at: Option<String>,
    issued_before: Option<String>,
    used_by: Vec<&'a str>,
}

/// `meshwork cert list`.
pub(super) async fn list(client: ClientArgs, output: Output) -> Result<(), Failure> {
    let list = CertificateList::read(&connect::connect(&client).await?).await?;
    let valid = list.of_nodes().into_iter().map(|it| {
        let id = Some(id_of(&it.certificate.key));
        Listed { holder: &it.certificate.holder, id, used_by: it.used_by, ..Listed::default() }
    });
    let keys = list.certificates().revoked_keys().map(|(key, holder, at)| {
        let (id, revoked_at) = (Some(id_of(key)), Some(time(at)));
        Listed { holder, id, revoked: true, revoked_at, ..Listed::default() }
    });
    let holders = list.certificates().revoked_holders().map(|(holder, before)| {
        let issued_before = Some(time(before));
        Listed { holder, revoked: true, issued_before, ..Listed::default() }
    });
    let mut lines = Vec::from_iter(valid.chain(keys).chain(holders));
    lines.sort_by_key(|line| (line.revoked, line.holder));
    output.list(&lines, |lines| {
        let mut table = output::table(&["holder", "id", "state"]);
        for line in lines {
            let state = match (&line.revoked_at, &line.issued_before) {
                (Some(at), _) => format!("revoked at {at}"),
                (None, Some(before)) => format!("revoked if issued before {before}"),
                (None, None) if line.used_by.is_empty() => "valid, and no member uses it".to_owned(),
                (None, None) => format!("in use on {}", line.used_by.join(", ")),
            };
            table.add_row([line.holder, line.id.as_deref().unwrap_or("-"), state.as_str()]);
        }
        output::text(&table)
    })
}
