//! The file of a ring file: allocation, and aligned reads and writes past the page cache.
//!
//! A file system without `O_DIRECT`, and any system but Linux, gets the same reads and writes through the page cache.

use crate::config::is_in_ram;
use crate::tier_header::{HEADERS_BYTES, Header, PAGE_BYTES};
use rustix::{fs::FallocateFlags, io::Errno};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
};

/// Most disks allow direct reads of this size and alignment.
const SECTOR_BYTES: usize = 512;

/// Memory that starts at a page boundary, as `O_DIRECT` requires.
#[derive(Debug, Default)]
pub(super) struct AlignedBuffer(Vec<u8>);

impl AlignedBuffer {
    /// The first `length` bytes. A call with a larger `length` than before discards the content.
    pub(super) fn first(&mut self, length: usize) -> &mut [u8] {
        if self.0.len() < length + PAGE_BYTES {
            self.0 = vec![0; length + PAGE_BYTES];
        }
        let start = self.0.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        &mut self.0[start..][..length]
    }
}

/// An open ring file.
#[derive(Debug)]
pub(super) struct RingFile {
    file: File,
    data_bytes: u64,
    /// The alignment of reads.
    sector: u64,
    pub(super) is_direct: bool,
}

impl RingFile {
    /// Opens or creates the file, and allocates all its space.
    pub(super) fn open(path: &Path, data_bytes: u64) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let bytes = HEADERS_BYTES + data_bytes;
        if unallocated(path, data_bytes) > 0 {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::INVAL) => {}
                Err(error) => {
                    // A partial allocation would keep the disk full.
                    let _ = fs::remove_file(path);
                    return Err(error.into());
                }
            }
        }
        file.set_len(bytes)?;
        // tmpfs accepts `O_DIRECT`, although it is the page cache.
        let direct = open_direct(path).filter(|_| !is_in_ram(path));
        let is_direct = direct.is_some();
        let (file, sector) = direct.unwrap_or((file, SECTOR_BYTES));
        Ok(Self { file, data_bytes, sector: sector as u64, is_direct })
    }

    /// Whether `path` still names this file, with its full length.
    pub(super) fn is_intact(&self, path: &Path) -> bool {
        let Some((open, named)) = self.file.metadata().ok().zip(fs::metadata(path).ok()) else { return false };
        (open.dev(), open.ino(), open.len()) == (named.dev(), named.ino(), HEADERS_BYTES + self.data_bytes)
    }

    /// Splits `length` bytes at `position` where the ring file wraps. Returns the offset, and the bytes before the
    /// wrap.
    fn locate(&self, position: u64, length: usize) -> (u64, usize) {
        let offset = position % self.data_bytes;
        (HEADERS_BYTES + offset, length.min(usize::try_from(self.data_bytes - offset).unwrap_or(length)))
    }

    /// Writes whole pages from an `AlignedBuffer`.
    pub(super) fn write(&self, position: u64, pages: &[u8]) -> io::Result<()> {
        let (offset, before_wrap) = self.locate(position, pages.len());
        self.file.write_all_at(&pages[..before_wrap], offset)?;
        self.file.write_all_at(&pages[before_wrap..], HEADERS_BYTES)
    }

    /// Reads `length` bytes at any position into `buffer`.
    pub(super) fn read<'a>(
        &self,
        position: u64,
        length: usize,
        buffer: &'a mut AlignedBuffer,
    ) -> io::Result<&'a mut [u8]> {
        let skipped = position % self.sector;
        let sectors = buffer.first((skipped + length as u64).next_multiple_of(self.sector) as usize);
        let (offset, before_wrap) = self.locate(position - skipped, sectors.len());
        self.file.read_exact_at(&mut sectors[..before_wrap], offset)?;
        self.file.read_exact_at(&mut sectors[before_wrap..], HEADERS_BYTES)?;
        Ok(&mut sectors[skipped as usize..][..length])
    }

    /// Overwrites the older copy of the header.
    pub(super) fn write_header(&self, header: &mut Header) -> io::Result<()> {
        let mut buffer = AlignedBuffer::default();
        let page = buffer.first(PAGE_BYTES);
        let offset = header.encode_next(page);
        self.file.write_all_at(page, offset)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// The bytes that the disk must still give to the ring file at `path`.
pub(super) fn unallocated(path: &Path, data_bytes: u64) -> u64 {
    (HEADERS_BYTES + data_bytes).saturating_sub(fs::metadata(path).map_or(0, |file| file.blocks() * 512))
}

/// Opens the file with `O_DIRECT`, and finds the alignment of its reads. Some file systems accept the flag, and then
/// reject reads.
///
/// Linux checks the alignment only where a file has data, so this first rewrites the page that it probes.
#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> Option<(File, usize)> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).ok()?;
    let mut buffer = AlignedBuffer::default();
    let page = buffer.first(PAGE_BYTES);
    file.read_exact_at(page, 0).and_then(|()| file.write_all_at(page, 0)).ok()?;
    let works = |sector: &usize| file.read_exact_at(buffer.first(*sector), (PAGE_BYTES - sector) as u64).is_ok();
    let sector = [SECTOR_BYTES, PAGE_BYTES].into_iter().find(works)?;
    Some((file, sector))
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_: &Path) -> Option<(File, usize)> {
    None
}
