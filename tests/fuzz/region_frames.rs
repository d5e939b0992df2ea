//! The frames between regions, and the lists inside them. A decoded frame or item must survive encoding.

use bytes::BytesMut;
use meshwork_core::{
    id::{ActorId, KeyHash, NamespaceId},
    region::RegionId,
    time::Wall,
    value::{Body, Entry, Hlc, Version},
    wire::region::{BatchItem, Beat, Confirmation, FetchedItem, ImportForm, Listed, RegionFrame},
};

fn list_of<'a, T: Listed<'a>>(items: &[T]) -> BytesMut {
    let mut list = BytesMut::new();
    items.iter().for_each(|item| item.push_to(&mut list));
    list
}

fn batch_of(items: &[BatchItem<'_>]) -> BytesMut {
    let mut batch = BytesMut::new();
    items.iter().for_each(|item| item.push_to(&mut batch));
    batch
}

pub(crate) fn check(input: &[u8]) {
    // The backlog's lists travel between the shards of one region.
    let confirmations: Vec<_> = Confirmation::each(input).collect();
    assert!(Confirmation::each(&list_of(&confirmations)).eq(confirmations));
    let fetched: Vec<_> = FetchedItem::each(input).collect();
    assert!(FetchedItem::each(&list_of(&fetched)).eq(fetched.iter().copied()));

    let Some(frame) = RegionFrame::decode(input) else { return };
    assert_eq!(RegionFrame::decode(&frame.encode()), Some(frame));
    match frame {
        RegionFrame::Heartbeat { namespaces, .. } | RegionFrame::HeartbeatAnswer { namespaces, .. } => {
            let beats: Vec<_> = Beat::each(namespaces).collect();
            assert!(Beat::each(&list_of(&beats)).eq(beats));
        }
        RegionFrame::Batch { items, .. } => {
            let items: Vec<_> = BatchItem::each(items).collect();
            assert_eq!(BatchItem::each(&batch_of(&items)).collect::<Vec<_>>(), items);
        }
        _ => {}
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (id, hlc, wall, namespace) = (7, Hlc(1 << 56), Wall(1 << 40), NamespaceId::of("default"));
    let version = Version { hlc, actor: ActorId(3) };
    let item = |form, body| {
        let entry = Entry { version, expires_at: Some(wall), hold_until: None, body };
        BatchItem { form, key: b"key", entry, is_lone: false }
    };
    let items = [item(ImportForm::Entry, Body::Value(b"value")), item(ImportForm::Invalidation, Body::Tombstone)];
    let namespaces = &list_of(&[Beat {
        namespace,
        flushed: hlc,
        flush_known: hlc,
        resync: hlc,
        purge: hlc,
        flushes: Some(Default::default()),
        has_merge_rules: true,
        is_filling: false,
        settings: Some(Default::default()),
    }]);
    let (region, items) = (RegionId(1), &batch_of(&items));
    let seeds = [
        list_of(&[Confirmation { hash: KeyHash(9), version, is_purged: false }]),
        list_of(&[FetchedItem { region, namespace, key: b"key", version, expires_at: None, since: wall }]),
        RegionFrame::Heartbeat { id, founded: hlc, namespaces }.encode(),
        RegionFrame::HeartbeatAnswer { id, wall, is_outdated: false, namespaces }
            .encode(),
        RegionFrame::Fragment { id, total: 9, offset: 4, bytes: b"value" }.encode(),
        RegionFrame::Verdicts { id, wall, verdicts: &[1, 2], causes: &[0] }.encode(),
        RegionFrame::Pull(b"nested").encode(),
        RegionFrame::Batch { id, founded: hlc, echo: wall, namespace, items, mark: hlc }.encode(),
    ];
    seeds.into_iter().map(Vec::from).collect()
}
