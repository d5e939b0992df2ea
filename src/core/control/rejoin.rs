//! The steps of a node that layout changes went on without (control/healing/README.md, "A node returns").
//!
//! A *catch-up* keeps the data that the node still owns, and hands back the rest. A *data reset* hands back all
//! entries, and then drops them. `node::rejoin` decides which one is due.
//!
//! Invariants:
//! - No entry is dropped before its handback has ended.
//! - A reset is on disk (`PendingReset`) from the store of the layouts that caused it, until all shards have synced it.
//!   So a crash repeats it.
//! - The node serves nothing until its disk says that the reset is complete. So a repetition drops no new write.

use crate::{time::Mono, value::Hlc, view::Handback};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A node that waits for an operator repeats its handback after this, because an owner or its disk may have been full.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A data reset, as the disk keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingReset {
    /// Entries from this version on are handed back first. `None`: none are.
    pub since: Option<Hlc>,
    /// See `Handback::is_foreign`.
    pub is_foreign: bool,
    /// Acknowledged writes may exist only here, so the node drops no value that the owners have refused.
    pub must_keep: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// The number is the epoch that the node has caught up with afterwards.
    CatchingUp(Handback, u64),
    HandingBack(Handback, PendingReset),
    /// The owners have refused values that the node must keep, or could not set aside.
    Waiting {
        reset: PendingReset,
        retry_at: Mono,
    },
    /// The control plane is to order the reset.
    Due(PendingReset),
    /// The shards drop their data.
    Dropping(PendingReset),
    /// The disk has yet to confirm the end of the reset.
    Storing,
}

/// The progress of the shards and of the disk.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// `Some`: all shards have completed the handback, and the owners have refused this many values.
    pub refused: Option<u64>,
    /// Some refused values are in no file, although the node has a disk and may wait for it.
    pub lacks_files: bool,
    /// All shards have synced the last reset.
    pub is_dropped: bool,
    /// The disk has the newest layout.
    pub has_layout: bool,
    /// The disk says that the last reset is complete.
    pub is_stored: bool,
    /// The node is a member of an active layout, which cannot wait for an operator.
    pub is_member: bool,
}

/// A step for the control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinStep {
    /// The catch-up with the layout of `epoch` has ended.
    CaughtUp {
        /// See `Absence::returned`.
        epoch: u64,
        /// The values that the owners have refused.
        refused: u64,
    },
    /// The handback before a reset has ended.
    HandedBack {
        /// The values that the owners have refused.
        refused: u64,
        /// The node keeps its data.
        waits: bool,
    },
    /// The shards are to drop their data.
    Reset,
    /// They have done so.
    Dropped,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Rejoin {
    phase: Phase,
    handbacks: u64,
    /// The values that the node keeps for an operator.
    refused: u64,
}

impl Rejoin {
    /// Begins a catch-up with the layout of `epoch`, unless a reset is under way.
    pub fn begin_catch_up(&mut self, since: Hlc, is_foreign: bool, epoch: u64) {
        if !self.is_resetting() {
            let since = self.handback().map_or(since, |running| running.since.min(since));
            self.phase = Phase::CatchingUp(self.next_handback(since, is_foreign), epoch);
        }
    }

    /// Begins a data reset. It replaces the steps that are under way.
    pub fn begin_reset(&mut self, reset: PendingReset) {
        self.phase = match reset.since {
            Some(since) => Phase::HandingBack(self.next_handback(since, reset.is_foreign), reset),
            None => Phase::Due(reset),
        };
    }

    fn next_handback(&mut self, since: Hlc, is_foreign: bool) -> Handback {
        self.handbacks += 1;
        Handback { number: self.handbacks, since, is_foreign }
    }

    /// Goes on to the next phase if `progress` allows it. Call it again with new progress after each step.
    pub fn advance(&mut self, progress: Progress, now: Mono) -> Option<RejoinStep> {
        let (phase, step) = match (self.phase, progress.refused) {
            (Phase::CatchingUp(_, epoch), Some(refused)) if progress.has_layout => {
                (Phase::Idle, Some(RejoinStep::CaughtUp { epoch, refused }))
            }
            (Phase::HandingBack(_, reset), Some(refused)) => {
                let waits = (reset.must_keep || progress.lacks_files) && refused > 0 && !progress.is_member;
                let is_news = !waits || refused != self.refused;
                self.refused = if waits { refused } else { 0 };
                let waiting = Phase::Waiting { reset, retry_at: now + RETRY_AFTER };
                let phase = if waits { waiting } else { Phase::Due(reset) };
                (phase, is_news.then_some(RejoinStep::HandedBack { refused, waits }))
            }
            (Phase::Waiting { reset, retry_at }, _) if retry_at <= now => {
                self.begin_reset(reset);
                return None;
            }
            (Phase::Due(reset), _) => (Phase::Dropping(PendingReset { since: None, ..reset }), Some(RejoinStep::Reset)),
            (Phase::Dropping(_), _) if progress.is_dropped => (Phase::Storing, Some(RejoinStep::Dropped)),
            (Phase::Storing, _) if progress.is_stored => (Phase::Idle, None),
            _ => return None,
        };
        self.phase = phase;
        step
    }

    /// Whether no step is under way.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }

    /// Whether a data reset is under way.
    pub fn is_resetting(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::CatchingUp(..))
    }

    /// The handback that the shards are to make.
    pub fn handback(&self) -> Option<Handback> {
        match self.phase {
            Phase::CatchingUp(handback, _) | Phase::HandingBack(handback, _) => Some(handback),
            Phase::Idle | Phase::Waiting { .. } | Phase::Due(_) | Phase::Dropping(_) | Phase::Storing => None,
        }
    }

    /// The reset that the next process would have to repeat.
    pub fn pending_reset(&self) -> Option<PendingReset> {
        match self.phase {
            Phase::HandingBack(_, reset)
            | Phase::Waiting { reset, .. }
            | Phase::Due(reset)
            | Phase::Dropping(reset) => Some(reset),
            Phase::Idle | Phase::CatchingUp(..) | Phase::Storing => None,
        }
    }

    /// The values that the node keeps for an operator.
    pub fn refused(&self) -> u64 {
        self.refused
    }
}
