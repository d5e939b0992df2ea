//! Keeps the long strings of a batch that has arrived too late, until their sender offers them again.
//!
//! An importer refuses a batch that is older than `MESSAGE_AGE_MAX`, because its values may have been deleted since. A
//! slow link needs longer than that for a long value, so each further copy would be refused too. But an offer is short,
//! and shows that the sender still has this version. The importer then imports the kept value in place of the offer.
//!
//! Invariant: a kept value is imported only with a timely offer of its version, on the link that has brought it.

use super::LONG_BYTES;
use crate::id::NamespaceId;
use crate::time::Mono;
use crate::value::{Kind, Version};
use crate::wire::region::{BatchItem, ImportForm};
use std::time::Duration;

/// A value is kept for this long. Its offer may wait behind another long value.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// An incoming link, and a namespace.
pub(super) type Source = (u64, NamespaceId);

#[derive(Debug)]
struct LateValue {
    source: Source,
    key: Box<[u8]>,
    version: Version,
    value: Box<[u8]>,
    until: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct LateValues(Vec<LateValue>);

impl LateValues {
    /// Whether an item is a long string. A typed value may have a flush mark, which its version does not determine.
    pub(super) fn is_worth_keeping(item: &BatchItem<'_>) -> bool {
        let value = item.entry.value();
        item.form == ImportForm::Entry && value.len() as u64 >= LONG_BYTES && Kind::of_value(value).is_none()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|kept| (kept.key.len() + kept.value.len()) as u64).sum()
    }

    /// Keeps the value of an item, in place of an earlier one of its key.
    pub(super) fn keep(&mut self, now: Mono, source: Source, item: &BatchItem<'_>) {
        self.0.retain(|kept| kept.source != source || *kept.key != *item.key);
        let (key, value) = (item.key.into(), item.entry.value().into());
        self.0.push(LateValue { source, key, version: item.entry.version, value, until: now + KEPT_FOR });
    }

    /// The value for an offer. Any item of a key ends the wait for its value.
    pub(super) fn take(&mut self, source: Source, item: &BatchItem<'_>) -> Option<Box<[u8]>> {
        let at = self.0.iter().position(|kept| kept.source == source && *kept.key == *item.key)?;
        let kept = self.0.swap_remove(at);
        (item.form == ImportForm::Offer && item.entry.version == kept.version).then_some(kept.value)
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.0.retain(|kept| kept.until > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ActorId;
    use crate::value::{Body, Entry, Hlc};

    fn item(form: ImportForm, hlc: u64, value: &[u8]) -> BatchItem<'_> {
        let version = Version { hlc: Hlc(hlc), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(value) };
        BatchItem { form, key: b"key", entry, is_lone: false }
    }

    #[test]
    fn only_an_offer_of_its_version_on_its_link_gets_a_kept_value() {
        let (value, source) = (vec![b'x'; 1 << 16], (1, NamespaceId(1)));
        let (late, offer) = (item(ImportForm::Entry, 5, &value), item(ImportForm::Offer, 5, &[]));
        assert!(LateValues::is_worth_keeping(&late) && !LateValues::is_worth_keeping(&offer));
        let mut kept = LateValues::default();
        for other in [item(ImportForm::Offer, 6, &[]), item(ImportForm::Invalidation, 5, &[])] {
            kept.keep(Mono(0), source, &late);
            assert_eq!((kept.take(source, &other), kept.bytes()), (None, 0));
        }
        kept.keep(Mono(0), source, &late);
        assert_eq!([(2, NamespaceId(1)), (1, NamespaceId(2))].map(|other| kept.take(other, &offer)), [None, None]);
        assert_eq!(kept.take(source, &offer).as_deref(), Some(&value[..]));
        kept.keep(Mono(0), source, &late);
        kept.expire(Mono(0) + KEPT_FOR);
        assert_eq!(kept.take(source, &offer), None);
    }
}
