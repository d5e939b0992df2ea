//! Wrong, stepped and frozen machine clocks: the mesh keeps serving, with one time (control/README.md, "The time of the
//! mesh").

use super::cases;
use crate::{
    config::NodeConfig,
    id::NodeId,
    outbox::NodeEvent,
    testing::control_rig::{ControlRig, Index},
    value::Hlc,
    view::Fence,
};
use std::time::Duration;

const HOUR: i64 = 3_600_000;
const MINUTE: i64 = 60_000;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Starts `count` nodes with these walls, and waits until all serve.
fn mesh(rig: &mut ControlRig, walls: &[i64]) -> Vec<Index> {
    let mut nodes = Vec::new();
    for (number, wall) in (1..).zip(walls) {
        let mut config = rig.config(number);
        config.cluster.bootstrap_expect = u16::try_from(walls.len()).unwrap();
        (config.disk, config.seeds) = (true, if walls.len() == 1 { Vec::new() } else { config.seeds });
        nodes.push(rig.start_off_by(config, *wall));
    }
    assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &nodes)).is_some(), "{:?}", rig.status(nodes[0]).state);
    nodes
}

fn all_serve(rig: &ControlRig, nodes: &[Index]) -> bool {
    nodes.iter().all(|node| rig.view(*node).fence.is_none() && rig.view(*node).ring.is_some())
}

/// The time of a node against the true one, milliseconds.
fn off(rig: &ControlRig, node: Index) -> i64 {
    i64::try_from(rig.wall(node).0).unwrap() - i64::try_from(rig.true_wall().0).unwrap()
}

/// Runs for so long. All nodes must serve, and no node's time may go back.
fn run_serving(rig: &mut ControlRig, nodes: &[Index], time: Duration) {
    let end = rig.now() + time;
    let mut last = vec![0; nodes.len()];
    while rig.now() < end {
        rig.run(Duration::from_millis(50));
        assert!(all_serve(rig, nodes), "{:?}", nodes.iter().map(|node| rig.view(*node).fence).collect::<Vec<_>>());
        for (last, node) in last.iter_mut().zip(nodes) {
            assert!(rig.wall(*node).0 >= *last, "time fell");
            *last = rig.wall(*node).0;
        }
    }
}

fn spread(rig: &ControlRig, nodes: &[Index]) -> i64 {
    let off: Vec<i64> = nodes.iter().map(|node| off(rig, *node)).collect();
    off.iter().max().unwrap() - off.iter().min().unwrap()
}

#[test]
fn all_walls_step_together_and_nobody_stops_serving() {
    for count in cases(vec![1, 3], vec![1, 2, 3, 5]) {
        for (step, after_a_second, after_ten_minutes) in [
            (600_000, 600_000, 600_000),
            // Backward by a hundredth: a TTL of a minute lasts 0.6 s longer.
            (-1_000, -20, -1_000),
            (-600_000, -20, -6_000),
        ] {
            let mut rig = ControlRig::new(count);
            let nodes = mesh(&mut rig, &vec![0; usize::try_from(count).unwrap()]);
            run_serving(&mut rig, &nodes, seconds(3));
            nodes.iter().for_each(|node| rig.jump_wall(*node, step));
            run_serving(&mut rig, &nodes, seconds(2));
            let near = |rig: &ControlRig, wanted: i64| {
                assert!((off(rig, nodes[0]) - wanted).abs() <= 40, "{count} nodes, {step}: {}", off(rig, nodes[0]));
                assert!(spread(rig, &nodes) <= 40, "{count} nodes, {step}: {}", spread(rig, &nodes));
            };
            near(&rig, after_a_second);
            run_serving(&mut rig, &nodes, seconds(600));
            near(&rig, after_ten_minutes);
        }
    }
}

#[test]
fn one_wrong_clock_of_three_changes_nothing_and_is_reported() {
    for wrong in [HOUR, -HOUR, 5 * MINUTE, 800] {
        // It starts so, or comes to it.
        for later in [false, true] {
            let mut rig = ControlRig::new(2);
            let nodes = mesh(&mut rig, &[if later { 0 } else { wrong }, 0, 0]);
            rig.jump_wall(nodes[0], if later { wrong } else { 0 });
            run_serving(&mut rig, &nodes, seconds(100));
            assert!(nodes.iter().all(|node| off(&rig, *node).abs() <= 40), "{wrong}, {later}");
            for asked in &nodes {
                let members = rig.status(*asked).members;
                let told: Vec<i64> = members.iter().map(|member| member.clock_wrong_by_ms.unwrap()).collect();
                assert!((told[0] - wrong).abs() <= 40 && told[1..].iter().all(|it| it.abs() <= 40), "{told:?}");
            }
            rig.jump_wall(nodes[0], -wrong);
            run_serving(&mut rig, &nodes, seconds(10));
            assert!(rig.status(nodes[1]).members[0].clock_wrong_by_ms.unwrap().abs() <= 40);
        }
    }
}

#[test]
fn a_wrong_clock_counts_once_however_often_its_node_starts() {
    let mut rig = ControlRig::new(2);
    let nodes = mesh(&mut rig, &[0, 0, HOUR]);
    let mut wrong = nodes[2];
    for life in 1..=4 {
        rig.kill(wrong);
        let config = NodeConfig { node: NodeId(life), ..rig.config(3) };
        wrong = rig.start_off_by(config, HOUR);
        run_serving(&mut rig, &nodes[..2], Duration::from_millis(300));
    }
    run_serving(&mut rig, &nodes[..2], seconds(5));
    assert!([nodes[0], nodes[1], wrong].iter().all(|node| off(&rig, *node).abs() <= 40));
}

#[test]
fn of_two_nodes_one_returns_with_a_wrong_clock_and_follows_the_other() {
    for wrong in [HOUR, -HOUR] {
        let mut rig = ControlRig::new(3);
        let nodes = mesh(&mut rig, &[0, 0]);
        run_serving(&mut rig, &nodes, seconds(5));
        rig.kill(nodes[1]);
        rig.run(seconds(20));
        let config = rig.config_from_disk(nodes[1]);
        let again = rig.start_off_by(config, wrong);
        let nodes = [nodes[0], again];
        assert!(rig.run_until(seconds(2), |rig| all_serve(rig, &nodes)).is_some(), "{:?}", rig.view(again).fence);
        run_serving(&mut rig, &nodes, seconds(60));
        assert!(nodes.iter().all(|node| off(&rig, *node).abs() <= 40), "{wrong}");
    }
}

#[test]
fn two_nodes_that_start_an_hour_apart_come_to_one_time() {
    let mut rig = ControlRig::new(4);
    let nodes = mesh(&mut rig, &[0, HOUR]);
    run_serving(&mut rig, &nodes, seconds(20));
    assert!(spread(&rig, &nodes) <= 40);
}

#[test]
fn a_wall_that_stands_still_is_left_behind() {
    for count in [1, 2, 3] {
        let mut rig = ControlRig::new(5);
        let nodes = mesh(&mut rig, &vec![0; count]);
        for _ in 0..600 {
            rig.jump_wall(nodes[0], -100);
            run_serving(&mut rig, &nodes, Duration::from_millis(100));
        }
        // Alone it has no better clock than its own, and loses a hundredth.
        assert!(off(&rig, nodes[0]).abs() <= if count == 1 { 620 } else { 240 }, "{count}: {}", off(&rig, nodes[0]));
        assert!(spread(&rig, &nodes) <= 40);
    }
}

#[test]
fn a_node_that_ran_alone_with_a_wrong_clock_waits_for_the_others_or_is_restarted() {
    for restarts in [false, true] {
        let mut rig = ControlRig::new(6);
        let nodes = mesh(&mut rig, &[0, 0, 0]);
        run_serving(&mut rig, &nodes, seconds(5));
        rig.kill(nodes[2]);
        rig.cut(nodes[0], 3);
        rig.cut(nodes[1], 3);
        let config = rig.config_from_disk(nodes[2]);
        let apart = rig.start_off_by(config, 2 * MINUTE);
        assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &[apart])).is_some(), "it serves those who reach it");
        assert!((off(&rig, apart) - 2 * MINUTE).abs() <= 40 && rig.view(apart).time_is_guess);
        rig.heal();
        let fenced = |rig: &ControlRig| matches!(rig.view(apart).fence, Some(Fence::ClockOffset(_)));
        assert!(rig.run_until(seconds(60), fenced).is_some());
        let reports =
            |rig: &ControlRig| rig.events(apart).iter().filter(|it| matches!(it, NodeEvent::Fenced(_))).count();
        let before = reports(&rig);
        run_serving(&mut rig, &nodes[..2], seconds(30));
        assert!(fenced(&rig) && reports(&rig) == before, "it says so once a minute: {:?}", rig.events(apart));
        assert!(rig.view(apart).time_is_guess, "the peers have another time");
        let last = if restarts {
            rig.kill(apart);
            let config = rig.config_from_disk(apart);
            rig.start_off_by(config, 2 * MINUTE)
        } else {
            apart
        };
        let nodes = [nodes[0], nodes[1], last];
        let most = if restarts { 3 } else { 95 };
        assert!(rig.run_until(seconds(most), |rig| all_serve(rig, &nodes)).is_some(), "{:?}", rig.view(last).fence);
        run_serving(&mut rig, &nodes, seconds(10));
        assert!(off(&rig, last) <= 240, "{}", off(&rig, last));
        assert!(nodes.iter().all(|node| !rig.view(*node).time_is_guess));
    }
}

#[test]
fn a_killed_node_stamps_again_as_soon_as_a_peer_answers() {
    let mut rig = ControlRig::new(7);
    let nodes = mesh(&mut rig, &[0, 0, 0]);
    run_serving(&mut rig, &nodes, seconds(30));
    rig.kill(nodes[2]);
    let config = rig.config_from_disk(nodes[2]);
    assert!(config.clock_floor.wall() > rig.true_wall() + seconds(6), "its bound lies ahead");
    let again = rig.start(config);
    let took = rig.run_until(seconds(60), |rig| all_serve(rig, &[again])).unwrap();
    assert!(took < seconds(1), "{took:?}");
}

#[test]
fn a_whole_mesh_that_restarts_with_clocks_set_back_does_not_go_back() {
    for (count, graceful, early) in [
        (1, false, 0),
        (1, true, 0),
        (3, false, 0),
        (3, true, 0),
        (1, false, 600_000),
        (3, false, 600_000),
        (3, false, 900),
    ] {
        let mut rig = ControlRig::new(8);
        let nodes = mesh(&mut rig, &vec![0; count]);
        run_serving(&mut rig, &nodes, seconds(30));
        // Clocks are set back while the nodes run, or after they stopped.
        nodes.iter().for_each(|node| rig.jump_wall(*node, -early));
        run_serving(&mut rig, &nodes, seconds(2));
        let stopped = rig.wall(nodes[0]);
        let configs: Vec<_> = nodes
            .iter()
            .map(|node| {
                let mut config = rig.config_from_disk(*node);
                if graceful {
                    config.clock_floor = rig.last_bound(*node);
                }
                rig.kill(*node);
                config
            })
            .collect();
        rig.run(Duration::from_millis(200));
        let walls = if early > 0 { -early } else { -600_000 };
        let nodes: Vec<Index> = configs.into_iter().map(|config| rig.start_off_by(config, walls)).collect();
        assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &nodes)).is_some());
        // If clocks were set back after a crash, the end of the earlier process is known only to three seconds.
        let most = stopped + seconds(if graceful || early > 0 { 2 } else { 4 });
        let now = rig.wall(nodes[0]);
        assert!(now >= stopped && now <= most, "{count}, {graceful}, {early}: {now:?} after {stopped:?}");
        run_serving(&mut rig, &nodes, seconds(20));
    }
}

#[test]
fn a_mesh_starts_above_its_stored_versions_after_any_step_back() {
    for (count, running) in [(1, 400), (1, 2_700), (3, 1_500), (3, 2_700)] {
        for step in [900, 2_000, 3_500, 60_000] {
            let mut rig = ControlRig::new(12);
            let nodes = mesh(&mut rig, &vec![0; count]);
            run_serving(&mut rig, &nodes, Duration::from_millis(running));
            let newest = Hlc::at(rig.wall(nodes[0]));
            let configs: Vec<_> = nodes.iter().map(|node| rig.config_from_disk(*node)).collect();
            nodes.iter().for_each(|node| rig.kill(*node));
            let nodes: Vec<Index> = configs.into_iter().map(|config| rig.start_off_by(config, -step)).collect();
            rig.restore(nodes[0], newest);
            assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &nodes)).is_some());
            let first = rig.wall(nodes[0]);
            assert!(first >= newest.wall(), "{count}, {running}, {step}: {first:?} after {newest:?}");
            rig.run(seconds(2));
            assert!(all_serve(&rig, &nodes) && spread(&rig, &nodes) <= 40, "{count}, {running}, {step}");
        }
    }
}

#[test]
fn a_node_that_has_crashed_takes_the_time_only_after_its_earlier_versions() {
    let mut rig = ControlRig::new(14);
    let nodes = mesh(&mut rig, &[0; 3]);
    let config = rig.config_from_disk(nodes[2]);
    rig.kill(nodes[2]);
    let (began, again) = (rig.now(), rig.start(config));
    assert!(rig.run_until(seconds(10), |rig| rig.view(again).time.is_some()).is_some());
    assert!(rig.now().since(began) >= Duration::from_millis(250));
    assert!(spread(&rig, &[nodes[0], again]) <= 40);
}

#[test]
fn a_node_whose_store_is_far_ahead_waits_for_the_time_of_the_mesh() {
    let mut rig = ControlRig::new(13);
    let nodes = mesh(&mut rig, &[0, 0, 0]);
    rig.kill(nodes[2]);
    let mut config = rig.config_from_disk(nodes[2]);
    let newest = Hlc::at(rig.true_wall() + seconds(60));
    config.clock_floor = Hlc::at(newest.wall() + seconds(8));
    let again = rig.start(config);
    rig.restore(again, newest);
    run_serving(&mut rig, &nodes[..2], seconds(30));
    let view = rig.view(again);
    assert!(matches!(view.fence, Some(Fence::ClockOffset(_))) && view.time.is_none(), "{:?}", view.fence);
    assert!(off(&rig, nodes[0]).abs() <= 240);
    assert!(rig.run_until(seconds(40), |rig| all_serve(rig, &[again])).is_some());
    assert!(rig.wall(again) >= newest.wall() && off(&rig, nodes[0]).abs() <= 240);
}

#[test]
fn a_node_that_restarted_under_a_clock_set_back_remembers_by_how_much() {
    for later in [50, 700, 1_500, 4_000] {
        let mut rig = ControlRig::new(11);
        let nodes = mesh(&mut rig, &[0; 3]);
        run_serving(&mut rig, &nodes, seconds(10));
        nodes.iter().for_each(|node| rig.jump_wall(*node, -30_000));
        run_serving(&mut rig, &nodes, seconds(4));
        let config = rig.config_from_disk(nodes[0]);
        rig.kill(nodes[0]);
        let again = rig.start_off_by(config, -30_000);
        assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &[again])).is_some());
        rig.run(Duration::from_millis(later));
        let stopped = rig.wall(again);
        let nodes = [again, nodes[1], nodes[2]];
        let configs: Vec<_> = nodes.iter().map(|node| rig.config_from_disk(*node)).collect();
        nodes.iter().for_each(|node| rig.kill(*node));
        let nodes: Vec<Index> = configs.into_iter().map(|config| rig.start_off_by(config, -30_000)).collect();
        assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &nodes)).is_some());
        for node in nodes {
            // The bound counts in steps of 100 ms; stamps start above it.
            let now = rig.wall(node) + Duration::from_millis(100);
            assert!(now >= stopped && now <= stopped + seconds(2), "after {later} ms: {now:?}, it was {stopped:?}");
        }
    }
}

#[test]
fn a_clock_that_is_right_again_after_all_stopped_does_not_set_the_time_ahead() {
    for wrong in 0..4 {
        let mut rig = ControlRig::new(10);
        let nodes = mesh(&mut rig, &[0; 4]);
        run_serving(&mut rig, &nodes, seconds(3));
        rig.jump_wall(nodes[wrong], -4_000);
        run_serving(&mut rig, &nodes, seconds(3));
        let configs: Vec<_> = nodes.iter().map(|node| rig.config_from_disk(*node)).collect();
        nodes.iter().for_each(|node| rig.kill(*node));
        rig.run(seconds(30));
        let nodes: Vec<Index> = configs.into_iter().map(|config| rig.start(config)).collect();
        assert!(rig.run_until(seconds(60), |rig| all_serve(rig, &nodes)).is_some());
        assert!(
            nodes.iter().all(|node| off(&rig, *node).abs() < 700),
            "{:?}",
            nodes.iter().map(|it| off(&rig, *it)).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_disk_that_keeps_no_clock_bound_does_not_stop_a_node_that_serves() {
    let mut rig = ControlRig::new(9);
    let nodes = mesh(&mut rig, &[0, 0, 0]);
    rig.set_disk(nodes[0], false);
    run_serving(&mut rig, &nodes, seconds(30));
}

#[test]
fn a_crash_loop_does_not_push_the_bound_ahead() {
    let (mut rig, mut floor) = (ControlRig::new(10), Hlc::default());
    for _ in 0..100 {
        let mut config = rig.config(1);
        (config.clock_floor, config.seeds, config.cluster.bootstrap_expect) = (floor, Vec::new(), 1);
        let node = rig.start(config);
        rig.run(Duration::from_millis(20));
        assert!(rig.status(node).members[0].incarnation > floor, "incarnations rise");
        floor = rig.config_from_disk(node).clock_floor;
        rig.kill(node);
    }
    assert!(floor.wall() <= rig.true_wall() + seconds(11), "{floor:?}");
}
