//! Runs a conditional put or a touch as a mutation, in a namespace with the merge rules (`value::merge_rules`).

use super::evaluation::{Change, Evaluation};
use crate::context::Context;
use crate::coordinator::mutation::MutationInput;
use crate::coordinator::mutation::evaluate_mutation;
use crate::coordinator::request::Refused;
use crate::coordinator::request::{ConditionalOp, ConditionalWrite, RequestKey};
use crate::coordinator::write::Expiry;
use crate::value::crdt::counted;
use crate::value::merge_rules::string::{self, KeyWrite};
use crate::value::merge_rules::{ElementWrite, MergeTime, WriteClass};
use crate::value::{Entry, Hlc, Kind};
use crate::wire::client::{Condition, Ttl};

/// The encoded mutation for a write that would store `stored` with `expiry`; `None` if the write stays a plain one.
pub(super) fn mutation_for(
    subject: &RequestKey,
    conditional: &ConditionalWrite,
    live: Option<&Entry<'_>>,
    (stored, expiry): (&[u8], Expiry),
    time: MergeTime,
) -> Option<Vec<u8>> {
    let kind = Kind::of_value(stored).filter(|kind| !kind.is_text()).unwrap_or(Kind::String);
    let number = live.and_then(|live| counted(live.value())).map(|number| number.to_string());
    let before = number.as_ref().map(String::as_bytes).or(live.map(|live| string::text(live.value())));
    let is_too_long = |text: &[u8]| text.len() > string::BYTES_MAX;
    let stays_plain = |before| !string::is_string(before) || is_too_long(before);
    if kind == Kind::String && (is_too_long(string::text(stored)) || before.is_some_and(stays_plain)) {
        return None;
    }
    let (text, sets_expiry) = match &conditional.change {
        ConditionalOp::Put { value, ttl } if kind == Kind::String => {
            let write = |class| Some((&value[..], ElementWrite::new(kind, class, before, value)?));
            // `get_or_load` writes under a version, but derives nothing from the old value.
            let is_loaded = !subject.options.derived && matches!(conditional.condition, Condition::IfVersion(_));
            let text = match subject.options.class {
                _ if is_loaded => return None,
                // A plain write that starts a session.
                _ if live.is_none() && conditional.condition == Condition::Always && *ttl != Ttl::Keep => return None,
                WriteClass::Expiry if before == Some(value) => None,
                WriteClass::Addition => Some(write(WriteClass::Addition)?),
                _ => Some(write(WriteClass::Conditional)?),
            };
            (text, live.is_some() && *ttl != Ttl::Keep)
        }
        _ => (None, true),
    };
    let expires_at = expiry.of(Hlc::at(time.wall));
    Some(KeyWrite { kind, creates: live.is_none(), text, expires_at, sets_expiry, time }.encode())
}

/// Applies the result of `mutation_for`. The caller gets the reply of a write.
pub(super) fn evaluate_as_mutation(
    cx: &mut Context,
    subject: &RequestKey,
    input: MutationInput<'_>,
) -> Result<Evaluation, Refused> {
    let Evaluation::Change(change) = evaluate_mutation(cx, (subject.slot, &subject.key_ref(), subject.copies), input)?
    else {
        unreachable!("a delta always makes a value")
    };
    Ok(Evaluation::Change(Change { answer: None, is_edit: false, ..change }))
}
