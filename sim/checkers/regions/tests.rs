//! The checkers of regions reject bad records, and accept good ones.

use super::traffic::{Traffic, key_name, value_of};
use super::*;
use crate::scenario::Mix;
use crate::scenario::regions::{AMPLE_MEMORY, Act};
use meshwork_core::id::ActorId;
use meshwork_core::region::{LinkedNamespaceStatus, RegionStatus};

const PUT: Act = Act::Put { size: 16, ttl_ms: 0 };

/// Two regions without faults, and the record of one key.
struct Case {
    plan: Plan,
    regions: Regions,
    record: Record,
    place: (Space, Key),
}

fn version(second: u64) -> Version {
    Version { hlc: Hlc((second * 1_000) << 16), actor: ActorId(1) }
}

impl Case {
    /// Each write has a region and an action. The nth one has the id n, and comes at second n + 1.
    fn new(space: Space, key: Key, writes: &[(u8, Act)]) -> Self {
        let mut plan = Plan::of_seed(0, Some(Mix::F25));
        plan.config.memory = AMPLE_MEMORY;
        let mut regions = Regions { backlog_max: None, bytes_per_second: None, ..plan.regions.clone().unwrap() };
        regions.meshes.truncate(2);
        regions.meshes.iter_mut().for_each(|mesh| (mesh.clock_ahead_ms, mesh.ack) = (0, Default::default()));
        (regions.faults, regions.ops) = (Vec::new(), Vec::new());
        let mut case = Self { plan, regions, record: Record::default(), place: (space, key) };
        for (second, (region, act)) in (1..).zip(writes) {
            case.request(*region, *act).written = Some(version(second));
        }
        case.regions.ops = case.record.attempts.iter().map(|attempt| attempt.op).collect();
        case.record.final_from = writes.len();
        case
    }

    fn request(&mut self, region: u8, act: Act) -> &mut Attempt {
        let (id, (space, key)) = (self.record.attempts.len() as u32, self.place);
        let at_ms = u64::from(id + 1) * 1_000;
        let attempt = Attempt::new(RegionOp { id, at_ms, region, space, key, act }, at_ms * MS, at_ms);
        let answered = Some((attempt.sent, Status::Ok));
        self.record.attempts.push(Attempt { answered, outcome: Outcome::Ok, copies: 1, ..attempt });
        self.record.attempts.last_mut().unwrap()
    }

    /// The broken invariant, if the two regions finally show these contents, with versions of these seconds.
    fn judge(&mut self, finals: [Option<(u64, Content)>; 2]) -> Option<Invariant> {
        self.record.attempts.truncate(self.record.final_from);
        for (region, shown) in (0..).zip(finals) {
            self.request(region, Act::Get).shown =
                shown.map(|(second, content)| Shown { version: version(second), content: Some(content) });
        }
        judge(&self.record, &self.plan, &self.regions).map(|finding| finding.invariant)
    }

    fn judge_both(&mut self, second: u64, content: Content) -> Option<Invariant> {
        self.judge([Some((second, content.clone())), Some((second, content))])
    }
}

#[test]
fn regions_must_hold_the_newest_value_and_may_lack_it_only_by_eviction() {
    let mut case = Case::new(Space::Cache, Key::Text(0), &[(0, PUT), (1, PUT)]);
    assert_eq!(case.judge_both(2, Content::Text(1)), None);
    assert_eq!(case.judge_both(1, Content::Text(0)), Some(Invariant::L10));
    assert_eq!(case.judge([None, Some((2, Content::Text(1)))]), Some(Invariant::L10));
    assert_eq!(case.judge([None, None]), Some(Invariant::L10));
    case.plan.config.memory = 512 << 10;
    assert_eq!(case.judge([None, Some((2, Content::Text(1)))]), None);
}

#[test]
fn a_deleted_value_may_stay_only_if_the_delete_was_lost_and_then_everywhere() {
    let mut case = Case::new(Space::Store, Key::Text(0), &[(0, PUT), (1, Act::Delete), (0, Act::Touch(0))]);
    assert_eq!(case.judge([None, None]), None);
    assert_eq!(case.judge_both(3, Content::Text(0)), Some(Invariant::S33), "a touch does not make it newer");
    case.record.deaths.push((1, 2_001 * MS, true));
    assert_eq!(case.judge_both(3, Content::Text(0)), None);
    assert_eq!(case.judge([Some((3, Content::Text(0))), None]), Some(Invariant::L10));
}

#[test]
fn a_flushed_value_stays_nowhere() {
    let mut case = Case::new(Space::Store, Key::Text(0), &[(0, PUT)]);
    case.record.flushes.push(Flush { region: 1, space: Space::Store, at: 2_000 * MS, mark: version(2).hlc });
    assert_eq!((case.judge([None, None]), case.judge_both(1, Content::Text(0))), (None, Some(Invariant::S33)));
}

#[test]
fn each_edit_counts_once_and_runs_are_bounded() {
    let mut case = Case::new(Space::Store, Key::Counter(0), &[(0, Act::Increment), (1, Act::Increment)]);
    let verdicts = [1, 2, 3].map(|count| case.judge_both(2, Content::Count(count)));
    assert_eq!(verdicts, [Some(Invariant::S34), None, Some(Invariant::S34)]);
    (case.record.processes, case.record.counter_runs) = (2, 3);
    assert_eq!(case.judge_both(2, Content::Count(2)), Some(Invariant::S34));
    let mut case = Case::new(Space::Store, Key::Set(0), &[(0, Act::Include), (1, Act::Include), (1, Act::Exclude(0))]);
    let sets: [&[u32]; 4] = [&[1], &[0, 1], &[], &[1, 9]];
    let verdicts = sets.map(|members| case.judge_both(3, Content::Members(members.iter().copied().collect())));
    assert_eq!(verdicts, [None, Some(Invariant::S34), Some(Invariant::S34), Some(Invariant::S34)]);
}

#[test]
fn no_reply_waits_and_nothing_private_crosses() {
    let mut case = Case::new(Space::Pages, Key::Text(0), &[(0, PUT)]);
    assert_eq!(case.judge([Some((1, Content::Text(0))), None]), None);
    assert_eq!(case.judge_both(1, Content::Text(0)), Some(Invariant::S35));
    case.record.attempts[0].answered = Some((1_030 * MS, Status::Ok));
    assert_eq!(case.judge([None, None]), Some(Invariant::S35));
    let mut traffic = Traffic::new(&case.regions, AMPLE_MEMORY);
    let frames = [Space::Pages, Space::Local].map(|space| key_name(space, Key::Text(0)).into_bytes());
    let verdicts = frames.map(|frame| traffic.on_frame(7, (0, 1), &frame).is_some());
    assert_eq!((verdicts, traffic.last_key_at()), ([false, true], 7));
    assert!(traffic.on_frame(8, (0, 1), &value_of(0, 16)).is_some());
}

#[test]
fn a_value_crosses_once_and_never_returns() {
    let mut traffic = Traffic::new(&Case::new(Space::Cache, Key::Text(0), &[(0, PUT)]).regions, AMPLE_MEMORY);
    let verdicts = [(0, 1), (0, 1), (1, 0)].map(|way| traffic.on_frame(0, way, &value_of(0, 16)).is_some());
    assert_eq!(verdicts, [false, true, true]);
}

#[test]
fn the_lag_covers_the_writes_since_a_cut_began() {
    let case = Case::new(Space::Cache, Key::Text(0), &[(0, PUT)]);
    let is_refused = |from_ms: u64, lag_ms| {
        let namespaces = vec![LinkedNamespaceStatus { name: "cache".to_owned(), lag_ms, ..Default::default() }];
        let status = RegionStatus { lag_ms, namespaces, ..RegionStatus::default() };
        lag::check(&case.record, &case.regions, 0, from_ms * MS..9_000 * MS, &status).is_some()
    };
    assert_eq!([is_refused(0, 8_000), is_refused(0, 7_000), is_refused(1_500, 0)], [false, true, false]);
}

#[test]
fn an_expired_write_replaces_an_older_value_unless_it_preceded_the_link() {
    let mut case = Case::new(Space::Pages, Key::Text(0), &[(0, PUT), (1, Act::Put { size: 16, ttl_ms: 1 })]);
    case.regions.pages_send = meshwork_core::namespace::SendMode::Invalidations;
    // Each request takes a second, so the expired entry is dropped before the final reads.
    (0..70).for_each(|_| _ = case.request(1, Act::Get));
    case.record.final_from = case.record.attempts.len();
    assert_eq!(case.judge([Some((1, Content::Text(0))), None]), Some(Invariant::L10));
    case.record.attempts[1].is_linked = false;
    assert_eq!(case.judge([Some((1, Content::Text(0))), None]), None);
}
