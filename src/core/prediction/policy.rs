//! The eviction of one model: S3-FIFO as in `storage::eviction`, over sizes instead of records.
//!
//! A model knows a key by its number in the sample. Its queues are linked lists in a table of fixed size, so it never
//! allocates. Its ghosts are fingerprints in a table that may overwrite them early.

/// The number of a key in the sample.
pub(super) type KeyNumber = u16;

const NONE: KeyNumber = KeyNumber::MAX;
/// The small queue takes 1/`SMALL_SHARE` of the bytes.
const SMALL_SHARE: u64 = 10;
const USES_MAX: u8 = 3;
/// A ghost has the number of its eviction in these bits, and a fingerprint in the others.
const SEQUENCE_MASK: u32 = (1 << 20) - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    Small,
    Main,
}

/// The state of one key in one model.
#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    /// `None`: the model does not hold the key.
    queue: Option<Queue>,
    uses: u8,
    older: KeyNumber,
    newer: KeyNumber,
    /// In seconds since 1970.
    expires_at: u32,
}

#[derive(Clone, Copy, Debug)]
struct List {
    oldest: KeyNumber,
    newest: KeyNumber,
    bytes: u64,
}

/// The properties of a key that are the same in all models.
#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    pub(super) number: KeyNumber,
    pub(super) hash: u64,
    pub(super) bytes: u32,
}

/// One model.
pub(super) struct Policy {
    cells: Vec<Cell>,
    lists: [List; 2],
    len: usize,
    ghosts: Vec<u32>,
    evictions: u32,
    /// A ghost lasts for this many evictions, and for at most `len`.
    ghosts_max: u32,
    bytes_max: u64,
}

impl Policy {
    /// The memory of a model, in bytes.
    pub(super) const fn bytes_for(keys: usize, ghosts: usize) -> usize {
        keys * size_of::<Cell>() + ghosts * size_of::<u32>()
    }

    /// An empty model without a limit.
    pub(super) fn new(keys: usize, ghosts: usize) -> Self {
        Self {
            cells: vec![Cell::default(); keys],
            lists: [List { oldest: NONE, newest: NONE, bytes: 0 }; 2],
            len: 0,
            ghosts: vec![0; ghosts],
            evictions: 0,
            ghosts_max: 0,
            bytes_max: u64::MAX,
        }
    }

    pub(super) fn set_limits(&mut self, bytes: u64, ghosts: u64) {
        self.bytes_max = bytes;
        self.ghosts_max = u32::try_from(ghosts).unwrap_or(u32::MAX).min(SEQUENCE_MASK / 2);
    }

    /// The number of keys that fit, at the mean size of those it holds. `None` until they take half of its limit.
    pub(super) fn keys_when_full(&self) -> Option<u64> {
        let bytes = self.bytes();
        (bytes >= self.bytes_max / 2).then(|| (self.len as u64).saturating_mul(self.bytes_max) / bytes.max(1))
    }

    fn bytes(&self) -> u64 {
        self.lists[0].bytes + self.lists[1].bytes
    }

    fn cell(&mut self, number: KeyNumber) -> &mut Cell {
        &mut self.cells[usize::from(number)]
    }

    /// The expiry of a key; `None` if the model does not hold it.
    #[inline]
    pub(super) fn expires_at(&self, number: KeyNumber) -> Option<u32> {
        let cell = &self.cells[usize::from(number)];
        cell.queue.map(|_| cell.expires_at)
    }

    /// Whether a read at `now` would hit.
    #[inline]
    pub(super) fn is_live(&self, number: KeyNumber, now: u32) -> bool {
        self.expires_at(number).is_some_and(|at| at > now)
    }

    /// Whether a read at `now` would hit, and change nothing.
    #[inline]
    pub(super) fn is_popular(&self, number: KeyNumber, now: u32) -> bool {
        self.is_live(number, now) && self.cells[usize::from(number)].uses == USES_MAX
    }

    /// Counts a use.
    pub(super) fn touch(&mut self, number: KeyNumber) {
        let cell = self.cell(number);
        cell.uses = (cell.uses + 1).min(USES_MAX);
    }

    /// Adds a key, or overwrites it with a value of the same size. The caller evicts afterwards.
    pub(super) fn write(&mut self, item: Item, expires_at: u32, is_counter: bool) {
        if self.cell(item.number).queue.is_some() {
            self.touch(item.number);
        } else {
            let queue = if self.take_ghost(item.hash) || is_counter { Queue::Main } else { Queue::Small };
            self.push(item, queue, if is_counter { USES_MAX } else { 0 });
        }
        self.cell(item.number).expires_at = expires_at;
    }

    /// Changes the size of a key. A longer record does not fit its old place, so it is on probation again.
    pub(super) fn resize(&mut self, item: Item, bytes: u32) {
        let Cell { queue: Some(queue), uses, .. } = *self.cell(item.number) else { return };
        if bytes > item.bytes {
            self.remove(item);
            self.push(Item { bytes, ..item }, Queue::Small, uses);
        } else {
            self.lists[queue as usize].bytes -= u64::from(item.bytes - bytes);
        }
    }

    /// Drops a key, and leaves no ghost.
    pub(super) fn remove(&mut self, item: Item) {
        let Some(queue) = self.cell(item.number).queue.take() else { return };
        let Cell { older, newer, .. } = *self.cell(item.number);
        match older {
            NONE => self.lists[queue as usize].oldest = newer,
            older => self.cell(older).newer = newer,
        }
        match newer {
            NONE => self.lists[queue as usize].newest = older,
            newer => self.cell(newer).older = older,
        }
        self.lists[queue as usize].bytes -= u64::from(item.bytes);
        self.len -= 1;
    }

    fn push(&mut self, item: Item, queue: Queue, uses: u8) {
        let list = &mut self.lists[queue as usize];
        list.bytes += u64::from(item.bytes);
        let older = std::mem::replace(&mut list.newest, item.number);
        match older {
            NONE => list.oldest = item.number,
            older => self.cell(older).newer = item.number,
        }
        let cell = self.cell(item.number);
        *cell = Cell { queue: Some(queue), uses, older, newer: NONE, ..*cell };
        self.len += 1;
    }

    /// Evicts one key if the model is above its limit, and returns it.
    pub(super) fn evict(&mut self, now: u32, item_of: impl Fn(KeyNumber) -> Item) -> Option<KeyNumber> {
        // Each round evicts, promotes, or lowers a use count.
        while self.bytes() > self.bytes_max {
            let is_small = self.lists[Queue::Small as usize].bytes * SMALL_SHARE > self.bytes();
            let queue = if is_small { Queue::Small } else { Queue::Main };
            let item = item_of(self.lists[queue as usize].oldest);
            let Cell { uses, expires_at, .. } = *self.cell(item.number);
            self.remove(item);
            if uses == 0 || expires_at <= now {
                self.evictions = self.evictions.wrapping_add(1);
                let (at, fingerprint) = self.ghost_of(item.hash);
                self.ghosts[at] = fingerprint | self.evictions & SEQUENCE_MASK;
                return Some(item.number);
            }
            self.push(item, Queue::Main, if is_small { 0 } else { uses - 1 });
        }
        None
    }

    /// The position and the fingerprint of a key's ghost. A fingerprint is never 0.
    fn ghost_of(&self, hash: u64) -> (usize, u32) {
        let mixed = spread(hash);
        let at = usize::try_from(((mixed >> 32) * self.ghosts.len() as u64) >> 32).expect("below the length");
        (at, (low_bits(mixed) & !SEQUENCE_MASK).max(SEQUENCE_MASK + 1))
    }

    fn take_ghost(&mut self, hash: u64) -> bool {
        let (at, fingerprint) = self.ghost_of(hash);
        if self.ghosts[at] & !SEQUENCE_MASK != fingerprint {
            return false;
        }
        let age = self.evictions.wrapping_sub(std::mem::take(&mut self.ghosts[at])) & SEQUENCE_MASK;
        age < self.ghosts_max && (age as usize) < self.len
    }
}

/// Mixes a hash. The sampled hashes of a shard are uniform neither in their high nor in their low bits.
#[inline]
pub(super) fn spread(hash: u64) -> u64 {
    let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}

#[inline]
pub(super) fn low_bits(hash: u64) -> u32 {
    (hash & 0xffff_ffff) as u32
}
