//! Carries a request's trace context in an extra field at the end of its frame.
//!
//! Only frames of sampled requests have the field; all other frames are unchanged. Receivers that do not know it skip
//! it, like every unknown trailing field. Clients and nodes decide what a trace records, and the core never reads one.

use bytes::{BufMut, BytesMut};
use meshwork_core::wire::frame::Decoder;

/// The span that caused a request: the parent of the receiver's span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace, as in the W3C's `traceparent`.
    pub trace: [u8; 16],
    /// The span.
    pub span: [u8; 8],
}

/// In MessagePack, an array of up to this many elements has its length in its first byte.
const SHORT_MAX: u8 = 15;
/// First byte of a short array, without its length.
const SHORT: u8 = 0x90;
/// First byte of an array whose length is in the next two bytes.
const LONG: u8 = 0xdc;
/// The header of a byte string of 24 bytes.
const FIELD: [u8; 2] = [0xc4, 24];

impl TraceContext {
    /// Reads the field after those that the receiver knows; `None`: the request is not sampled.
    #[inline]
    pub fn read(decoder: &mut Decoder<'_>) -> Option<Self> {
        if !decoder.has_more() {
            return None;
        }
        let (trace, span) = decoder.bytes().ok()?.split_first_chunk()?;
        Some(Self { trace: *trace, span: span.try_into().ok()? })
    }

    /// Appends the frame that `encode` writes, with this field at its end.
    pub fn encode(self, out: &mut BytesMut, encode: impl FnOnce(&mut BytesMut)) {
        let start = out.len();
        encode(out);
        match out.get(start).copied() {
            Some(LONG) => {
                let length = u16::from_be_bytes([out[start + 1], out[start + 2]]).saturating_add(1);
                out[start + 1..start + 3].copy_from_slice(&length.to_be_bytes());
            }
            Some(first) if first < SHORT + SHORT_MAX => out[start] += 1,
            // One element more than the first byte can count.
            Some(_) => {
                let fields = out.split_off(start + 1);
                out[start] = LONG;
                out.put_u16(u16::from(SHORT_MAX) + 1);
                out.extend_from_slice(&fields);
            }
            None => return,
        }
        out.put_slice(&FIELD);
        out.put_slice(&self.trace);
        out.put_slice(&self.span);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{
        id::{ActorId, KeyHash, NamespaceId},
        ring::LayoutName,
        value::{Body, Entry, Hlc, Version},
        wire::{
            client::{Condition, Consistency, Op, Request, Ttl},
            frame::{Encoder, FrameType},
            peer::{Header, KeyRef, PeerMessage, ReplicationKind},
        },
    };

    const CONTEXT: TraceContext = TraceContext { trace: [7; 16], span: [9; 8] };

    fn request(op: Op<'_>) -> Request<'_> {
        let (namespace, consistency) = (NamespaceId(5), Consistency::default());
        Request {
            id: 3,
            deadline_ms: 250,
            sent: 1,
            consistency,
            namespace,
            key: b"k",
            op,
            vote: None,
            options: Default::default(),
        }
    }

    #[test]
    fn a_sampled_request_is_the_same_request_with_its_trace_behind() {
        let put = Op::Put { value: b"v", ttl: Ttl::Default, condition: Condition::Always };
        for request in [request(Op::Get), request(put), request(Op::Delete { condition: Condition::IfAbsent })] {
            // Something is in the buffer already.
            let mut out = BytesMut::from(&b"before"[..]);
            CONTEXT.encode(&mut out, |out| request.encode(out));
            let (_, id, mut decoder) = Decoder::start(&out[6..]).unwrap();
            assert_eq!(Request::decode(id, &mut decoder), Ok(request));
            assert_eq!(TraceContext::read(&mut decoder), Some(CONTEXT));
            assert!(!decoder.has_more());

            let mut plain = BytesMut::new();
            request.encode(&mut plain);
            let (_, id, mut decoder) = Decoder::start(&plain).unwrap();
            Request::decode(id, &mut decoder).unwrap();
            assert_eq!(TraceContext::read(&mut decoder), None);
        }
    }

    #[test]
    fn messages_to_replicas_carry_it_too() {
        let header = Header { layout: LayoutName { epoch: 4, hash: 5 }, hlc: Hlc(6), deadline_ms: 7 };
        let key = KeyRef { namespace: NamespaceId(5), hash: KeyHash(8), key: b"k" };
        let version = Version { hlc: Hlc(9), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"v") };
        let kind = ReplicationKind::Client;
        let write = PeerMessage::Replicate { id: 1, header, key, entry, fallback_for: None, kind };
        let read = PeerMessage::Read { id: 1, header, key, full: true, decides: false, is_for_write: false };
        let forward = PeerMessage::Forward { id: 1, hash: KeyHash(8), hops: 1, request: request(Op::Get) };
        for message in [write, read, forward] {
            let mut out = BytesMut::new();
            CONTEXT.encode(&mut out, |out| message.encode(out));
            let (frame_type, id, mut decoder) = Decoder::start(&out).unwrap();
            assert_eq!(PeerMessage::decode(frame_type, id, &mut decoder), Ok(Some(message)));
            assert_eq!(TraceContext::read(&mut decoder), Some(CONTEXT));
        }
    }

    #[test]
    fn a_frame_of_any_length_can_have_one_field_more() {
        for fields in [0, 12, 13, 14, 300] {
            let mut out = BytesMut::new();
            CONTEXT.encode(&mut out, |out| {
                let mut encoder = Encoder::start(out, FrameType::Request, 1, fields);
                for field in 0..fields {
                    encoder.uint(u64::from(field));
                }
            });
            let (_, _, mut decoder) = Decoder::start(&out).unwrap();
            assert!((0..fields).all(|field| decoder.uint() == Ok(u64::from(field))), "{fields}");
            assert_eq!(TraceContext::read(&mut decoder), Some(CONTEXT), "{fields}");
        }
    }

    #[test]
    fn another_field_in_its_place_is_no_trace() {
        for field in [&b""[..], &[1; 23], &[1; 25]] {
            let mut out = BytesMut::new();
            Encoder::start(&mut out, FrameType::Request, 1, 1).bytes(field);
            let (_, _, mut decoder) = Decoder::start(&out).unwrap();
            assert_eq!(TraceContext::read(&mut decoder), None);
        }
    }
}
