//! `[tier]`: the settings of the SSD tier, and their checks.

use super::{Config, ConfigError, Reader, check::write_problem, format_bytes, quantity::parse_bytes};
use crate::tier_header;
use meshwork_transport::at_rest::Keys;
use std::path::PathBuf;

/// The least size of one shard's ring. It holds four of the largest blocks.
const RING_BYTES_MIN: u64 = 4 << 20;
/// The least `tier.write_per_day`. A smaller number is probably missing its unit.
const WRITE_PER_DAY_MIN: u64 = 1 << 20;

/// `[tier]`: cold values on an SSD.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierSection {
    /// Bytes of all ring files together.
    pub size: u64,
    /// Their folder; `None`: `tier` in the data directory.
    pub dir: Option<PathBuf>,
    /// Most bytes that the node writes to them in a day.
    pub write_per_day: u64,
}

impl TierSection {
    /// `None` without `tier.size`.
    pub(super) fn read(read: &Reader<'_>) -> Result<Option<Self>, ConfigError> {
        let text = |name| read.text(name).filter(|text| !text.is_empty());
        if text("tier.size").is_none() {
            let Some(name) = ["tier.dir", "tier.write_per_day"].into_iter().find(|name| text(name).is_some()) else {
                return Ok(None);
            };
            let fix = format!("{name} has no effect without it; set a size like \"200GiB\", or remove {name}");
            return Err(ConfigError::Missing { name: "tier.size", fix });
        }
        let size = read.parsed("tier.size", parse_bytes)?;
        let write_per_day = read.parsed("tier.write_per_day", |text| match text {
            "" => Ok(size),
            text if parse_bytes(text)? < WRITE_PER_DAY_MIN => Err("take 1MiB or more".to_owned()),
            text => parse_bytes(text),
        })?;
        Ok(Some(Self { size, dir: text("tier.dir").map(PathBuf::from), write_per_day }))
    }
}

impl Config {
    /// The folder of the ring files; `None` without a tier.
    pub(crate) fn tier_dir(&self) -> Option<PathBuf> {
        self.tier.as_ref()?.dir.clone().or_else(|| Some(self.node.data_dir.as_ref()?.join("tier")))
    }

    /// Warns if the tier's files would take RAM.
    pub(super) fn tier_warning(&self) -> Option<String> {
        let (size, dir) = (self.tier.as_ref()?.size, self.tier_dir()?);
        super::is_in_ram(&dir).then(|| {
            let (dir, size) = (dir.display(), format_bytes(size));
            format!("{dir} is on tmpfs, so the tier takes {size} of RAM beside memory.limit; name a folder on an SSD")
        })
    }

    /// The first problem of the tier on this host, with its setting.
    pub(super) fn tier_problem(&self) -> Option<(&'static str, String)> {
        let (tier, shards) = (self.tier.as_ref()?, self.node.shards);
        let least = u64::from(shards) * RING_BYTES_MIN;
        if tier.size < least {
            let (size, least) = (format_bytes(tier.size), format_bytes(least));
            let fix = format!("give at least {least}, or remove the setting to run without a tier");
            return Some(("tier.size", format!("{size} is too little for node.shards = {shards}; {fix}")));
        }
        let Some(dir) = self.tier_dir() else {
            return Some(("tier.size", "the tier has no folder; set node.data_dir or tier.dir".to_owned()));
        };
        if let Some(what) = tier.dir.as_deref().and_then(write_problem) {
            return Some(("tier.dir", format!("{what}; name a folder that this user may write")));
        }
        // `check` reports an unreadable key file by itself.
        let keys = self.encryption_keys.as_deref().map(Keys::read).transpose().ok()?;
        tier_header::key_problem(&dir, keys.as_ref()).map(|what| ("encryption.keys", what))
    }
}
