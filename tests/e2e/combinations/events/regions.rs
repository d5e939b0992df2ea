//! The events with a second region. That mesh has one node, and the same setup as the first.
//!
//! A key is written in one region at a time, and changes its region only after both have converged. So no write
//! conflicts with another, and both regions must end with the one model.

use crate::combinations::{
    conditions::Setup,
    model::Model,
    run::{Run, wait_until_equal},
    shape::Shape,
    site::{NAMESPACE, Site},
    workload::Workload,
};
use crate::support::{
    mesh::CLUSTER,
    regions::wait_in_sync,
    wait::{LIMIT, wait_for},
};

/// Links a region that an operator has tried out and flushed, and that has got keys of its own since.
pub(super) fn link(run: &mut Run) {
    if run.far.is_none() {
        let far = Site::start(&run.plan.setup, Shape::plain(1));
        own_keys(run, &far);
        far.admin(&format!("namespace flush {NAMESPACE}")).done();
        let own = own_keys(run, &far);
        run.under_traffic(|home, _| {
            for (site, name, other) in [(&*home, "far", &far), (&far, "home", home)] {
                let (seeds, ca) = (other.seeds(), other.mesh.node.ca.display());
                site.admin(&format!("region add {name} --seeds {seeds} --ca {ca} --cluster {CLUSTER}")).done();
            }
            set_links(home, &far, true);
        });
        run.far = Some(far);
        run.workload.model.overwrite_with(own);
    }
    wait_until_in_sync(run);
    run.compare_far("after a link");
    // The keys of the first region are now edited in the second.
    let far = run.far.as_ref().expect("it is linked");
    run.workload.connect(far.ports.clone(), far.inspector.clone());
    run.workload.edit_many(40);
    wait_until_in_sync(run);
    wait_until_equal(&mut run.home, &run.workload.model, "after a link, the first region");
}

/// Both regions write and delete while the namespace is unlinked.
pub(super) fn unlink_and_relink(run: &mut Run) {
    if run.far.is_none() {
        link(run);
        run.write_at_home();
    }
    wait_until_in_sync(run);
    let far = run.far.take().expect("it is linked");
    set_links(&run.home, &far, false);
    run.workload.edit_many(60);
    let own = own_keys(run, &far);
    set_links(&run.home, &far, true);
    run.far = Some(far);
    run.workload.model.overwrite_with(own);
    wait_until_in_sync(run);
    run.compare_far("after a relink");
    wait_until_equal(&mut run.home, &run.workload.model, "after a relink, the first region");
}

/// Writes new keys in the second region, and returns their model.
fn own_keys(run: &mut Run, far: &Site) -> Model {
    let setup = Setup { has_large_collections: false, ..run.plan.setup.clone() };
    let (ports, inspector) = (far.ports.clone(), Some(far.inspector.clone()));
    let mut workload = Workload::new(run.plan.seed, run.next_workload(), &setup, ports, inspector);
    workload.fill_collections();
    workload.edit_many(30);
    workload.settle();
    workload.model
}

fn set_links(home: &Site, far: &Site, is_linked: bool) {
    for (site, other) in [(home, "far"), (far, "home")] {
        let regions = if is_linked { &format!("{other} --accept-old-data") } else { "none" };
        site.admin(&format!("namespace set {NAMESPACE} --regions {regions}")).done();
    }
}

/// Waits until all writes have crossed.
fn wait_until_in_sync(run: &mut Run) {
    run.workload.settle();
    wait_for_links(run);
    // A resync cannot offer an evicted key, so the other region has not even a ghost of it.
    if !run.workload.forget_evicted().is_empty() {
        wait_for_links(run);
    }
}

/// Waits until both regions say that they are in sync, with empty backlogs.
fn wait_for_links(run: &Run) {
    for (site, other) in [(&run.home, "far"), (run.far.as_ref().expect("it is linked"), "home")] {
        wait_in_sync(&site.mesh, other);
        wait_for(LIMIT, "`region status` to say in sync", || {
            let link = site.admin("region status -o json").json()["regions"][0].take();
            if link["state"] == "in_sync" { Ok(()) } else { Err(link.to_string()) }
        });
    }
}
