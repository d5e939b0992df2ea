//! The errors of the store, by cause, and the advice that fits each cause.

use std::io;

/// The advice for a store that is damaged while the node runs.
pub(super) const RESTART_FIX: &str =
    "check the disk, then restart this node: it keeps the readable records, and any other owners supply the rest";

/// Why the store cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EngineError {
    /// The store is unreadable, or lacks synced batches. It must not be used.
    #[error("damaged: {0}")]
    Damaged(String),
    /// The store belongs to another node or cluster.
    #[error("it belongs to {0}")]
    Foreign(String),
    /// The system refuses an operation. The files may be intact.
    #[error("{1}")]
    Refused(Cause, String),
}

/// Why the system refuses an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Full,
    Denied,
    ReadOnly,
    /// A limit of the process on open files or on their size.
    Limit,
    Locked,
    Keys,
    Slow,
    /// A thread of fjall has failed, and fjall does not say why.
    Background,
    Io,
}

impl Cause {
    pub(super) fn of(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            io::ErrorKind::PermissionDenied => Self::Denied,
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly,
            io::ErrorKind::FileTooLarge => Self::Limit,
            _ if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => Self::Limit,
            _ => Self::Io,
        }
    }

    /// The advice to the operator.
    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::Full => "free space on that disk, or give the node a larger one",
            Self::Denied => "let the node's user read and write all of node.data_dir",
            Self::ReadOnly => "check the system's log for errors of the disk, and mount it for writing",
            Self::Limit => "raise the node's limits on open files and on file size",
            Self::Locked => "stop the other process",
            Self::Keys => "put the store's key into the file of encryption.keys",
            Self::Slow => "check the load of that disk and the system's log, or use a faster disk",
            Self::Background | Self::Io => "check the disk and the system's log",
        }
    }
}

impl EngineError {
    /// An I/O error that says nothing about the files of the store.
    pub(super) fn refused(error: &io::Error) -> Self {
        Self::Refused(Cause::of(error), error.to_string())
    }

    /// The advice to the operator of a running node.
    pub(super) fn fix(&self) -> &'static str {
        match self {
            Self::Damaged(_) | Self::Foreign(_) => RESTART_FIX,
            Self::Refused(cause, _) => cause.fix(),
        }
    }
}

/// Classifies an error of fjall.
pub(super) fn failure(error: fjall::Error) -> EngineError {
    match &error {
        fjall::Error::Io(inner) | fjall::Error::Storage(fjall::LsmError::Io(inner)) => system(inner),
        fjall::Error::Poisoned => EngineError::Refused(Cause::Background, "an earlier write failed".to_owned()),
        fjall::Error::Locked => EngineError::Refused(Cause::Locked, "another process has it open".to_owned()),
        fjall::Error::Storage(fjall::LsmError::ChecksumMismatch { .. }) => {
            EngineError::Damaged("a block has a wrong checksum".to_owned())
        }
        // All other errors mean damaged bytes, and so will new variants.
        _ => EngineError::Damaged(error.to_string()),
    }
}

/// Classifies an I/O error: damaged files, or a failure of the system such as a full disk or missing permissions.
pub(super) fn system(error: &io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::InvalidData
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::NotFound
        | io::ErrorKind::AlreadyExists
        | io::ErrorKind::IsADirectory
        | io::ErrorKind::NotADirectory => EngineError::Damaged(error.to_string()),
        _ => EngineError::refused(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_fits_the_error_of_the_system() {
        for (code, words) in [
            (libc::ENOSPC, "free space"),
            (libc::EDQUOT, "free space"),
            (libc::EACCES, "let the node's user"),
            (libc::EROFS, "mount it for writing"),
            (libc::EMFILE, "open files"),
            (libc::EIO, "check the disk and"),
            (libc::ENOENT, "restart this node"),
        ] {
            let fix = system(&io::Error::from_raw_os_error(code)).fix();
            assert!(fix.contains(words) && !fix.contains("; "), "{code}: {fix}");
        }
    }
}
