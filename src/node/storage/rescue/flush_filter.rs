//! Lets a merge drop the records that a flush has voided. That needs no removals, and so no space for them.

use crate::storage::encryption::RecordCipher;
use crate::storage::engine::{core_key, plain_record};
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use meshwork_core::{durable::is_flushed_record, namespace::NamespaceTable};
use std::sync::{Arc, Mutex, PoisonError};

/// Holds the filter of the next merge. Other merges keep all records.
#[derive(Default)]
pub(in crate::storage) struct NextFilter(Mutex<FlushFilter>);

impl NextFilter {
    /// Makes the next merge drop each record that is at or below the flush timestamp of its namespace.
    pub(in crate::storage) fn set(&self, namespaces: &Arc<NamespaceTable>, cipher: Option<Arc<RecordCipher>>) {
        let filter = FlushFilter { namespaces: Some(Arc::clone(namespaces)), cipher };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = filter;
    }
}

impl Factory for NextFilter {
    fn name(&self) -> &'static str {
        "flushed"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

#[derive(Default)]
struct FlushFilter {
    namespaces: Option<Arc<NamespaceTable>>,
    cipher: Option<Arc<RecordCipher>>,
}

impl CompactionFilter for FlushFilter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let Some(namespaces) = &self.namespaces else { return Ok(Verdict::Keep) };
        // A damaged record stays, so that a read of it reports the damage.
        let record = plain_record(self.cipher.as_deref(), item.key(), item.value()?).ok().flatten();
        let is_flushed = record.is_some_and(|(key, value)| is_flushed_record(core_key(&key), &value, namespaces));
        // `Destroy` would uncover an older record of the key.
        Ok(if is_flushed { Verdict::Remove } else { Verdict::Keep })
    }
}
