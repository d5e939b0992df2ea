//! `region invite` and `region accept`. All meshes have the same cluster name.

use crate::support::{
    command::{CommandOutput, finish_with},
    mesh::{CertFiles, Mesh, Plan},
    regions::{control, crosses, db1, operate, plan, redis, start, wait_in_sync},
    wait::LIMIT,
};
use meshwork_admin::manage::invitations::{decode, encode};
use meshwork_core::{
    namespace::{Eviction, Namespace},
    wire::control::{ClientControl, ControlReply},
};
use meshwork_transport::region::invitation::{Invitation, TTL_MAX, Terms};
use meshwork_transport::{Identity, TlsFiles};

fn invite(mesh: &Mesh, arguments: &str) -> String {
    operate(mesh, &format!("region invite {arguments}")).done().out.trim().to_owned()
}

fn accept(mesh: &Mesh, arguments: &str) -> CommandOutput {
    operate(mesh, &format!("region accept {arguments}"))
}

/// The regions and namespaces of a mesh.
fn state(mesh: &Mesh) -> [ControlReply; 2] {
    [ClientControl::RegionList, ClientControl::NamespaceList].map(|request| control(mesh, &request).unwrap())
}

fn namespace(mesh: &Mesh, name: &str) -> Namespace {
    let [_, ControlReply::Namespaces(all)] = state(mesh) else { panic!("no list") };
    all.into_iter().find(|namespace| namespace.name == name).expect("the namespace")
}

fn identity(files: &CertFiles) -> Identity {
    Identity::load(&TlsFiles::new(&files.ca, &files.cert, &files.key)).unwrap()
}

#[test]
fn two_commands_link_two_meshes_and_every_node_knows_the_invitation_as_used() {
    let [mut eu, us, ap] = start([plan(3, 2), plan(1, 1), plan(1, 1)]);
    let sessions =
        Namespace { eviction: Eviction::None, ttl_max: Some(60_000), value_max: 4096, ..Namespace::new("sessions") };
    control(&eu, &ClientControl::NamespaceCreate(Box::new(sessions.clone()))).unwrap();
    let line = "us --as eu --namespaces default,sessions,db1";
    let at_each: Vec<_> =
        eu.nodes.iter().map(|it| invite(&eu, &format!("{line} --advertise {}", it.address))).collect();
    let before = [&eu, &us].map(state);
    for invitation in &at_each {
        assert_eq!(accept(&us, &format!("{invitation} --dry-run -o json")).done().json()["changed"], false);
    }
    assert_eq!([&eu, &us].map(state), before);

    let command = us.command(&us.seeds(), &us.admin, &["region", "accept", "--deadline", "20s"]);
    let (head, tail) = at_each[2].split_at(72);
    finish_with(command, format!("{head}\r\n{tail}\n").as_bytes(), LIMIT).done().says(&["sessions is created"]);
    wait_in_sync(&eu, "us");
    wait_in_sync(&us, "eu");
    crosses(&mut redis(&eu, 0), &mut redis(&us, 0), "a", "from-eu");
    crosses(&mut db1(&us, 0), &mut db1(&eu, 1), "b", "from-us");
    let shared = |it: Namespace| (it.eviction, it.ttl_max, it.value_max);
    assert_eq!(shared(namespace(&us, "sessions")), shared(sessions));

    let before = [&eu, &us, &ap].map(state);
    for invitation in &at_each {
        accept(&us, invitation).ended(5).says(&["used already"]);
        accept(&ap, invitation).ended(5).says(&["used already"]);
    }
    assert_eq!([&eu, &us, &ap].map(state), before);

    // A third region joins from a file, while the first seed is down.
    let file = ap.home().join("invitation");
    std::fs::write(&file, invite(&eu, &format!("ap --namespaces default --advertise {}", eu.seeds()))).unwrap();
    eu.kill(0);
    accept(&ap, &format!("{} --name europe", file.display())).done();
    crosses(&mut redis(&ap, 0), &mut redis(&eu, 1), "c", "from-ap");
    assert_eq!(namespace(&eu, "default").regions.clone(), ["ap", "us"]);
}

#[test]
fn accept_keeps_a_namespace_closed_and_durable_or_refuses() {
    let with_disk = || Plan { kept: true, ..plan(1, 1) };
    let [eu, us, diskless] = start([with_disk(), with_disk(), plan(1, 1)]);
    operate(&eu, "namespace create cards --ack log --eviction none --readers audit --writers shop").done();
    operate(&eu, "namespace set default --eviction none --readers shop").done();
    let invitation = invite(&eu, "us --as eu -n cards,default,db2");
    let before = [&eu, &us, &diskless].map(state);
    accept(&diskless, &invitation).ended(5).says(&["cards is on disk in eu", "data_dir"]);
    accept(&us, &invitation).ended(5).says(&["every client here could read default", "--readers"]);
    assert_eq!([&eu, &us, &diskless].map(state), before);

    operate(&us, "namespace set default --readers shop-us").done();
    operate(&us, "namespace create own --writers shop-us").done();
    accept(&us, &invite(&eu, "us --as eu -n own")).ended(5).says(&["every client in eu could write own"]);
    accept(&us, &invitation).done();
    let kept = |it: Namespace| (it.eviction.name(), it.ack, it.readers, it.writers);
    assert_eq!(kept(namespace(&us, "cards")), kept(namespace(&eu, "cards")));
    for mesh in [&eu, &us] {
        assert_eq!(kept(namespace(mesh, "db2")), kept(namespace(&eu, "default")), "a new database is like the first");
    }
    us.cli(&["get", "k", "-n", "cards"]).ended(5);
}

#[test]
fn a_wrong_damaged_or_expired_invitation_changes_nothing() {
    let [eu, us, ap] = start([plan(1, 1), plan(1, 1), plan(1, 1)]);
    let before = [&eu, &us, &ap].map(state);
    let good = invite(&eu, "us -n sessions");
    assert!(operate(&eu, "region invite us -n a --dry-run -o json").done().json()["invitation"].is_null());
    operate(&eu, "region invite us -n a --ttl 25h").ended(2).says(&["24 hours"]);
    eu.cli(&["region", "invite", "us", "-n", "a"]).ended(5).says(&["role admin"]);
    us.cli(&["region", "accept", &good]).ended(5).says(&["role admin"]);
    accept(&eu, &good).ended(2).says(&["this mesh has made"]);
    accept(&us, &good[..good.len() - 4]).ended(2).says(&["damaged"]);
    accept(&us, &invite(&eu, "us -n a --ttl 1ms")).ended(5).says(&["expired at"]);
    accept(&us, &invite(&eu, &format!("us -n a --advertise {}", ap.seeds()))).ended(1).says(&["no node of that mesh"]);
    for mistyped in [&good[1..], &format!("extra {good}")] {
        assert!(!accept(&us, mistyped).ended(2).err.contains(&good[100..140]));
    }

    let terms = decode(&good).unwrap().terms().clone();
    let signed = |terms: &Terms, files| encode(&Invitation::sign(terms.clone(), &identity(files)).unwrap());
    accept(&us, &signed(&terms, &eu.client)).ended(5).says(&["role client"]);
    accept(&us, &signed(&terms, &us.admin)).ended(5).says(&["unknown authority"]);
    let long = Terms { expires: terms.expires + TTL_MAX, ..terms };
    accept(&us, &signed(&long, &eu.admin)).ended(5).says(&["24 hours"]);

    // Another namespace, with a correct checksum.
    let mut bytes = decode(&good).unwrap().to_bytes();
    let name = bytes.windows(8).position(|word| word == b"sessions").unwrap();
    bytes[name] = b'c';
    let (content, checksum) = bytes.split_last_chunk_mut::<8>().unwrap();
    checksum.copy_from_slice(&blake3::hash(content).as_bytes()[..8]);
    accept(&us, &encode(&Invitation::from_bytes(&bytes).unwrap())).ended(5).says(&["changed after it was signed"]);
    assert_eq!([&eu, &us, &ap].map(state), before);

    // Both inviting meshes propose their cluster name.
    operate(&us, "namespace create sessions --ttl-max 1h").done();
    accept(&us, &good).done().says(&["another ttl_max"]);
    eu.nodes[0].says(&["an invitation was accepted", "sessions"]);
    accept(&us, &invite(&ap, "us -n a")).ended(5).says(&["--name"]);
    operate(&eu, "region invite us -n a").ended(5).says(&["linked already"]);

    operate(&eu, "region remove us --accept-data-loss").done();
    accept(&ap, &good).ended(5).says(&["used already"]);
    assert_eq!(state(&ap), before[2]);
    operate(&eu, "region invite us -n a").ended(5).says(&["sessions still names"]);
    accept(&ap, &invite(&eu, "us -n sessions")).done().says(&["has removed a region us before"]);
    wait_in_sync(&eu, "us");
}

#[test]
fn accept_can_be_repeated_after_a_lost_answer() {
    use crate::support::{regions::region, wait::run};
    use meshwork_transport::{Endpoint, TransportOptions, region::invitation::Acceptance};

    let [eu, us] = start([plan(1, 1), plan(1, 1)]);
    let invitation = invite(&eu, "us --as eu -n default");
    run("the first attempt", async {
        let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into(), &identity(&us.admin), TransportOptions::default());
        let request = Acceptance { region: region("ignored", &us), dry_run: false, question: None };
        endpoint.unwrap().present(eu.nodes[0].address, &decode(&invitation).unwrap(), &request, LIMIT).await.unwrap()
    });
    assert_eq!(namespace(&eu, "default").regions.clone(), ["us"]);
    accept(&us, &invitation).done();
    crosses(&mut redis(&eu, 0), &mut redis(&us, 0), "a", "from-eu");
}
