//! Refuses a link if both regions have separate copies of the same data, as after `restore` or `import` in one of them.
//!
//! The other region sends a `Sketch` of each list, stream and number, and this one compares them with its own values.
//! That region answers only if it has linked the namespace to this one, or has invited it. So the command that
//! completes a link makes the comparison. If the comparison fails, the link is made with a warning.

mod sketch;

use crate::Error;
use crate::inquiry::{self, Question, Unanswered};
use crate::manage::namespaces;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use meshwork_client::{BatchAnswer, Mesh};
use meshwork_core::namespace::{Namespace, SendMode};
use meshwork_core::region::Region;
use meshwork_core::wire::control::Inquirer;
use meshwork_transport::region::RegionTrust;
use meshwork_transport::{Identity, LinkError};
use serde::{Deserialize, Serialize};
use sketch::{Damage, SEARCHED, SENT, Sketch};
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

/// A page ends once it has this many bytes.
const PAGE_BYTES: usize = 128 << 10;
/// The keys that are added to a page at once.
const SCAN_KEYS: usize = 256;
/// A page ends after this time, also if it has no sketch yet.
const PAGE_TIME: Duration = Duration::from_secs(1);
/// The time limit of one question to another region.
const ASK_WITHIN: Duration = Duration::from_secs(4);
/// The next seed is asked after this time without an answer.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(1_500);
const SEEDS_MAX: u32 = 3;
/// A page that has failed is repeated so often, each time after `RETRY_AFTER`.
const RETRIES_MAX: u32 = 2;
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The values that are in memory at once.
const READS_MAX: usize = 64;

/// How a command treats separate copies of the same data, and the entries from before an unlink.
#[derive(Clone, Copy, Debug)]
pub struct DuplicateCheck {
    /// The comparisons end at this time. `None`: the operator accepts duplicates.
    until: Option<Instant>,
    is_http: bool,
    accepts_old_data: bool,
}

/// The sketches of a part of a namespace.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SketchPage {
    /// Each with its key in Base64.
    sketches: Vec<(String, Sketch)>,
    /// The position of the next page; `None` after the last one.
    next: Option<u64>,
    sends_values: bool,
}

/// A namespace that is about to exchange entries with a region.
pub(super) struct NewLink<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) region: &'a str,
    /// It was linked before. A number that differs from the other side's counter is then an ordinary overwrite.
    pub(super) is_relink: bool,
}

impl DuplicateCheck {
    /// For the command line.
    #[must_use]
    pub fn of_command(accept_duplicates: bool) -> Self {
        Self {
            until: (!accept_duplicates).then(|| Instant::now() + Duration::from_secs(60)),
            is_http: false,
            accepts_old_data: false,
        }
    }

    /// For the HTTP API. A connection closes after 15 s of silence, so the time is short. The errors name no key,
    /// because the caller may lack the right to read keys.
    pub(crate) fn of_request(accept_duplicates: bool) -> Self {
        Self {
            until: (!accept_duplicates).then(|| Instant::now() + Duration::from_secs(8)),
            is_http: true,
            accepts_old_data: false,
        }
    }

    /// With `accepts_old_data`, a namespace may be linked to a region again, and deleted keys can return.
    #[must_use]
    pub fn with_old_data(self, accepts_old_data: bool) -> Self {
        Self { accepts_old_data, ..self }
    }

    /// Refuses to link `namespace` to the `relinked` regions again, unless the operator accepts old data or duplicates.
    pub(super) fn check_relink(self, namespace: &Namespace, relinked: &[String]) -> Result<(), Error> {
        if relinked.is_empty() || self.accepts_old_data || self.until.is_none() {
            return Ok(());
        }
        let (name, relinked, regions) = (&namespace.name, relinked.join(", "), namespace.regions.join(","));
        let flags = if self.is_http { " (over HTTP: replace_local=true, accept_old_data=true)" } else { "" };
        Err(Error::Refused {
            what: format!(
                "{name} was not linked to {relinked} again: keys that only one side has deleted or flushed since the \
                 last link would return"
            ),
            next: format!(
                "to drop this region's entries and take those of {relinked}, give --replace-local. To merge both, or \
                 if {relinked} has given --replace-local, run `meshwork namespace set {name} --regions {regions} \
                 --accept-old-data`{flags}"
            ),
        })
    }

    /// As `compare`, through a node of this mesh.
    pub(super) async fn compare_with(
        self,
        mesh: &Mesh,
        link: NewLink<'_>,
        region: &Region,
    ) -> Result<Option<String>, Error> {
        let name = &link.namespace.name;
        let page = |from| async move {
            let question = Question::SketchesOf { region: region.clone(), namespace: name.clone(), from };
            inquiry::ask(mesh, None, &question, ASK_WITHIN + NEXT_SEED_AFTER * SEEDS_MAX).await
        };
        self.compare(mesh, link, page).await
    }

    /// Compares this region's values with the pages of the other one. Returns a warning if that is incomplete.
    pub(super) async fn compare<Page: Future<Output = Result<SketchPage, Unanswered>>>(
        self,
        mesh: &Mesh,
        link: NewLink<'_>,
        page: impl Fn(u64) -> Page,
    ) -> Result<Option<String>, Error> {
        let Some(until) = self.until else { return Ok(None) };
        let why = match tokio::time::timeout_at(until.into(), first_damage(mesh, &link, page)).await {
            Ok(Ok(Some((key, damage)))) => return Err(self.refusal(&link, &key, damage)),
            Ok(Ok(None) | Err(Unanswered::NotAllowed)) => return Ok(None),
            Ok(Err(Unanswered::Unsupported)) => "a node runs an older version".to_owned(),
            Ok(Err(Unanswered::Failed(why))) => why,
            Err(_) => "the time limit has passed".to_owned(),
        };
        let (name, region) = (&link.namespace.name, link.region);
        Ok(Some(format!(
            "{name} was not fully compared with its entries in {region}: {why}. If one side was filled from a backup \
             of the other, or both from one source, the link doubles their lists."
        )))
    }

    fn refusal(self, link: &NewLink<'_>, key: &[u8], damage: Damage) -> Error {
        let (name, region) = (&link.namespace.name, link.region);
        let (kind, effect) = match damage {
            Damage::DoubledList => ("list", "have its elements twice"),
            Damage::RepeatedDeliveries => ("stream", "deliver its entries to a consumer group again"),
            Damage::LostCounts => ("counter", "lose some of its counts"),
        };
        let (value, flags) = match self.is_http {
            true => (format!("a {kind}"), " (over HTTP: replace_local=true, accept_duplicates=true)"),
            false => (format!("the {kind} \"{}\"", key.escape_ascii()), ""),
        };
        Error::Refused {
            what: format!(
                "{name} was not linked to {region}: both regions have their own copy of {value}, as after a restore \
                 or an import. The link would {effect}"
            ),
            next: format!(
                "to drop this region's entries and take those of {region}, repeat this with --replace-local. To keep \
                 this region's, first drop those of {region}: run `meshwork namespace set {name} --replace-local` \
                 there, or flush {name} there if it is not linked. To merge both, give --accept-duplicates{flags}"
            ),
        }
    }
}

/// The first key that the link would damage.
async fn first_damage<Page: Future<Output = Result<SketchPage, Unanswered>>>(
    mesh: &Mesh,
    link: &NewLink<'_>,
    page: impl Fn(u64) -> Page,
) -> Result<Option<(Vec<u8>, Damage)>, Unanswered> {
    let namespace = mesh.namespace(&link.namespace.name);
    let mut next = namespace.scan("").next().await?.map(|_| 0);
    let mut failures = 0;
    while let Some(from) = next {
        let begun = Instant::now();
        let compared = async {
            let page = page(from).await?;
            if !page.sends_values && link.namespace.send != SendMode::Values {
                return Ok((None, None));
            }
            Ok((damage_in(&namespace, page.sketches, link.is_relink).await?, page.next))
        };
        match compared.await {
            Ok((None, following)) => (next, failures) = (following, 0),
            Ok((found, _)) => return Ok(found),
            // A region that has never answered is not asked again after a timeout.
            Err(Unanswered::Failed(_)) if failures < RETRIES_MAX && (from > 0 || begun.elapsed() < ASK_WITHIN) => {
                failures += 1;
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// As `first_damage`, among these sketches of the other region.
async fn damage_in(
    namespace: &meshwork_client::Namespace,
    mut sketches: Vec<(String, Sketch)>,
    is_relink: bool,
) -> Result<Option<(Vec<u8>, Damage)>, meshwork_client::Error> {
    sketches.retain(|(_, sketch)| !(is_relink && matches!(sketch, Sketch::Number { .. })));
    let decoded = sketches.into_iter().filter_map(|(key, sketch)| Some((STANDARD_NO_PAD.decode(key).ok()?, sketch)));
    let (keys, theirs): (Vec<_>, Vec<_>) = decoded.unzip();
    let own = sketches_of(namespace, &keys, SEARCHED).await?;
    let damages = own.iter().zip(&theirs).map(|(own, theirs)| own.as_ref()?.damage(theirs));
    Ok(keys.into_iter().zip(damages).find_map(|(key, damage)| Some((key, damage?))))
}

/// The sketch of each key, with `most` elements from each end.
async fn sketches_of(
    namespace: &meshwork_client::Namespace,
    keys: &[impl AsRef<[u8]> + Sync],
    most: usize,
) -> Result<Vec<Option<Sketch>>, meshwork_client::Error> {
    let mut sketches = Vec::with_capacity(keys.len());
    for part in keys.chunks(READS_MAX) {
        let answers = part.iter().fold(namespace.batch(), |batch, key| batch.get(key.as_ref())).send().await;
        let mut pending = Vec::with_capacity(part.len());
        for (key, answer) in part.iter().zip(answers) {
            pending.push(async move {
                let BatchAnswer::Entry(Some(entry)) = answer? else { return Ok(None) };
                Sketch::of(namespace, key.as_ref(), &entry, most).await
            });
        }
        sketches.extend(try_join_all(pending).await?);
    }
    Ok(sketches)
}

/// Answers `Question::Sketches`.
pub(crate) async fn page(mesh: &Mesh, inquirer: &Inquirer, name: &str, from: u64) -> Result<SketchPage, Unanswered> {
    let all = namespaces::all(mesh).await.map_err(|error| Unanswered::failed(error.what()))?;
    let is_shared = |settings: &Namespace| match inquirer {
        Inquirer::Administrator => true,
        Inquirer::Region(region) => settings.regions.contains(region),
        Inquirer::Invited(names) => names.contains(&settings.name),
    };
    let settings = all.into_iter().find(|it| it.name == name && is_shared(it)).ok_or(Unanswered::NotAllowed)?;
    if from == 0 {
        tracing::info!(target: "meshwork::audit", ?inquirer, name, "another mesh compares a namespace before a link");
    }
    let (namespace, begun) = (mesh.namespace(name), Instant::now());
    let mut scan = namespace.scan("").page_size(SCAN_KEYS).from_position(from);
    let (mut sketches, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES
        && begun.elapsed() < PAGE_TIME
        && let Some(keys) = scan.next_page().await?
    {
        for (key, sketch) in keys.iter().zip(sketches_of(&namespace, &keys, SENT).await?) {
            let Some(named) = sketch.map(|sketch| (STANDARD_NO_PAD.encode(key), sketch)) else { continue };
            bytes += inquiry::encode(&named).len();
            sketches.push(named);
        }
    }
    Ok(SketchPage { sketches, next: scan.position(), sends_values: settings.send == SendMode::Values })
}

/// Answers `Question::SketchesOf`: asks the seeds of `region`, and returns the first page that one sends.
pub(crate) async fn page_of(
    identity: &Identity,
    region: &Region,
    question: &Question,
) -> Result<SketchPage, Unanswered> {
    let trust = &RegionTrust::new(&region.cluster, &region.ca).map_err(Unanswered::Failed)?;
    let question = &inquiry::encode(question);
    let ask = |(seed, place): (String, u32)| async move {
        tokio::time::sleep(NEXT_SEED_AFTER * place).await;
        let asked = tokio::time::timeout(ASK_WITHIN, ask_seed(identity, trust, &seed, question)).await;
        asked.unwrap_or_else(|_| Err(Unanswered::Failed(format!("{seed} does not answer"))))
    };
    let mut attempts: FuturesUnordered<_> = region.seeds.iter().cloned().zip(0..SEEDS_MAX).map(ask).collect();
    let mut failure = Unanswered::failed("the region has no seed");
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Err(error @ Unanswered::Failed(_)) => failure = error,
            decided => return decided,
        }
    }
    Err(failure)
}

async fn ask_seed(
    identity: &Identity,
    trust: &RegionTrust,
    seed: &str,
    question: &[u8],
) -> Result<SketchPage, Unanswered> {
    let resolved = tokio::net::lookup_host(seed).await.ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    let address = resolved.ok_or_else(|| Unanswered::Failed(format!("{seed} does not resolve")))?;
    let endpoint = inquiry::endpoint_for(address, identity).map_err(Unanswered::failed)?;
    match endpoint.inquire(address, trust, question, ASK_WITHIN).await {
        Ok(answer) => inquiry::decode(&answer),
        Err(LinkError::RefusedByPeer(_)) => Err(Unanswered::NotAllowed),
        Err(error) => Err(Unanswered::Failed(format!("{seed}: {error}"))),
    }
}
