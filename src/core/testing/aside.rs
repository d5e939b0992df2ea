//! The files in which a node of the rig sets refused values aside.

use crate::outbox::{AsideCommand, AsideState, RefusedPart, RefusedValue};
use crate::time::Wall;
use std::collections::BTreeMap;

/// The parts of each key.
type File = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// The files of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct AsideFiles {
    /// The complete files by their names.
    pub(crate) complete: BTreeMap<Wall, File>,
    /// `Some`: the disk answers `Complete` with this, and completes no file.
    pub(crate) fault: Option<AsideState>,
    open: Option<(Wall, File)>,
    is_completing: bool,
}

impl AsideFiles {
    pub(super) fn take(&mut self, command: &AsideCommand<'_>) {
        match *command {
            AsideCommand::Begin(name) => (self.open, self.is_completing) = (Some((name, File::new())), false),
            AsideCommand::Add(RefusedValue { key, part, .. }) => {
                let (RefusedPart::Whole(bytes) | RefusedPart::Page { page: bytes, .. }) = part;
                let (_, file) = self.open.as_mut().expect("`Begin` comes first");
                file.entry(key.to_vec()).or_default().push(bytes.to_vec());
            }
            AsideCommand::Complete { .. } => self.is_completing = true,
        }
    }

    pub(super) fn state(&mut self) -> AsideState {
        self.complete.extend(self.open.take_if(|_| self.is_completing && self.fault.is_none()));
        self.fault.filter(|_| self.is_completing).unwrap_or(AsideState::Written)
    }
}
