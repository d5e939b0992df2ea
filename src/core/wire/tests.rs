//! Property tests of the codec (wire/README.md). Messages round-trip, damaged frames return errors, and
//! unknown trailing fields are skipped.

use super::anti_entropy::{Exchange, FetchItem, GcItem, KeyItem, Packed, RootItem, Verdict, WatermarkItem, pack};
use super::carried_vote::{BYTES, CarriedVote};
use super::client::{Condition, Consistency, Op, Quorum, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use super::control;
use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use super::hello::{Hello, HelloReply, PROTOCOL};
use super::lease::{LeaseGrant, LeaseMessage, LeaseRequest, LeaseScope, LeaseSequence};
use super::peek::Ahead;
use super::peer::{Found, Header, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use super::pubsub::Published;
use crate::{
    id::{ActorId, ClusterId, KeyHash, NamespaceId, NodeId, PartitionId},
    namespace::Mode,
    ring::LayoutName,
    rng::Rng,
    time::Wall,
    value::{Body, Entry, Hlc, Version},
};
use bytes::BytesMut;

/// Draws messages; borrows their bytes from two buffers.
struct Draw<'a> {
    rng: &'a mut Rng,
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a> Draw<'a> {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.rng.below(from.len() as u64)).unwrap()]
    }

    /// Small numbers, large ones, and those at the edges of MessagePack's widths.
    fn number(&mut self) -> u64 {
        let edges = [0, 1, 127, 128, 255, 256, 65_535, 65_536, u64::from(u32::MAX), 1 << 32, u64::MAX];
        let (edge, any) = (self.pick(&edges), self.rng.next());
        self.pick(&[edge, any, any >> 40])
    }

    fn small(&mut self) -> u32 {
        u32::try_from(self.number() & 0xffff_ffff).unwrap()
    }

    fn version(&mut self) -> Version {
        Version { hlc: Hlc(self.number()), actor: ActorId(self.number()) }
    }

    fn time(&mut self) -> Option<Wall> {
        let at = Wall(self.number());
        self.pick(&[None, Some(at)])
    }

    fn entry(&mut self) -> Entry<'a> {
        let body = Body::Value(self.value);
        let body = self.pick(&[body, Body::Tombstone, Body::Value(&[])]);
        Entry { version: self.version(), expires_at: self.time(), hold_until: self.time(), body }
    }

    fn request(&mut self) -> Request<'a> {
        let quorums = [Quorum::Default, Quorum::Majority, Quorum::All, Quorum::Exactly(1), Quorum::Exactly(253)];
        let consistency = Consistency {
            read: self.pick(&quorums),
            write: self.pick(&quorums),
            mode: self.pick(&[None, Some(Mode::Sloppy), Some(Mode::Strict)]),
        };
        let millis = Ttl::Millis(self.number() >> 1);
        let ttl = self.pick(&[Ttl::Default, Ttl::Never, Ttl::Keep, millis]);
        // A put with the reserved version decodes as a mutation.
        let reserved = Version { hlc: Hlc(0), actor: ActorId(u64::MAX) };
        let version = Some(self.version()).filter(|version| *version != reserved).unwrap_or_default();
        let condition = self.pick(&[Condition::Always, Condition::IfAbsent, Condition::IfVersion(version)]);
        let put = Op::Put { value: self.value, ttl, condition };
        let list = Op::List { from: KeyHash(self.number()), most: self.small(), value_bytes: self.small() };
        let layout = LayoutName { epoch: self.number(), hash: self.number() };
        let vote = Op::Vote { layout, digest: self.pick(&[false, true]) };
        let mutation = Op::of_mutation(self.value, ttl);
        let op = self.pick(&[
            Op::Get,
            put,
            mutation,
            Op::Delete { condition },
            Op::Touch { ttl },
            Op::Inspect,
            list,
            vote,
            Op::Transact { step: self.value },
        ]);
        let (id, namespace) = (self.number(), NamespaceId(self.small()));
        let writes =
            matches!(op, Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } | Op::Delete { .. } | Op::Touch { .. });
        let vote = self.pick(&[None, Some(CarriedVote(&[7; BYTES]))]).filter(|_| writes);
        let deadline = Some(Wall((self.number() >> 16).max(1)));
        let options = super::RequestOptions {
            deadline: self.pick(&[None, deadline]),
            derived: self.pick(&[false, true]),
            ..Default::default()
        };
        let options = if writes {
            options
        } else {
            super::RequestOptions {
                takes_header: self.pick(&[false, true]),
                reads_pages: self.pick(&[false, true]),
                purpose: self.pick(&[
                    super::ReadPurpose::Exact,
                    super::ReadPurpose::Cache,
                    super::ReadPurpose::Check { may_miss: true },
                ]),
                ..Default::default()
            }
        };
        let options = super::RequestOptions { embedded: self.pick(&[false, true]), ..options };
        let (deadline_ms, sent) = (self.small(), self.number());
        Request { id, deadline_ms, sent, consistency, namespace, key: self.key, op, vote, options }
    }

    fn reply(&mut self) -> Reply<'a> {
        let (need, have) = (3, 2);
        let retry_after_ms = self.small();
        let statuses = [
            Status::Ok,
            Status::NotFound,
            Status::Conflict,
            Status::Unknown,
            Status::Overloaded { retry_after_ms },
            Status::Unavailable { need, have },
            Status::StaleEpoch,
            Status::ClockSkew,
            Status::TooLarge,
            Status::OutOfMemory,
            Status::NotOwner,
            Status::Denied,
            Status::WrongKind,
            Status::Unsupported,
            Status::NoSuchNamespace,
            Status::Invalid,
            Status::Timeout,
            Status::NotReady,
        ];
        let mut flag = || self.rng.below(2) == 1;
        let worth = QuorumInfo {
            acks: 3,
            fallbacks: 1,
            epoch: 0,
            sloppy: flag(),
            degraded: flag(),
            warming: flag(),
            stale: flag(),
            superseded: flag(),
            cut_off: flag(),
        };
        let worth = QuorumInfo { epoch: self.number(), ..worth };
        let version = self.version();
        let bodies = [
            ReplyBody::Empty,
            ReplyBody::Value { version, expires_at: self.time(), value: self.value },
            ReplyBody::Written { version },
            ReplyBody::Text("what was wrong, and what to do: ümläut"),
        ];
        let maybe_applied = self.rng.below(2) == 1;
        Reply { id: self.number(), status: self.pick(&statuses), maybe_applied, worth, body: self.pick(&bodies) }
    }

    fn exchange(&mut self, state: ReplicaState) -> Exchange<'a> {
        let (at, from, until, sum) = (self.number(), self.number(), self.number(), self.number());
        let (partition, copies) = (PartitionId(7), 3);
        let verdict = self.pick(&[Verdict::Equal, Verdict::Different, Verdict::Later]);
        let (items, leaves) = (self.value, self.key);
        let exchanges = [
            Exchange::Roots { hash_version: 1, at, sum, full: at % 2 == 0 },
            Exchange::RootsAre { verdict, roots: items },
            Exchange::Leaves { at, copies, partition, from, leaves },
            Exchange::Keys { copies, partition, state, from, until, leaves, watermarks: items, items },
            Exchange::Fetch { partition, items },
            Exchange::Fetched { partition },
            Exchange::Later,
            Exchange::Prepare { partition, items, horizon: None },
            Exchange::Prepared { partition, items },
            Exchange::Commit { partition, items, horizon: None },
            Exchange::Horizon,
            Exchange::HorizonIs { horizon: Hlc(77 << 40) },
            Exchange::Prepare { partition, items, horizon: Some(Hlc(77 << 40)) },
            Exchange::Commit { partition, items, horizon: Some(Hlc(77 << 40)) },
        ];
        self.pick(&exchanges)
    }

    fn peer(&mut self) -> PeerMessage<'a> {
        let (id, hlc) = (self.number(), Hlc(self.number()));
        let layout = LayoutName { epoch: self.number(), hash: self.number() };
        let header = Header { layout, hlc, deadline_ms: self.small() };
        let hash = KeyHash(self.number());
        let key = KeyRef { namespace: NamespaceId(self.small()), hash, key: self.key };
        let states = [ReplicaState::Ready, ReplicaState::Syncing, ReplicaState::SloppyOnly, ReplicaState::Fallback];
        let state = self.pick(&states);
        let refusal = self.pick(&Refusal::ALL);
        let (version, hold_until) = (self.version(), self.time());
        let superseded = Replicated::Superseded { version, hold_until, is_concurrent: version.hlc.0 % 2 == 1 };
        let outcome = self.pick(&[Replicated::Applied, superseded, Replicated::Refused(refusal)]);
        let (entry, version) = (self.entry(), self.version());
        let absent = Found::Absent { forgotten: version };
        let found = self.pick(&[
            Found::Entry(entry),
            Found::Digest { version },
            Found::Cold { version },
            absent,
            Found::Refused(refusal),
        ]);
        let node = NodeId(u128::from(self.number()) << 64 | u128::from(self.number()));
        let fallback_for = self.pick(&[None, Some(node)]);
        let (full, kind) = (self.rng.below(2) == 1, self.pick(&ReplicationKind::ALL));
        let partition = crate::id::PartitionId(u16::try_from(self.rng.below(1 << 15)).unwrap());
        let (after, last, epoch) = (self.time().map(|it| it.0), self.time().map(|it| it.0), self.number());
        let body = self.key;
        let holder = crate::transaction::TransactionId { born: Wall(self.number()), nonce: self.number() };
        let (sequence, scope) = (LeaseSequence { process: self.number(), number: id }, self.pick(&LeaseScope::ALL));
        let lease = |message| PeerMessage::Lease { scope, message };
        let messages = [
            PeerMessage::Replicate { id, header, key, entry, fallback_for, kind },
            PeerMessage::Replicated { id, hlc, state, outcome },
            PeerMessage::Read {
                id,
                header,
                key,
                full,
                decides: kind == ReplicationKind::Hint,
                is_for_write: kind != ReplicationKind::Client,
            },
            PeerMessage::ReadReply { id, hlc, state, found },
            PeerMessage::Lock { id, header, key, full, holder, lease_ms: 2_000 },
            PeerMessage::Unlock { hash, holder },
            PeerMessage::Forward { id, hash, hops: 1 + u8::from(full), request: self.request() },
            PeerMessage::ForwardReply(self.reply()),
            PeerMessage::Decided { id, epoch, version, answer: body },
            PeerMessage::Extend { id, deadline: crate::time::Wall(epoch) },
            PeerMessage::Commit { hash, frame: body },
            lease(LeaseMessage::Request(LeaseRequest { sequence, basis: epoch, shards: 3, used: b"12345678" })),
            lease(LeaseMessage::Grant(LeaseGrant { sequence, term: Some(epoch), watermark: Hlc(id) })),
            lease(LeaseMessage::Grant(LeaseGrant { sequence, term: None, watermark: Hlc(0) })),
            lease(LeaseMessage::Revoke),
            lease(LeaseMessage::Release(sequence)),
            PeerMessage::Exchange { id, header: Header { deadline_ms: 0, ..header }, exchange: self.exchange(state) },
            PeerMessage::StreamRequest { id, header, partition, after, leaves: body },
            PeerMessage::StreamChunk { id, hlc, state, epoch, partition, after, last, body },
            PeerMessage::StreamRefused { id, refusal },
            PeerMessage::Unsupported { id },
        ];
        self.pick(&messages)
    }
}

/// Runs `judge` with many drawn messages' frames: each of the three kinds in turn.
fn for_frames(rounds: u64, mut judge: impl FnMut(&[u8])) {
    let mut rng = Rng::new(24);
    for round in 0..rounds {
        let length = |rng: &mut Rng| usize::try_from(rng.below(3) * rng.below(200)).unwrap();
        let (key, value) = (vec![7; length(&mut rng)], vec![9; length(&mut rng)]);
        let mut draw = Draw { rng: &mut rng, key: &key, value: &value };
        let mut frame = BytesMut::new();
        match round % 3 {
            0 => draw.request().encode(&mut frame),
            1 => draw.reply().encode(&mut frame),
            _ => draw.peer().encode(&mut frame),
        }
        judge(&frame);
    }
}

/// Decodes a frame as whatever it says it is.
fn decode(frame: &[u8]) -> Result<(), DecodeError> {
    let (frame_type, id, mut decoder) = Decoder::start(frame)?;
    match frame_type {
        FrameType::Request => Request::decode(id, &mut decoder).map(|_| ()),
        FrameType::Reply => Reply::decode(id, &mut decoder).map(|_| ()),
        FrameType::Control => {
            let mut again = decoder.clone();
            control::decode::<control::PeerControl>(id, &mut decoder).map(|_| ())?;
            control::decode::<control::ControlReply>(id, &mut again).map(|_| ())
        }
        FrameType::Replicate
        | FrameType::Replicated
        | FrameType::Read
        | FrameType::ReadReply
        | FrameType::Forward
        | FrameType::ForwardReply
        | FrameType::Exchange
        | FrameType::StreamRequest
        | FrameType::StreamChunk
        | FrameType::Lock
        | FrameType::Unlock
        | FrameType::Pull
        | FrameType::Pulled
        | FrameType::Backlog
        | FrameType::Region
        | FrameType::Decided
        | FrameType::Commit
        | FrameType::Extend
        | FrameType::Lease
        | FrameType::Unsupported => PeerMessage::decode(frame_type, id, &mut decoder).map(|_| ()),
        FrameType::Batch => messages_of(frame).map(|_| ()),
        FrameType::Publish => Published::decode(frame).map(|_| ()),
    }
}

fn messages_of(frame: &[u8]) -> Result<Vec<PeerMessage<'_>>, DecodeError> {
    let mut batch = super::batch::BatchReader::new(&mut Decoder::start(frame)?.2)?;
    std::iter::from_fn(|| (!batch.is_empty()).then(|| batch.read())).collect()
}

#[test]
fn a_batch_has_its_messages_in_order_and_damage_does_not_panic() {
    let (mut rng, mut writer, mut packed) = (Rng::new(3), super::batch::BatchWriter::default(), 0);
    for round in 0..800usize {
        let (key, value) = (vec![1; round % 300], vec![2; if round % 50 == 0 { 70_000 } else { round }]);
        let mut draw = Draw { rng: &mut rng, key: &key, value: &value };
        let mut messages: Vec<_> = (0..round % 20).map(|_| draw.peer()).collect();
        // Most copies and reads of a turn have a short deadline, and share their layout and namespace.
        for (at, message) in messages.iter_mut().enumerate().filter(|(at, _)| at % 4 > 0) {
            if let PeerMessage::Replicate { header, key, .. } | PeerMessage::Read { header, key, .. } = message {
                (header.deadline_ms, header.layout, key.namespace) =
                    (500, LayoutName { epoch: 1, hash: 2 }, NamespaceId(u32::from(at > 9)));
            }
            if let (PeerMessage::Replicate { kind, fallback_for, .. }, 1) = (message, at % 4) {
                let form = super::region::ImportForm::of(round as u64 % 4).unwrap();
                let region = crate::region::RegionId(u32::MAX - 1);
                (*kind, *fallback_for) = (ReplicationKind::Import { region, form, is_lone: at > 9 }, None);
            }
        }
        messages.retain(|message| writer.push(message));
        packed += messages.len();
        let mut frame = BytesMut::new();
        writer.finish(&mut frame);
        assert_eq!(messages_of(&frame).as_ref(), Ok(&messages));
        let (mut seen, mut expected) = (Vec::new(), Vec::new());
        let mut ahead = super::batch::BatchReader::new(&mut Decoder::start(&frame).unwrap().2).unwrap();
        ahead.look_ahead(usize::MAX, |it| seen.push(it));
        for message in &messages {
            expected.extend(PeerMessage::place(&super::peer::framed(message)));
        }
        assert_eq!(seen, expected);
        for _ in 0..20 {
            let at = usize::try_from(rng.below(frame.len() as u64)).unwrap();
            frame[at] = rng.next().to_le_bytes()[0] % 12;
            let _ = messages_of(&frame);
        }
    }
    assert!(packed > 3_000, "{packed}");
}

#[test]
fn a_batch_of_a_client_has_the_requests_and_replies_of_their_own_frames() {
    use super::batch::{BatchReader, BatchWriter};
    let (mut rng, mut writer, mut packed) = (Rng::new(4), BatchWriter::default(), [0; 2]);
    for round in 0..4_000usize {
        let (key, value) = (vec![1; round % 300], vec![2; if round % 50 == 0 { 70_000 } else { round % 700 }]);
        let mut draw = Draw { rng: &mut rng, key: &key, value: &value };
        let (request, reply, mut frame) = (draw.request(), draw.reply(), BytesMut::new());
        let reply = if round % 2 == 0 { Reply { status: Status::Ok, maybe_applied: false, ..reply } } else { reply };
        let is_packed = [writer.push_request(request.id, &request), writer.push_reply(&reply)];
        writer.finish(&mut frame);
        let mut batch = BatchReader::new(&mut Decoder::start(&frame).unwrap().2).unwrap();
        assert_eq!(batch.unread_requests(), frame);
        // Each side reads only its own items.
        assert_eq!(batch.clone().read_request().ok(), is_packed[0].then_some(request));
        if is_packed[0] {
            assert!(batch.clone().read_reply().is_err() && batch.clone().read().is_err());
            batch.read_request().unwrap();
        }
        assert_eq!(batch.read_reply().ok(), is_packed[1].then_some(reply));
        assert!(batch.is_empty());
        packed = [0, 1].map(|at| packed[at] + usize::from(is_packed[at]));
        let at = usize::try_from(rng.below(frame.len() as u64)).unwrap();
        frame[at] = rng.next().to_le_bytes()[0];
        if let Ok(mut damaged) = Decoder::start(&frame).and_then(|mut it| BatchReader::new(&mut it.2)) {
            let _ = (damaged.read_request(), damaged.read_reply());
        }
    }
    assert!(packed.iter().all(|count| *count > 1_000), "{packed:?}");
}

#[test]
fn what_is_encoded_is_what_is_decoded() {
    let mut rng = Rng::new(1);
    for round in 0..6_000usize {
        let (key, value) = (vec![1; round % 300], vec![2; round % 700]);
        let mut draw = Draw { rng: &mut rng, key: &key, value: &value };
        let mut frame = BytesMut::new();
        let request = draw.request();
        request.encode(&mut frame);
        let (frame_type, id, mut decoder) = Decoder::start(&frame).unwrap();
        assert_eq!((frame_type, Request::decode(id, &mut decoder)), (FrameType::Request, Ok(request)));
        assert!(!decoder.has_more(), "the array's length is that of the fields: {request:?}");
        let reply = draw.reply();
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        let (frame_type, id, mut decoder) = Decoder::start(&frame).unwrap();
        assert_eq!((frame_type, Reply::decode(id, &mut decoder)), (FrameType::Reply, Ok(reply)));
        assert!(!decoder.has_more(), "{reply:?}");
        let message = draw.peer();
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        let (frame_type, id, mut decoder) = Decoder::start(&frame).unwrap();
        assert_eq!(PeerMessage::decode(frame_type, id, &mut decoder), Ok(Some(message)));
        assert!(!decoder.has_more(), "{message:?}");
    }
}

#[test]
fn what_a_frame_is_about_is_known_before_it_is_decoded() {
    let mut rng = Rng::new(5);
    for _ in 0..3_000 {
        let mut draw = Draw { rng: &mut rng, key: b"key", value: b"value" };
        let (request, message) = (draw.request(), draw.peer());
        let mut frame = BytesMut::new();
        request.encode(&mut frame);
        let may_write = matches!(
            request.op,
            Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } | Op::Delete { .. } | Op::Touch { .. }
        );
        assert_eq!(Request::place(&frame), Some((request.namespace, request.key, may_write)));
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        let about = match &message {
            PeerMessage::Replicate { key, .. } => Some(Ahead::Key { hash: key.hash, writes: true }),
            PeerMessage::Read { key, .. } | PeerMessage::Lock { key, .. } => {
                Some(Ahead::Key { hash: key.hash, writes: false })
            }
            PeerMessage::Forward { hash, .. } | PeerMessage::Commit { hash, .. } => {
                Some(Ahead::Key { hash: *hash, writes: true })
            }
            PeerMessage::Replicated { id, .. } | PeerMessage::ReadReply { id, .. } => Some(Ahead::Answer(*id)),
            PeerMessage::ForwardReply(_)
            | PeerMessage::Decided { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Exchange { .. }
            | PeerMessage::StreamRequest { .. }
            | PeerMessage::StreamChunk { .. }
            | PeerMessage::StreamRefused { .. }
            | PeerMessage::Unlock { .. }
            | PeerMessage::Pull { .. }
            | PeerMessage::Pulled { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::Unsupported { .. } => None,
        };
        assert_eq!(PeerMessage::place(&frame), about, "{message:?}");
    }
}

#[test]
fn a_replication_says_what_kind_it_is_and_an_unknown_kind_is_a_repair() {
    let header = Header { layout: LayoutName { epoch: 1, hash: 2 }, hlc: Hlc(3), deadline_ms: 4 };
    let key = KeyRef { namespace: NamespaceId(5), hash: KeyHash(6), key: b"k" };
    let version = Version { hlc: Hlc(7), actor: ActorId(8) };
    let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"v") };
    for (code, sent) in (0u8..).zip(ReplicationKind::ALL) {
        let message = PeerMessage::Replicate { id: 9, header, key, entry, fallback_for: None, kind: sent };
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        assert_eq!((frame[0], frame.last()), (0xdc, Some(&code)), "the last of more than 15 fields");
        let kind_of = |frame: &[u8]| {
            let (frame_type, id, mut decoder) = Decoder::start(frame).unwrap();
            match PeerMessage::decode(frame_type, id, &mut decoder) {
                Ok(Some(PeerMessage::Replicate { kind, .. })) => kind,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(kind_of(&frame), sent);
        let mut newer = frame.clone();
        *newer.last_mut().unwrap() = 99;
        assert_eq!(kind_of(&newer), ReplicationKind::REPAIR, "the careful rule");
    }
}

#[test]
fn packed_lists_come_out_as_they_went_in_and_what_is_cut_off_is_left_out() {
    let (namespace, hash) = (NamespaceId(5), KeyHash(6));
    let version = Version { hlc: Hlc(7), actor: ActorId(8) };
    let root =
        RootItem { copies: 3, partition: PartitionId(900), state: ReplicaState::SloppyOnly, root: 11, shed: true };
    let key = KeyItem { namespace, hash, version, entry_hash: 9, ghost: true, gone: false, gone_at: Wall(7) };
    let watermark = WatermarkItem { namespace, evicted: version, tombstone: Version::ZERO };
    let gc = GcItem { namespace, hash, entry_hash: 9 };
    let pull = FetchItem { namespace, hash };
    let other = KeyItem { ghost: false, gone: true, gone_at: Wall(u64::MAX), ..key };
    assert_eq!(RootItem::list(&pack(&[root])).collect::<Vec<_>>(), [root]);
    assert_eq!(WatermarkItem::list(&pack(&[watermark, watermark])).collect::<Vec<_>>(), [watermark, watermark]);
    assert_eq!(GcItem::list(&pack(&[gc])).collect::<Vec<_>>(), [gc]);
    assert_eq!(FetchItem::list(&pack(&[pull])).collect::<Vec<_>>(), [pull]);
    let packed = pack(&[key, other]);
    assert_eq!(KeyItem::list(&packed).collect::<Vec<_>>(), [key, other]);
    assert_eq!(KeyItem::list(&packed[..packed.len() - 1]).collect::<Vec<_>>(), [key]);
}

#[test]
fn every_truncation_is_an_error() {
    for_frames(600, |frame| {
        assert_eq!(decode(frame), Ok(()));
        for length in 0..frame.len() {
            assert!(matches!(decode(&frame[..length]), Err(DecodeError::Malformed(_))), "{length} of {frame:?}");
        }
    });
}

#[test]
fn unknown_trailing_fields_are_skipped() {
    for_frames(600, |frame| {
        let mut fields = frame;
        let count = rmp::decode::read_array_len(&mut fields).unwrap();
        let mut longer = Vec::new();
        rmp::encode::write_array_len(&mut longer, count + 2).unwrap();
        longer.extend_from_slice(fields);
        rmp::encode::write_str(&mut longer, "a field of a newer version").unwrap();
        rmp::encode::write_array_len(&mut longer, 0).unwrap();
        assert_eq!(decode(&longer), Ok(()), "{frame:?}");
    });
}

#[test]
fn an_unknown_type_is_known_by_its_id() {
    let mut frame = Vec::new();
    rmp::encode::write_array_len(&mut frame, 3).unwrap();
    for number in [200, 77, 5] {
        rmp::encode::write_uint(&mut frame, number).unwrap();
    }
    assert_eq!(decode(&frame), Err(DecodeError::Unknown { frame_type: 200, id: 77 }));
    let mut unsupported = BytesMut::new();
    super::frame::encode_unsupported(&mut unsupported, 77);
    let (frame_type, id, mut decoder) = Decoder::start(&unsupported).unwrap();
    let message = PeerMessage::decode(frame_type, id, &mut decoder);
    assert_eq!(message, Ok(Some(PeerMessage::Unsupported { id: 77 })));
}

#[test]
fn an_unknown_operation_is_answered_and_closes_no_link() {
    let mut frame = BytesMut::new();
    Encoder::start(&mut frame, FrameType::Request, 5, 6).uint(99).uint(10).uint(0).uint(0).uint(1).bytes(b"k");
    let unknown = DecodeError::Unknown { frame_type: FrameType::Request as u8, id: 5 };
    assert_eq!(decode(&frame), Err(unknown));
}

#[test]
fn an_unknown_operation_that_was_forwarded_is_answered_to_the_forwarder() {
    let options = |op: u64, quorum: u64, ttl: i64, condition: u64| {
        let mut nested = BytesMut::new();
        let mut encoder = Encoder::start(&mut nested, FrameType::Request, 5, 11);
        encoder.uint(op).uint(10).uint(0).uint(quorum).uint(1).bytes(b"k").bytes(b"v").int(ttl).uint(condition);
        encoder.uint(0).uint(0);
        nested
    };
    let known = options(2, 0, -1, 0);
    for (nested, is_known) in [
        (known, true),
        (options(99, 0, -1, 0), false),
        (options(2, 9, -1, 0), false),
        (options(2, 0, -9, 0), false),
        (options(2, 0, -1, 9), false),
    ] {
        let mut frame = BytesMut::new();
        Encoder::start(&mut frame, FrameType::Forward, 42, 3).fixed(7).bytes(&nested).uint(1);
        let unknown = DecodeError::Unknown { frame_type: FrameType::Request as u8, id: 42 };
        assert_eq!(decode(&frame), if is_known { Ok(()) } else { Err(unknown) });
    }
}

/// Decodes a frame of the data plane, and checks that a message which comes out is one that could have been sent:
/// encoded and decoded again it is the same. Returns whether one came out.
fn is_a_message(frame: &[u8]) -> bool {
    let Ok((frame_type, id, mut decoder)) = Decoder::start(frame) else { return false };
    let mut again = BytesMut::new();
    match frame_type {
        FrameType::Request => {
            let Ok(request) = Request::decode(id, &mut decoder) else { return false };
            request.encode(&mut again);
            let (_, id, mut decoder) = Decoder::start(&again).unwrap();
            assert_eq!(Request::decode(id, &mut decoder), Ok(request), "{frame:?}");
        }
        FrameType::Reply => {
            let Ok(reply) = Reply::decode(id, &mut decoder) else { return false };
            reply.encode(&mut again);
            let (_, id, mut decoder) = Decoder::start(&again).unwrap();
            assert_eq!(Reply::decode(id, &mut decoder), Ok(reply), "{frame:?}");
        }
        FrameType::Control => return decode(frame).is_ok(),
        _ => {
            let Ok(Some(message)) = PeerMessage::decode(frame_type, id, &mut decoder) else { return false };
            message.encode(&mut again);
            let (frame_type, id, mut decoder) = Decoder::start(&again).unwrap();
            assert_eq!(PeerMessage::decode(frame_type, id, &mut decoder), Ok(Some(message)), "{frame:?}");
        }
    }
    true
}

#[test]
fn noise_is_refused_or_read_as_a_message_that_could_have_been_sent() {
    let mut rng = Rng::new(9);
    let mut messages = 0;
    for _ in 0..60_000 {
        let length = usize::try_from(rng.below(64)).unwrap();
        let mut noise: Vec<u8> = (0..length).map(|_| u8::try_from(rng.below(256)).unwrap()).collect();
        // Half of them begin like a frame, so that more than the first byte is looked at.
        if rng.below(2) == 0 && length > 3 {
            noise[0] = 0x90 | u8::try_from(rng.below(16)).unwrap();
            noise[1] = [1, 2, 16, 17, 18, 19, 20, 21, 22, 32, 63][usize::try_from(rng.below(11)).unwrap()];
        }
        messages += u32::from(is_a_message(&noise));
        if let Ok(hello) = Hello::from_bytes(&noise) {
            assert_eq!(Hello::from_bytes(&hello.to_bytes()), Ok(hello), "{noise:?}");
        }
        assert!(HelloReply::from_bytes(&noise).is_err(), "{noise:?}");
    }
    assert!(messages > 0, "all noise was refused by its first bytes: nothing behind them was tried");
}

#[test]
fn every_damaged_byte_is_an_error_or_another_message() {
    let mut rng = Rng::new(3);
    let (mut refused, mut read) = (0, 0);
    for_frames(300, |frame| {
        for at in 0..frame.len().min(80) {
            let mut damaged = frame.to_vec();
            damaged[at] ^= 1 << rng.below(8);
            if is_a_message(&damaged) {
                read += 1;
            } else {
                refused += 1;
            }
        }
    });
    assert!(refused > 0 && read > 0, "{refused} refused, {read} read");
}

#[test]
fn a_length_beyond_the_frame_is_malformed() {
    let claims: [&[u8]; 4] = [
        &[0x93, 1, 1, 0xc6, 0xff, 0xff, 0xff, 0xff],
        &[0xdd, 0xff, 0xff, 0xff, 0xff, 32, 1, 0xc6, 0x7f, 0xff, 0xff, 0xff],
        &[0xdd, 0xff, 0xff, 0xff, 0xff, 16, 1],
        &[0x93, 32, 1, 0xc4, 5, 0xdf, 0xff, 0xff, 0xff, 0xff],
    ];
    for claim in claims {
        assert!(decode(claim).is_err(), "{claim:?}");
    }
}

#[test]
fn a_hello_survives_the_wire_and_its_truncations_are_refused() {
    let hello = Hello { protocol: PROTOCOL, cluster: ClusterId(7), wall: Wall(1), node: None, shard: 3 };
    let bytes = hello.to_bytes();
    assert_eq!(Hello::from_bytes(&bytes), Ok(hello));
    for length in 0..bytes.len() {
        assert!(Hello::from_bytes(&bytes[..length]).is_err(), "{length}");
    }
    let refused = HelloReply::Refused { reason: "another cluster".to_owned() };
    assert_eq!(HelloReply::from_bytes(&refused.to_bytes()), Ok(refused));
}
