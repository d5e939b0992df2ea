//! Exempts a sloppy request whose quorum a fault has weakened (guarantees: "sloppy quorum").
//!
//! The flags of a reply are never enough. The recorder must also have a fault at a holder of the key, or at the node
//! that got the request. Every other sloppy request is judged like a strict one.

use super::evidence::{Evidence, count_machines};
use crate::record::facts::Condition;
use crate::record::history::Op;

/// Nodes have noticed the end of a fault within this many microseconds. They probe a down member every 20 s, and an
/// isolated node redials its seeds after 30 s.
const AFTERMATH: u64 = 60_000_000;

/// Whether the quorum of an acknowledged request may have missed other quorums. A copy that has one of the conditions
/// `incomplete` casts sloppy votes without a flag, but only if a second holder keeps it from its data.
pub(in crate::checkers) fn may_miss_quorums(evidence: &Evidence<'_>, op: &Op<'_>, incomplete: &[Condition]) -> bool {
    let Some(end) = op.ok().filter(|_| !op.invoke.strict) else { return false };
    let machines = evidence.involved(op);
    let lately = (op.invoke.t.saturating_sub(AFTERMATH), end.t);
    let disturbed = count_machines(evidence.spans(&machines).filter(|span| span.overlaps(lately)));
    let is_flagged = end.fallbacks > 0 || end.has("sloppy") || end.has("warming");
    is_flagged && disturbed > 0 || disturbed > 1 && evidence.has(&machines, incomplete, (op.invoke.t, end.t))
}
