//! The long scripts that run at this node, for `SCRIPT KILL` and `FUNCTION KILL`.

use crate::exec::rights::Rights;
use crate::resp::{errors, reply::Reply};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// A younger script is not killed. It is most likely sound, and only happens to run.
pub(crate) const KILLABLE_AFTER: Duration = Duration::from_millis(100);

/// A running script. It leaves the list when it is dropped.
pub(super) struct RunningScript {
    rights: Rights,
    is_function: bool,
    begun: Instant,
    is_killed: AtomicBool,
}

impl RunningScript {
    pub(super) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct RunningScripts(Mutex<Vec<Weak<RunningScript>>>);

impl RunningScripts {
    pub(super) fn add(&self, rights: &Rights, is_function: bool, begun: Instant) -> Arc<RunningScript> {
        let script = Arc::new(RunningScript { rights: rights.clone(), is_function, begun, is_killed: false.into() });
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&script));
        script
    }

    /// Kills the functions, or the scripts, that `killer` may kill: its user's own, and with `operate` all.
    pub(crate) fn kill(&self, killer: &Rights, functions: bool) -> Reply {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_meant = |it: &Arc<RunningScript>| it.is_function == functions && it.begun.elapsed() >= KILLABLE_AFTER;
        let meant = all.iter().filter_map(Weak::upgrade).filter(is_meant);
        let (allowed, foreign): (Vec<_>, Vec<_>) =
            meant.partition(|it| killer.may_operate() || killer.is_same_user(&it.rights));
        allowed.iter().for_each(|script| script.is_killed.store(true, Ordering::Relaxed));
        match (allowed.len(), foreign.len()) {
            (0, 0) => Reply::Error("NOTBUSY No scripts in execution right now.".to_owned()),
            (0, _) => errors::needs_operate("kill the scripts of other users"),
            _ => Reply::OK,
        }
    }
}
