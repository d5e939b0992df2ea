//! Draws the derived writes that test the merge rules: sessions, a quota with a start value, and counter fields.

use super::{Act, Key, RegionFault, RegionFaultKind, RegionOp, Space};
use crate::rng::{Purpose, Stream};

/// A session with this TTL outlives the run.
pub const LONG_TTL_MS: u64 = 86_400_000;
const SHORT_TTL_MS: u64 = 12_000;
/// Every region has heard of the merge rules after this time without a fault, and has stored that.
const ANNOUNCED_MS: u64 = 2_500;
/// The ids of these requests begin here, above those of a prelude.
const FIRST_ID: u32 = 20_000;
const SESSIONS: u32 = 6;
/// A conditional write follows the read of its version after this time.
const READ_MS: u64 = 30;

/// The requests. There are none if a region may lack the announcement, because the older rules then apply.
pub(super) fn draw(seed: u64, regions: u64, busy_ms: u64, faults: &[RegionFault]) -> Vec<RegionOp> {
    if faults.iter().any(|fault| fault.at_ms < ANNOUNCED_MS || fault.kind == RegionFaultKind::Destroy) {
        return Vec::new();
    }
    let (stream, mut planned) = (&mut Stream::new(seed, Purpose::Regions, 4), Vec::new());
    for key in (0..SESSIONS).map(Key::Session) {
        // A user makes many requests in one region, and then a last one in any.
        let (first, second, from_ms) =
            (stream.below(regions), stream.below(regions), stream.between(ANNOUNCED_MS, busy_ms));
        planned.push((
            from_ms.saturating_sub(stream.pick(&[600, 3_000])),
            first,
            key,
            Act::Put { size: 40, ttl_ms: stream.pick(&[0, SHORT_TTL_MS]) },
        ));
        let mut acts: Vec<_> = (0..stream.between(1, 6))
            .map(|nth| (from_ms + 100 * nth, first, stream.pick(&[Act::Touch(SHORT_TTL_MS), Act::Replace])))
            .collect();
        acts.push((from_ms + 3_500, second, Act::Touch(LONG_TTL_MS)));
        acts.push((from_ms + stream.pick(&[50, 3_600]), second, stream.pick(&[Act::Get, Act::Replace, Act::Consume])));
        for (at_ms, region, act) in acts {
            planned.extend([(at_ms, region, key, Act::Get), (at_ms + READ_MS, region, key, act)]);
        }
    }
    for _ in 0..stream.between(5, 20) {
        let (at_ms, key) =
            (stream.between(ANNOUNCED_MS, busy_ms), stream.pick(&[Key::Counter(2), Key::Hash(0), Key::Hash(0)]));
        for region in 0..regions {
            planned.extend((key == Key::Counter(2)).then_some((at_ms, region, key, Act::Start)));
            planned.push((at_ms + READ_MS, region, key, Act::Increment));
        }
    }
    let op =
        |(id, (at_ms, region, key, act))| RegionOp { id, at_ms, region: region as u8, space: Space::Store, key, act };
    (FIRST_ID..).zip(planned).map(op).collect()
}
