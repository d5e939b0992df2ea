//! The encoding of jobs and their outcomes. Numbers are LEB128, and a string or a list begins with its length.
//!
//! Gateways of different versions exchange these. So a change needs a new `Purpose` or digest of the options.

use crate::commands::row::Request;
use crate::commands::table::find_for;
use crate::exec::no_ops::NoOps;
use crate::exec::rights::Identity;
use crate::resp::reply::{Protocol, Reply};
use crate::server::Shared;
use crate::server::multi::Watched;
use crate::server::transaction::session::Notice;
use crate::server::transaction::{Job, JobKind, Outcome, Reports};
use bytes::{Buf, Bytes};
use meshwork_core::id::ActorId;
use meshwork_core::time::Wall;
use meshwork_core::transaction::Key;
use meshwork_core::value::{Hlc, Version};
use meshwork_core::wire::commit::RequestId;
use std::time::Duration;

/// The simple strings that a job's commands answer. Any other one travels as encoded bytes.
const SIMPLE: [&str; 1] = ["OK"];

#[derive(Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
        self
    }

    pub(crate) fn flag(&mut self, flag: bool) -> &mut Self {
        self.number(flag.into())
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.number(items.len() as u64);
        items.for_each(|item| _ = write(self, item));
        self
    }

    pub(crate) fn strings(&mut self, strings: &[Bytes]) -> &mut Self {
        self.list(strings, |out, string| out.bytes(string))
    }

    pub(super) fn identity(&mut self, Identity { name, user, may_operate }: &Identity) -> &mut Self {
        self.list(name, |out, name| out.bytes(name.as_bytes())).list(user, |out, user| out.bytes(user.as_bytes()));
        self.flag(*may_operate)
    }

    /// A job, with the notices that its sender wants.
    pub(super) fn job(&mut self, job: &Job, reports: Reports, fence: Option<&(Key, RequestId)>) -> &mut Self {
        self.list(fence, |out, ((_, key), id)| out.bytes(key).bytes(&id.encode()));
        self.flag(job.kind == JobKind::SameKey).number(job.database as u64).flag(job.protocol == Protocol::Resp3);
        self.identity(job.rights.identity()).flag(job.is_tracked).flag(reports.writes).flag(reports.new_keys);
        self.number(u64::try_from(job.timeout.as_millis()).unwrap_or(u64::MAX));
        self.list(&job.requests, |out, (_, arguments)| out.strings(arguments));
        self.list(job.watches.all(), |out, (database, key, Watched { version, since, .. })| {
            out.number(database as u64).bytes(key).number(since.0);
            out.list(version, |out, version| out.number(version.hlc.0).number(version.actor.0))
        })
    }

    pub(super) fn outcome(&mut self, outcome: &Outcome) -> &mut Self {
        match outcome {
            Outcome::Done { replies, acks, script_reads, notices } => {
                self.number(0).list(replies, Self::reply).list(*acks, |out, acks| out.number(acks.into()));
                self.list(script_reads, |out, (database, key)| out.number(*database as u64).bytes(key));
                self.list(notices, Self::notice)
            }
            Outcome::WatchedKeyChanged => self.number(1),
            Outcome::Failed(reply) => self.number(2).reply(reply),
            Outcome::Unknown(reply) => self.number(3).reply(reply),
            Outcome::Returned => unreachable!("a lane ends the outcomes before it"),
        }
    }

    fn notice(&mut self, notice: &Notice) -> &mut Self {
        match notice {
            Notice::Message { sharded, channel, text } => self.number(0).flag(*sharded).bytes(channel).bytes(text),
            Notice::Write { database, request: (_, arguments), reply, no_ops, created } => {
                self.number(1).number(*database as u64).strings(arguments).reply(reply);
                self.strings(&no_ops.unchanged()).strings(created)
            }
        }
    }

    fn reply(&mut self, reply: &Reply) -> &mut Self {
        fn pair<'w>(out: &'w mut Writer, (one, other): &(Reply, Reply)) -> &'w mut Writer {
            out.reply(one).reply(other)
        }
        match reply {
            Reply::Simple(word) => match SIMPLE.iter().position(|known| known == word) {
                Some(index) => self.number(0).number(index as u64),
                None => self.reply(&Reply::Encoded(vec![format!("+{word}\r\n").into()])),
            },
            Reply::Error(text) => self.number(1).bytes(text.as_bytes()),
            Reply::Integer(number) => self.number(2).number(number.cast_unsigned()),
            Reply::Bulk(bytes) => self.number(3).bytes(bytes),
            Reply::Text(text) => self.number(4).bytes(text.as_bytes()),
            Reply::Nil => self.number(5),
            Reply::NullArray => self.number(6),
            Reply::Array(items) => self.number(7).list(items, Self::reply),
            Reply::Set(items) => self.number(8).list(items, Self::reply),
            Reply::Pairs(pairs) => self.number(9).list(pairs, pair),
            Reply::Double(number) => self.number(10).number(number.to_bits()),
            Reply::Digits(text) => self.number(11).bytes(text.as_bytes()),
            Reply::Map(pairs) => self.number(12).list(pairs, pair),
            Reply::Keyed(pairs) => self.number(13).list(pairs, pair),
            Reply::Push(items) => self.number(14).list(items, Self::reply),
            Reply::Several(items) => self.number(15).list(items, Self::reply),
            Reply::Encoded(chunks) => self.number(16).strings(chunks),
        }
    }
}

/// Each method returns `None` if the bytes are malformed.
pub(crate) struct Reader(pub(crate) Bytes);

impl Reader {
    pub(crate) fn number(&mut self) -> Option<u64> {
        let length = self.0.iter().take(10).position(|byte| *byte < 0x80)? + 1;
        let number = self.0[..length].iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7F));
        self.0.advance(length);
        Some(number)
    }

    fn index(&mut self) -> Option<usize> {
        self.number()?.try_into().ok()
    }

    pub(crate) fn flag(&mut self) -> Option<bool> {
        Some(self.number()? == 1)
    }

    pub(crate) fn bytes(&mut self) -> Option<Bytes> {
        let length = self.index().filter(|length| *length <= self.0.len())?;
        Some(self.0.split_to(length))
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }

    pub(crate) fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.index().filter(|count| *count <= self.0.len())?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(read(self)?);
        }
        Some(items)
    }

    pub(super) fn identity(&mut self) -> Option<Identity> {
        let mut optional = || Some(self.list(Self::text)?.pop().map(Into::into));
        Some(Identity { name: optional()?, user: optional()?, may_operate: self.flag()? })
    }

    fn request(&mut self) -> Option<Request> {
        let arguments = self.list(Self::bytes).filter(|arguments| !arguments.is_empty())?;
        Some((find_for(&arguments).filter(|command| command.takes(arguments.len()))?, arguments))
    }

    fn database(&mut self, shared: &Shared) -> Option<usize> {
        self.index().filter(|database| *database < shared.namespace_ids.len())
    }

    /// Reads a job, and limits its outcome to `outcome_max` bytes.
    pub(super) fn job(&mut self, shared: &Shared, outcome_max: usize) -> Option<Job> {
        let fence = self.list(|rest| Some((rest.bytes()?, RequestId::decode(&rest.bytes()?)?.0)))?.pop();
        let kind = if self.flag()? { JobKind::SameKey } else { JobKind::Atomic };
        let (database, protocol) =
            (self.database(shared)?, if self.flag()? { Protocol::Resp3 } else { Protocol::Resp2 });
        let (rights, is_tracked) = (shared.rights_for(self.identity()?), self.flag()?);
        let reports = Reports { writes: self.flag()?, new_keys: self.flag()? };
        let (timeout, requests) = (Duration::from_millis(self.number()?), self.list(Self::request)?);
        let watches = self.list(|rest| {
            let (database, key, since) = (rest.database(shared)?, rest.bytes()?, Wall(rest.number()?));
            let version = |rest: &mut Self| Some(Version { hlc: Hlc(rest.number()?), actor: ActorId(rest.number()?) });
            Some((database, key, Watched { version: rest.list(version)?.pop(), tombstone: None, since }))
        })?;
        let (watches, forwarded) = (watches.into_iter().collect(), Some((reports, outcome_max)));
        let (server_name, is_slow) = (None, false.into());
        Some(Job {
            kind,
            requests,
            watches,
            database,
            protocol,
            rights,
            server_name,
            is_tracked,
            timeout,
            forwarded,
            fence: fence.map(|(key, id)| ((shared.namespace_ids[database], key), id)),
            is_slow,
        })
    }

    pub(super) fn outcome(&mut self, shared: &Shared) -> Option<Outcome> {
        Some(match self.number()? {
            0 => Outcome::Done {
                replies: self.list(Self::reply)?,
                acks: self.list(|rest| rest.number()?.try_into().ok())?.pop(),
                script_reads: self.list(|rest| Some((rest.database(shared)?, rest.bytes()?)))?,
                notices: self.list(|rest| rest.notice(shared))?,
            },
            1 => Outcome::WatchedKeyChanged,
            2 => Outcome::Failed(self.reply()?),
            3 => Outcome::Unknown(self.reply()?),
            _ => return None,
        })
    }

    fn notice(&mut self, shared: &Shared) -> Option<Notice> {
        if !self.flag()? {
            return Some(Notice::Message { sharded: self.flag()?, channel: self.bytes()?, text: self.bytes()? });
        }
        let (database, request, reply, no_ops) =
            (self.database(shared)?, self.request()?, self.reply()?, NoOps::default());
        self.list(Self::bytes)?.iter().for_each(|key| no_ops.record(key, false));
        Some(Notice::Write { database, request, reply, no_ops, created: self.list(Self::bytes)? })
    }

    fn reply(&mut self) -> Option<Reply> {
        let pair = |rest: &mut Self| Some((rest.reply()?, rest.reply()?));
        Some(match self.number()? {
            0 => Reply::Simple(SIMPLE.get(self.index()?)?),
            1 => Reply::Error(self.text()?),
            2 => Reply::Integer(self.number()?.cast_signed()),
            3 => Reply::Bulk(self.bytes()?),
            4 => Reply::Text(self.text()?),
            5 => Reply::Nil,
            6 => Reply::NullArray,
            7 => Reply::Array(self.list(Self::reply)?),
            8 => Reply::Set(self.list(Self::reply)?),
            9 => Reply::Pairs(self.list(pair)?),
            10 => Reply::Double(f64::from_bits(self.number()?)),
            11 => Reply::Digits(self.text()?),
            12 => Reply::Map(self.list(pair)?),
            13 => Reply::Keyed(self.list(pair)?),
            14 => Reply::Push(self.list(Self::reply)?),
            15 => Reply::Several(self.list(Self::reply)?),
            16 => Reply::Encoded(self.list(Self::bytes)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_reply_round_trips_and_a_truncated_one_is_rejected() {
        let pairs = || vec![(Reply::bulk("name"), Reply::Double(-1.5))];
        let reply = Reply::Array(vec![
            Reply::OK,
            Reply::err("no"),
            Reply::Integer(i64::MIN),
            Reply::Text("text".to_owned()),
            Reply::Digits("1.0".to_owned()),
            Reply::Set(vec![Reply::Nil]),
            Reply::Push(vec![Reply::NullArray]),
            Reply::Several(vec![Reply::Encoded(vec![":1\r\n".into()])]),
            Reply::Pairs(pairs()),
            Reply::Map(pairs()),
            Reply::Keyed(pairs()),
        ]);
        let bytes = Bytes::from(std::mem::take(&mut Writer::default().reply(&reply).0));
        assert_eq!(Reader(bytes.clone()).reply(), Some(reply));
        (0..bytes.len()).for_each(|length| assert_eq!(Reader(bytes.slice(..length)).reply(), None, "{length}"));
        let other = std::mem::take(&mut Writer::default().reply(&Reply::Simple("hash")).0);
        assert_eq!(Reader(other.into()).reply(), Some(Reply::Encoded(vec!["+hash\r\n".into()])));
    }
}
