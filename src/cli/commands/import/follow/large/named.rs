//! Copies the named elements of a hash, a set or a sorted set.

use super::super::super::source::{NamedElements, Source, Type};
use super::writer::Writer;
use super::{Edit, Stop};
use bytes::Bytes;
use meshwork_core::value::MutationOp;
use std::collections::BTreeSet;

/// The number of elements in one pipeline.
pub(super) const READS_MAX: usize = 500;

pub(super) async fn copy(source: &mut Source, writer: &Writer<'_>, edits: &[Edit]) -> Result<(), Stop> {
    let names = edits.iter().flat_map(|edit| if let Edit::Names(names) = edit { &names[..] } else { &[] });
    let names = Vec::from_iter(names.cloned().collect::<BTreeSet<Bytes>>());
    for names in names.chunks(READS_MAX) {
        let NamedElements { found, gone } =
            source.elements(writer.key, writer.shape.kind, names).await?.ok_or(Stop::Repeat)?;
        writer.put_page(&found).await?;
        writer.remove(&gone).await?;
    }
    // A member outside the source's scores is gone, or a later edit names its new score.
    if writer.shape.kind == Type::SortedSet && edits.contains(&Edit::RemovedScores) {
        let (lowest, highest) = source.score_range(writer.key).await?.ok_or(Stop::Repeat)?;
        if lowest > f64::NEG_INFINITY {
            writer.edit(MutationOp::RemoveScores { least: f64::NEG_INFINITY, most: lowest.next_down() }).await?;
        }
        if highest < f64::INFINITY {
            writer.edit(MutationOp::RemoveScores { least: highest.next_up(), most: f64::INFINITY }).await?;
        }
    }
    Ok(())
}
