//! The frames between regions, and the messages about backlogs between the shards of one mesh (region_links/README.md).
//!
//! Regions upgrade alone, so their frames follow the rules of all others: a receiver skips unknown fields at the end,
//! and ignores unknown kinds. A *list* is a byte string of nested frames, each behind its length.

use super::batch;
use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::{
    id::{KeyHash, NamespaceId},
    namespace::MergeMode,
    region::{LinkedSettings, RegionId},
    time::Wall,
    value::{Entry, Hlc, Version},
};
use bytes::{BufMut, BytesMut};

/// A frame between regions. The dialer sends `Heartbeat`, `Batch`, `Fragment` and `Pulled`, the other side the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionFrame<'a> {
    /// The namespaces that the sender links to the receiver.
    Heartbeat {
        /// Identifies the answer.
        id: u64,
        /// When the sender's mesh first linked a region.
        founded: Hlc,
        /// A list of `Beat`.
        namespaces: &'a [u8],
    },
    /// The answer to `Heartbeat`.
    HeartbeatAnswer {
        /// As in the request.
        id: u64,
        /// The receiver's mesh time.
        wall: Wall,
        /// The receiver has removed the sender's region since that was founded.
        is_outdated: bool,
        /// A list of `Beat`: the namespaces that it accepts, with the timestamps that it has adopted.
        namespaces: &'a [u8],
    },
    /// Items of one namespace's backlog.
    Batch {
        /// Identifies the answer.
        id: u64,
        /// As in `Heartbeat`.
        founded: Hlc,
        /// A recent mesh time of the receiver. It limits the age of the batch.
        echo: Wall,
        /// The namespace.
        namespace: NamespaceId,
        /// Its items, as `BatchItem::push_to` writes them.
        items: &'a [u8],
        /// The flush timestamp that the sender applies.
        mark: Hlc,
    },
    /// A slice of an encoded `Batch`. The last one gets the verdicts of that batch, and the others get none.
    Fragment {
        /// Identifies the answer.
        id: u64,
        /// The length of the batch's frame.
        total: u64,
        /// Where `bytes` begin in it.
        offset: u64,
        /// The slice.
        bytes: &'a [u8],
    },
    /// The answer to `Batch` or `Fragment`.
    Verdicts {
        /// As in the request.
        id: u64,
        /// The receiver's mesh time.
        wall: Wall,
        /// A `Verdict` for each item. Missing ones are `Later`.
        verdicts: &'a [u8],
        /// The code of a `RefusalCause` for each item. Zero and missing ones mean none.
        causes: &'a [u8],
    },
    /// The receiver has dropped a `Fragment`, because it has no memory for the batch.
    Dropped {
        /// As in the request.
        id: u64,
    },
    /// The receiver's node cannot import now, so the sender must ask another one.
    Unready,
    /// A nested `PeerMessage::Pull`, for a large collection that the dialer has sent.
    Pull(&'a [u8]),
    /// The nested `PeerMessage::Pulled` that answers it.
    Pulled(&'a [u8]),
}

/// The kind of `RegionFrame::HeartbeatAnswer`.
const ANSWER: u64 = 1;

/// Reads a list of `Beat`, unless its region could not decode the values of this one.
fn beats<'a>(decoder: &mut Decoder<'a>) -> Result<&'a [u8], DecodeError> {
    let list = decoder.bytes()?;
    Beat::each(list).all(|beat| beat.has_merge_rules).ok_or(DecodeError::Malformed("no merge rules")).map(|()| list)
}

impl<'a> RegionFrame<'a> {
    /// The frame.
    pub fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        let start = |out, id, kind, fields: u32| {
            let mut encoder = Encoder::start(out, FrameType::Region, id, 1 + fields);
            encoder.uint(kind);
            encoder
        };
        match *self {
            Self::Heartbeat { id, founded, namespaces } => {
                start(&mut out, id, 0, 2).uint(founded.0).bytes(namespaces);
            }
            Self::HeartbeatAnswer { id, wall, is_outdated, namespaces } => {
                let mut encoder = start(&mut out, id, ANSWER, 5);
                encoder.uint(wall.0).uint(is_outdated.into()).bytes(namespaces);
                // The item encoding and the support of fragments, which regions before 0.1.4 lack.
                encoder.uint(1).uint(1);
            }
            Self::Batch { id, founded, echo, namespace, items, mark } => {
                out.reserve(items.len() + 64);
                let mut encoder = start(&mut out, id, 7, 5);
                encoder.uint(founded.0).uint(echo.0).uint(namespace.0.into()).bytes(items).uint(mark.0);
            }
            Self::Fragment { id, total, offset, bytes } => {
                start(&mut out, id, 8, 3).uint(total).uint(offset).bytes(bytes);
            }
            Self::Verdicts { id, wall, verdicts, causes } => {
                start(&mut out, id, 3, 3).uint(wall.0).bytes(verdicts).bytes(causes);
            }
            Self::Dropped { id } => {
                start(&mut out, id, 9, 0);
            }
            Self::Unready => {
                start(&mut out, 0, 4, 0);
            }
            Self::Pull(nested) => {
                start(&mut out, 0, 5, 1).bytes(nested);
            }
            Self::Pulled(nested) => {
                start(&mut out, 0, 6, 1).bytes(nested);
            }
        }
        out
    }

    /// Reads a frame; `None` if it is malformed, or of a newer version.
    pub fn decode(frame: &'a [u8]) -> Option<Self> {
        let (FrameType::Region, id, mut decoder) = Decoder::start(frame).ok()? else { return None };
        Self::read(id, &mut decoder).ok()?
    }

    /// Whether this is the answer of a region that lacks a feature of 0.1.4, or has it off. `decode` rejects it.
    pub fn is_of_unsupported_region(frame: &'a [u8]) -> bool {
        Self::decode(frame).is_none() && Decoder::start(frame).is_ok_and(|(.., mut it)| it.uint() == Ok(ANSWER))
    }

    fn read(id: u64, decoder: &mut Decoder<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match decoder.uint()? {
            0 => Self::Heartbeat { id, founded: Hlc(decoder.uint()?), namespaces: beats(decoder)? },
            ANSWER => {
                let (wall, is_outdated, namespaces) = (Wall(decoder.uint()?), decoder.uint()? != 0, beats(decoder)?);
                let (_encoding, _takes_fragments) = (decoder.uint()?, decoder.uint()?);
                Self::HeartbeatAnswer { id, wall, is_outdated, namespaces }
            }
            3 => {
                Self::Verdicts { id, wall: Wall(decoder.uint()?), verdicts: decoder.bytes()?, causes: decoder.bytes()? }
            }
            4 => Self::Unready,
            5 => Self::Pull(decoder.bytes()?),
            6 => Self::Pulled(decoder.bytes()?),
            7 => Self::Batch {
                id,
                founded: Hlc(decoder.uint()?),
                echo: Wall(decoder.uint()?),
                namespace: NamespaceId(decoder.small()?),
                items: decoder.bytes()?,
                mark: Hlc(decoder.uint()?),
            },
            8 => Self::Fragment { id, total: decoder.uint()?, offset: decoder.uint()?, bytes: decoder.bytes()? },
            9 => Self::Dropped { id },
            _ => return Ok(None),
        }))
    }
}

/// An element of a list.
pub trait Listed<'a>: Sized {
    /// The number of its fields.
    const FIELDS: u32;

    /// Writes the fields.
    fn write(&self, encoder: &mut Encoder<'_>);

    /// Reads the fields.
    ///
    /// # Errors
    /// A field is missing, or out of range.
    fn read(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError>;

    /// Appends this element to a list.
    fn push_to(&self, list: &mut BytesMut) {
        let start = list.len();
        list.put_u32(0);
        self.write(&mut Encoder::start(list, FrameType::Region, 0, Self::FIELDS));
        let length = u32::try_from(list.len() - start - 4).expect("an entry has at most VALUE_BYTES_MAX");
        list[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// The elements of a list, up to the first one that cannot be read.
    fn each(mut list: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (length, rest) = list.split_first_chunk()?;
            let (frame, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            list = rest;
            Self::read(&mut Decoder::start(frame).ok()?.2).ok()
        })
    }
}

/// One namespace in a heartbeat, or in its answer. The timestamps are as in `RegionReport::Heard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Its flush timestamp.
    pub flushed: Hlc,
    /// When the sender's mesh made that flush, or heard of it. In an answer it belongs to `FlushState::crossed`.
    pub flush_known: Hlc,
    /// The newest request for a full sync.
    pub resync: Hlc,
    /// The newest request for a purge.
    pub purge: Hlc,
    /// Only in answers.
    pub flushes: Option<FlushState>,
    /// Always set, except by a region that has not finalized 0.1.4.
    pub has_merge_rules: bool,
    /// The sending shard runs a full sync for a new link, or at the receiver's request.
    pub is_filling: bool,
    /// Only in answers.
    pub settings: Option<LinkedSettings>,
}

/// The flushes of a namespace in the region that answers a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushState {
    /// The flush timestamp that it applies.
    pub mark: Hlc,
    /// A flush that has crossed this link, and has retired there. It no longer rejects the flushed entries.
    pub crossed: Hlc,
    /// One of its regions has not confirmed its last flush.
    pub is_pending: bool,
}

/// Bits of the field that says whether a beat has settings. A region ignores the bits that it does not know.
const MERGES_SESSIONS: u64 = 2;
const EVICTS_VOLATILE: u64 = 4;

impl Listed<'_> for Beat {
    const FIELDS: u32 = 16;

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.uint(self.namespace.0.into()).uint(self.flushed.0).uint(self.flush_known.0);
        encoder.uint(self.resync.0).uint(self.purge.0);
        let FlushState { mark, crossed, is_pending } = self.flushes.unwrap_or_default();
        encoder.uint(self.flushes.is_some().into()).uint(mark.0).uint(crossed.0).uint(is_pending.into());
        encoder.uint(self.has_merge_rules.into()).uint(self.is_filling.into());
        let LinkedSettings { evicts, evicts_volatile, ttl_max, value_max, merge } = self.settings.unwrap_or_default();
        let bits = (u64::from(merge == MergeMode::Sessions) * MERGES_SESSIONS)
            | (u64::from(evicts_volatile) * EVICTS_VOLATILE);
        encoder.uint(u64::from(self.settings.is_some()) | bits).uint(evicts.into());
        encoder.uint(ttl_max.is_some().into()).uint(ttl_max.unwrap_or(0)).uint(value_max);
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let namespace = NamespaceId(decoder.small()?);
        let (flushed, flush_known) = (Hlc(decoder.uint()?), Hlc(decoder.uint()?));
        let (resync, purge) = (Hlc(decoder.uint()?), Hlc(decoder.uint()?));
        let mut next = || decoder.uint();
        let has_flushes = next()? != 0;
        let flushes = FlushState { mark: Hlc(next()?), crossed: Hlc(next()?), is_pending: next()? != 0 };
        let (flushes, has_merge_rules) = (has_flushes.then_some(flushes), next()? != 0);
        let (is_filling, bits, evicts) = (next()? != 0, next()?, next()? != 0);
        let (ttl_max, value_max) = ((next()? != 0).then_some(next()?), next()?);
        let merge = if bits & MERGES_SESSIONS == 0 { MergeMode::Standard } else { MergeMode::Sessions };
        let evicts_volatile = bits & EVICTS_VOLATILE != 0;
        let settings = (bits != 0).then_some(LinkedSettings { evicts, evicts_volatile, ttl_max, value_max, merge });
        Ok(Self { namespace, flushed, flush_known, resync, purge, flushes, has_merge_rules, is_filling, settings })
    }
}

/// What an imported item asks of the owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportForm {
    /// Join this entry.
    Entry,
    /// Say whether this entry is needed. Its value is left out.
    Offer,
    /// Evict older entries. The value of this one is not available.
    Invalidation,
    /// As `Entry`, for the one owner that may pull elements from the other region. It never crosses a link.
    PullingEntry,
}

impl ImportForm {
    pub(super) fn of(code: u64) -> Option<Self> {
        [Self::Entry, Self::Offer, Self::Invalidation, Self::PullingEntry].into_iter().find(|form| *form as u64 == code)
    }
}

/// One item of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchItem<'a> {
    /// What it asks.
    pub form: ImportForm,
    /// The key.
    pub key: &'a [u8],
    /// The entry.
    pub entry: Entry<'a>,
    /// The region of its write may have only one copy. Two owners must confirm it, and offer it back if it is new.
    pub is_lone: bool,
}

impl<'a> BatchItem<'a> {
    /// Appends this item, in the encoding of the batches between nodes.
    #[inline]
    pub fn push_to(&self, items: &mut BytesMut) {
        batch::push_entry(self, items);
    }

    /// The items, up to the first one that cannot be read or must not cross a link.
    pub fn each(items: &'a [u8]) -> impl Iterator<Item = Self> {
        batch::entries(items).take_while(|item| item.form != ImportForm::PullingEntry)
    }
}

/// The other region's answer to one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Too few owners have it. The sender tries again.
    Later,
    /// Enough owners have this version, or a newer one.
    Confirmed,
    /// An owner needs the offered entry.
    Wanted,
    /// As `Confirmed`, but no owner holds the key. They have forgotten a write that may be newer.
    Forgotten,
}

impl Verdict {
    /// The verdict of a byte.
    pub fn of(byte: u8) -> Self {
        [Self::Confirmed, Self::Wanted, Self::Forgotten].into_iter().find(|it| *it as u8 == byte).unwrap_or(Self::Later)
    }
}

/// A message about backlogs between two shards of one mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogMessage<'a> {
    /// A region has confirmed these versions. It has no response.
    Confirmed {
        /// The region.
        region: RegionId,
        /// The namespace.
        namespace: NamespaceId,
        /// When the sender read the entries.
        read_at: Wall,
        /// The items had waited for long, so the sender is catching up.
        is_late: bool,
        /// A list of `Confirmation`.
        items: &'a [u8],
    },
    /// Asks for the next part of the backlogs of some partitions.
    Fetch {
        /// Identifies the response.
        id: u64,
        /// A digest of the sender's links. The receiver must know the same ones.
        links: u64,
        /// The partitions in ascending order, two bytes each.
        partitions: &'a [u8],
        /// The first item: the number of its link, and its key hash.
        from: (u32, KeyHash),
    },
    /// The response to `Fetch`.
    Fetched {
        /// As in the request.
        id: u64,
        /// These backlogs have every unconfirmed write that the sender holds.
        is_complete: bool,
        /// The first item of the next part; `None` after the last one.
        next: Option<(u32, KeyHash)>,
        /// A list of `FetchedItem`.
        items: &'a [u8],
    },
    /// A nested `PeerMessage::Pull`, which the importing shard passes on to the other region.
    Pull(&'a [u8]),
}

impl<'a> BacklogMessage<'a> {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match *self {
            Self::Confirmed { region, namespace, read_at, is_late, items } => {
                let mut encoder = Encoder::start(out, FrameType::Backlog, 0, 6);
                encoder.uint(0).uint(region.0.into()).uint(namespace.0.into()).uint(read_at.0);
                encoder.uint(is_late.into()).bytes(items);
            }
            Self::Fetch { id, links, partitions, from } => {
                let mut encoder = Encoder::start(out, FrameType::Backlog, id, 5);
                encoder.uint(1).fixed(links).bytes(partitions).uint(from.0.into()).fixed(from.1.0);
            }
            Self::Fetched { id, is_complete, next, items } => {
                let (link, hash) = next.unwrap_or_default();
                let mut encoder = Encoder::start(out, FrameType::Backlog, id, 6);
                encoder.uint(2).uint(is_complete.into()).uint(next.is_some().into());
                encoder.uint(link.into()).fixed(hash.0).bytes(items);
            }
            Self::Pull(nested) => {
                Encoder::start(out, FrameType::Backlog, 0, 2).uint(3).bytes(nested);
            }
        }
    }

    pub(super) fn decode(id: u64, decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        Ok(match decoder.uint()? {
            0 => Self::Confirmed {
                region: RegionId(decoder.small()?),
                namespace: NamespaceId(decoder.small()?),
                read_at: Wall(decoder.uint()?),
                is_late: decoder.uint()? != 0,
                items: decoder.bytes()?,
            },
            1 => Self::Fetch {
                id,
                links: decoder.uint()?,
                partitions: decoder.bytes()?,
                from: (decoder.small()?, KeyHash(decoder.uint()?)),
            },
            2 => {
                let (is_complete, has_next) = (decoder.uint()? != 0, decoder.uint()? != 0);
                let next = (decoder.small()?, KeyHash(decoder.uint()?));
                Self::Fetched { id, is_complete, next: has_next.then_some(next), items: decoder.bytes()? }
            }
            3 => Self::Pull(decoder.bytes()?),
            _ => return Err(DecodeError::Unknown { frame_type: FrameType::Backlog as u8, id }),
        })
    }
}

/// One version that a region has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The version.
    pub version: Version,
    /// The region may have deleted it, so the owners evict it.
    pub is_purged: bool,
}

impl Listed<'_> for Confirmation {
    const FIELDS: u32 = 4;

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.fixed(self.hash.0).version(self.version).uint(self.is_purged.into());
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(Self { hash: KeyHash(decoder.uint()?), version: decoder.version()?, is_purged: decoder.uint()? != 0 })
    }
}

/// One item of a backlog, for a new owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedItem<'a> {
    /// The region that has not confirmed it.
    pub region: RegionId,
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: &'a [u8],
    /// The newest unconfirmed version.
    pub version: Version,
    /// The expiry of that version.
    pub expires_at: Option<Wall>,
    /// The time of the oldest unconfirmed write.
    pub since: Wall,
}

impl<'a> Listed<'a> for FetchedItem<'a> {
    const FIELDS: u32 = 7;

    fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.uint(self.region.0.into()).uint(self.namespace.0.into()).bytes(self.key);
        encoder.version(self.version).time(self.expires_at).uint(self.since.0);
    }

    fn read(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            region: RegionId(decoder.small()?),
            namespace: NamespaceId(decoder.small()?),
            key: decoder.bytes()?,
            version: decoder.version()?,
            expires_at: decoder.time()?,
            since: Wall(decoder.uint()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, value::Body};

    #[test]
    fn a_batch_is_read_as_it_was_written_and_no_cut_of_it_panics() {
        let version = Version { hlc: Hlc(7 << 16), actor: ActorId(u64::MAX) };
        let entry = Entry { version, expires_at: Some(Wall(9)), hold_until: None, body: Body::Value(b"value") };
        let items = [(ImportForm::Entry, true), (ImportForm::Offer, false)].map(|(form, is_lone)| BatchItem {
            form,
            key: b"key",
            entry,
            is_lone,
        });
        let (founded, echo, namespace) = (Hlc(1), Wall(2), NamespaceId(4));
        let mut list = BytesMut::new();
        items.iter().for_each(|item| item.push_to(&mut list));
        let batch = RegionFrame::Batch { id: 3, founded, echo, namespace, items: &list, mark: Hlc(5) };
        let frame = batch.encode();
        assert_eq!(RegionFrame::decode(&frame), Some(batch));
        assert!((0..frame.len()).all(|cut| RegionFrame::decode(&frame[..cut]).is_none()));
        assert!((0..list.len()).all(|cut| BatchItem::each(&list[..cut]).count() < 2));
        BatchItem { form: ImportForm::PullingEntry, ..items[0] }.push_to(&mut list);
        items[0].push_to(&mut list);
        assert_eq!(BatchItem::each(&list).collect::<Vec<_>>(), items);
    }

    #[test]
    fn the_answer_of_a_region_before_0_1_4_or_before_its_finalize_is_rejected() {
        let mut of_0_1_3 = BytesMut::new();
        Encoder::start(&mut of_0_1_3, FrameType::Region, 3, 5).uint(1).uint(9).uint(0).bytes(&[]).uint(1);
        assert!(RegionFrame::is_of_unsupported_region(&of_0_1_3));
        for has_merge_rules in [false, true] {
            let (namespace, zero, mut list) = (NamespaceId(4), Hlc(0), BytesMut::new());
            let [flushed, flush_known, resync, purge] = [zero; 4];
            let (flushes, is_filling, settings) = (None, false, None);
            Beat { namespace, flushed, flush_known, resync, purge, flushes, has_merge_rules, is_filling, settings }
                .push_to(&mut list);
            let answer = RegionFrame::HeartbeatAnswer { id: 3, wall: Wall(9), is_outdated: false, namespaces: &list };
            assert_eq!(RegionFrame::decode(&answer.encode()), has_merge_rules.then_some(answer));
            assert_eq!(RegionFrame::is_of_unsupported_region(&answer.encode()), !has_merge_rules);
        }
        assert!(!RegionFrame::is_of_unsupported_region(&RegionFrame::Unready.encode()));
    }
}
