//! The join laws of the mesh settings, and the permanence of revocations.

use super::*;
use crate::{id::ActorId, rng::Rng, version::Hlc};

fn at(ms: u64) -> Version {
    Version { hlc: Hlc::at(Wall(ms)), actor: ActorId(1) }
}

fn tokens(add: Option<u8>, end: &[u8], overlap_ms: u64) -> SettingsChange {
    let grant = Grant { name: "app".to_owned(), rights: "data".to_owned(), ports: [TokenPort::Redis].into() };
    let (add, end) = (add.map(|id| ([id; 32], grant)), end.iter().map(|id| [*id; 32]).collect());
    SettingsChange::Tokens { add, end, overlap_ms }
}

fn joined(one: &MeshSettings, other: &MeshSettings) -> MeshSettings {
    let mut joined = one.clone();
    joined.join(other);
    joined
}

fn drawn(rng: &mut Rng) -> MeshSettings {
    let defaults = MeshDefaults::fitting(rng.next() % (128 << 20));
    let mut below = |most: u8| u8::try_from(rng.next() % u64::from(most)).unwrap();
    let mut settings = match below(2) {
        0 => MeshSettings::default(),
        _ => MeshSettings::founded(defaults, below(2) == 0, (below(2) == 0).then(|| "db0".to_owned())),
    };
    for _ in 0..below(8) {
        let change = match below(6) {
            0 => tokens(Some(below(4)), &[], 0),
            1 => tokens(Some(below(4)), &[below(4)], below(3).into()),
            2 => SettingsChange::Database(below(2).into(), (below(3) > 0).then(|| below(2).to_string())),
            3 => SettingsChange::Revoke(vec![Revocation::Key(certificate(below(2), "a", 0))]),
            4 => SettingsChange::Revoke(vec![Revocation::Holder("node/a".to_owned(), Wall(below(3).into()))]),
            _ => SettingsChange::Host(below(2).to_string(), below(2) == 0),
        };
        let _ = settings.change(change, at(below(4).into()));
        settings.expire(Wall(below(4).into()));
    }
    for _ in 0..below(2) * below(12) {
        settings.certificates.set_of_node(NodeId(1), certificate(below(3), "a", 0));
    }
    settings
}

#[test]
fn the_join_is_commutative_associative_and_idempotent() {
    let mut rng = Rng::new(1);
    for _ in 0..2_000 {
        let [a, b, c] = [(); 3].map(|()| drawn(&mut rng));
        assert_eq!(joined(&a, &b), joined(&b, &a));
        assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
        assert_eq!(joined(&a, &a), a);
        assert!(joined(&a, &b).includes(&b));
        let mut changed = joined(&a, &b);
        changed.certificates.copy_nodes_of(&a.certificates);
        assert_eq!(a.includes(&b), changed == a);
        assert_eq!(rmp_serde::from_slice::<MeshSettings>(&rmp_serde::to_vec_named(&a).unwrap()).unwrap(), a);
    }
}

#[test]
fn no_later_change_and_no_older_state_revives_a_token() {
    let mut settings = MeshSettings::default();
    settings.change(tokens(Some(1), &[], 0), at(10)).unwrap();
    let before = settings.clone();
    settings.change(tokens(Some(2), &[1], 100), at(20)).unwrap();
    settings.change(tokens(Some(3), &[1, 2], 500), at(30)).unwrap();
    settings.expire(Wall(119));
    assert_eq!((settings.grants().len(), settings.next_end()), (3, Some(Wall(120))));
    settings.expire(Wall(120));
    settings.join(&before);
    assert!(settings.is_revoked(&[1; 32]) && !settings.grants().contains_key(&[1; 32]));
    assert!(!settings.is_revoked(&[2; 32]));
    assert!(settings.change(tokens(Some(1), &[], 0), at(200)).unwrap_err().contains("permanent"));
}

#[test]
fn the_map_of_the_mesh_takes_precedence_over_the_configuration() {
    let (mut settings, configured) = (MeshSettings::default(), ["a".to_owned(), "b".to_owned()]);
    settings.change(SettingsChange::Database(1, Some("c".to_owned())), at(20)).unwrap();
    settings.change(SettingsChange::Database(17, Some("d".to_owned())), at(20)).unwrap();
    let all = settings.databases(&configured);
    assert_eq!(
        (&all[..3], &all[16..]),
        (&["a", "c", "db2"].map(String::from)[..], &["db16", "d"].map(String::from)[..])
    );
    let before = settings.clone();
    [1, 17].into_iter().for_each(|number| settings.change(SettingsChange::Database(number, None), at(10)).unwrap());
    let all = joined(&before, &settings).databases(&configured);
    assert_eq!((all.len(), all[1].as_str()), (16, "b"), "a change from a slower clock holds");
}

#[test]
fn the_default_value_size_follows_the_memory_of_a_shard() {
    for (memory, most) in [(4, 1), (16, 2), (63, 4), (64, 8), (1 << 20, 8)] {
        assert_eq!(MeshDefaults::fitting(memory << 20).value_max, most << 20, "{memory} MiB");
    }
}

fn certificate(key: u8, name: &str, issued: u64) -> Certificate {
    Certificate { key: [key; 32], holder: format!("node/{name}"), issued: Wall(issued) }
}

#[test]
fn settings_without_certificates_have_the_fields_of_0_1_4() {
    let settings = MeshSettings::founded(MeshDefaults::fitting(1 << 30), true, None);
    let array_of_eight = 0x98;
    assert_eq!(rmp_serde::to_vec(&settings).unwrap()[0], array_of_eight);
}

#[test]
fn a_removal_revokes_only_the_certificates_that_no_other_node_needs() {
    let [unknown, earlier, last, successor] = [1, 2, 3, 4].map(|key| certificate(key, "a", u64::from(key) * 1000));
    let (shared, other) = (certificate(5, "*", 1000), certificate(6, "b", 1000));
    let all = [&unknown, &earlier, &last, &successor, &shared, &other];
    let revoked = |own: &[&Certificate], name: &str, of_remaining: Option<&Certificate>| {
        let mut known = Certificates::default();
        own.iter().for_each(|it| known.set_of_node(NodeId(1), (*it).clone()));
        of_remaining.into_iter().for_each(|it| known.set_of_node(NodeId(2), it.clone()));
        let revocations = known.at_removal((NodeId(1), "a"), &[(NodeId(2), name)], Wall(4_500));
        revocations.into_iter().for_each(|it| known.revoke(it, Wall(4_500)));
        Vec::from_iter(all.into_iter().filter(|it| known.is_revoked(it)).map(|it| it.key[0]))
    };
    assert_eq!(revoked(&[&shared, &earlier, &last], "b", Some(&other)), [1, 2, 3]);
    assert_eq!(revoked(&[], "b", Some(&other)), [1, 2, 3], "it has died before it recorded one");
    assert_eq!(revoked(&[&shared], "b", Some(&other)), [0; 0], "a later node may use a wildcard");
    assert_eq!(revoked(&[&earlier, &last], "a", Some(&last)), [2], "the machine has an empty disk");
    assert_eq!(revoked(&[&last], "a", None), [0; 0], "its new id has recorded none yet");
    assert_eq!(revoked(&[&last], "a", Some(&unknown)), [3], "its successor has an older certificate");
}
