//! Turns a Redis request into the calls that the gateway makes for it, and their results into replies.
//!
//! The gateway needs a runtime, so the simulator cannot run it. This file follows `src/gateway/exec` and the handlers
//! in `src/gateway/commands`, and must change with them. The commit of a transaction is the shipped one.

use super::calls::RETRIES;
use super::host::Payload;
use super::programs::{Attempt, Ran, Run, TIME_MS, addition};
use crate::checkers::linearizability::{NIL, OK, Outcome, array, integer};
use crate::checkers::transactions::{KeyKind, Outcome as Failure};
use crate::scenario::defaults::requests::{Action, Command, EXPIRE_MS, Form, Request};
use bytes::Bytes;
use meshwork_core::{
    retry::Repeat,
    transaction::{Access, CallError, Host},
    value::{End, Kind, ListChange, Mutation, MutationOp, MutationResult, Query},
    wire::{Condition, Ttl},
};

/// A read-modify-write fails after it has lost to other writers for this long.
const RETRY_MS: u64 = 2_000;
/// The longest backoff after a lost attempt.
const BACKOFF_MAX_MS: u64 = 16;
/// The reads of an `MGET` before it runs as a transaction.
const READS_MAX: usize = 3;

fn bulk(value: &[u8]) -> String {
    if value.is_empty() { NIL.to_owned() } else { String::from_utf8_lossy(value).into_owned() }
}

fn put(value: &str, condition: Condition) -> Payload {
    Payload::Write { value: Some(Bytes::copy_from_slice(value.as_bytes())), ttl: Ttl::Default, condition }
}

fn delete(condition: Condition) -> Payload {
    Payload::Write { value: None, ttl: Ttl::Default, condition }
}

/// The mutation or query of a command on a counter or collection.
fn mutation(action: &Action) -> Option<Mutation<'_>> {
    let (kind, change) = match action {
        Action::Push(element) => return Some(addition(KeyKind::List, element.as_bytes())),
        Action::Add(member) => return Some(addition(KeyKind::Set, member.as_bytes())),
        Action::Increment(amount) => (Kind::Counter, MutationOp::Add(*amount)),
        Action::Pop => (Kind::List, MutationOp::List(ListChange::Pop { end: End::First, count: 1 })),
        Action::Range => (Kind::List, MutationOp::Query(Query::Items(0, -1))),
        Action::Remove(member) => (Kind::Set, MutationOp::Remove(vec![member.as_bytes()])),
        Action::IsMember(member) => (Kind::Set, MutationOp::Query(Query::Values(vec![member.as_bytes()]))),
        _ => return None,
    };
    Some(Mutation { kind, change })
}

fn reply_to_mutation(action: &Action, result: MutationResult) -> String {
    match (action, result) {
        (_, MutationResult::Number(number)) => integer(number),
        (Action::Add(_), MutationResult::Names { added, .. }) => integer(added),
        (Action::Remove(_), MutationResult::Names { changed, .. }) => integer(changed),
        (Action::IsMember(_), MutationResult::Values(values)) => integer(values.iter().flatten().count()),
        (Action::Range, MutationResult::Taken(items)) => array(&items.iter().map(|it| bulk(it)).collect::<Vec<_>>()),
        (Action::Pop, MutationResult::Taken(items)) => bulk(&items.concat()),
        (Action::Pop, MutationResult::Count(None)) => NIL.to_owned(),
        (_, other) => panic!("{action:?} returned {other:?}"),
    }
}

impl Run {
    /// Runs a request. `Run::keys` has the key of each of its commands.
    pub(super) async fn serve(mut self, request: Request) -> Outcome {
        let deadline = self.host.millis() + TIME_MS;
        self.host.0.borrow_mut().needs_quorum = request.is_read();
        let replies = match request.form {
            Form::Single => self.command(&request.commands[0].action, deadline).await.map(|reply| Some(vec![reply])),
            Form::Mget => self.read_at_one_moment(deadline).await,
            Form::Mset | Form::Transaction => Ok(None),
        };
        self.host.0.borrow_mut().needs_quorum = false;
        match replies {
            Ok(Some(replies)) => Outcome::Replies(replies),
            Ok(None) => match self.transact(async |attempt| attempt.exec(&request.commands).await, deadline).await {
                Ok(replies) => Outcome::Replies(replies),
                Err(Failure::Refused(error)) => Outcome::Refused(error),
                Err(Failure::Unknown(error)) => Outcome::Unknown(error),
                Err(Failure::Done) => unreachable!("it is no failure"),
            },
            Err(CallError { error, maybe_applied: true, .. }) => Outcome::Unknown(error),
            Err(CallError { error, .. }) => Outcome::Refused(error),
        }
    }

    /// `MGET` reads all keys, and then again. `None`: a version has changed each time, so it needs a transaction.
    async fn read_at_one_moment(&self, deadline: u64) -> Ran<Option<Vec<String>>> {
        let read = async || -> Ran<Vec<_>> {
            let gets = self.keys.iter().map(|key| (key, Payload::Get { from_all: false }));
            let results = self.host.call_all(gets, deadline).await.into_iter();
            results.map(|result| result.map(|(response, version)| (bulk(&response.body), version))).collect()
        };
        for _ in 0..READS_MAX {
            let first = read().await?;
            if read().await? == first {
                return Ok(Some(first.into_iter().map(|(value, _)| value).collect()));
            }
        }
        Ok(None)
    }

    async fn command(&mut self, action: &Action, deadline: u64) -> Ran<String> {
        let call = async |payload| self.host.call(&self.keys[0], payload, deadline).await.map(|(response, _)| response);
        if let Some(mutation) = mutation(action) {
            let result = MutationResult::decode(&call(Payload::Mutation(mutation.encode())).await?.body);
            return Ok(reply_to_mutation(action, result.expect("a node sent a malformed result")));
        }
        Ok(match action {
            Action::Get => bulk(&call(Payload::Get { from_all: false }).await?.body),
            Action::Set(value) => self.set_once(value, deadline).await.map(|()| OK.to_owned())?,
            Action::SetIfAbsent(value) => {
                if call(put(value, Condition::IfAbsent)).await?.is_conflict { NIL } else { OK }.to_owned()
            }
            Action::Expire => integer(u8::from(!call(Payload::Touch(Ttl::Millis(EXPIRE_MS))).await?.is_conflict)),
            Action::Delete => match call(delete(Condition::COUNTED)).await {
                Ok(counted) if !counted.is_conflict => reply_to_mutation(
                    action,
                    MutationResult::decode(&counted.body).expect("a node sent a malformed count"),
                ),
                Err(unknown) if unknown.maybe_applied => return Err(unknown),
                Ok(_) | Err(_) => {
                    let is_there = !call(Payload::Get { from_all: false }).await?.body.is_empty();
                    call(delete(Condition::Always)).await.map(|_| integer(u8::from(is_there)))?
                }
            },
            _ => self.read_modify_write(action, deadline).await?,
        })
    }

    /// A plain write, which is repeated only after a read of its key.
    async fn set_once(&self, value: &str, deadline: u64) -> Ran {
        let (key, began, mut condition, mut unknown) = (&self.keys[0], self.host.wall(), Condition::Always, None);
        for _ in 0..=RETRIES {
            let once = Payload::PutOnce(Bytes::copy_from_slice(value.as_bytes()), condition);
            let error = match self.host.call(key, once, deadline).await {
                Ok((response, _)) if !response.is_conflict => return Ok(()),
                Err(error) if error.maybe_applied => error,
                failed => return Err(unknown.or(failed.err()).expect("only a repeat has a condition")),
            };
            self.host.0.borrow_mut().takes_port = false;
            let Ok((read, version)) = self.host.call(key, Payload::Get { from_all: false }, deadline).await else {
                return Err(error);
            };
            condition = match Repeat::after_read(began, version.hlc, read.body == value) {
                Repeat::Plain => Condition::Always,
                Repeat::IfUnchanged => Condition::IfVersion(version),
                Repeat::Never => return Err(error),
            };
            unknown = Some(error);
        }
        Err(unknown.expect("each attempt has failed"))
    }

    /// Reads the value, and writes on the condition that its version is unchanged. The port takes no such calls.
    async fn read_modify_write(&mut self, action: &Action, deadline: u64) -> Ran<String> {
        self.host.0.borrow_mut().takes_port = false;
        let gives_up = self.host.millis() + RETRY_MS;
        while self.host.millis() <= gives_up {
            let (read, version) = self.host.call(&self.keys[0], Payload::Get { from_all: false }, deadline).await?;
            let (old, exists) = (bulk(&read.body), !read.body.is_empty());
            let unchanged = if exists { Condition::IfVersion(version) } else { Condition::IfAbsent };
            let (write, reply) = match action {
                Action::SetIfEqual(value, expected) if old == *expected => (put(value, unchanged), OK.to_owned()),
                Action::DeleteIfEqual(expected) if old == *expected => (delete(unchanged), integer(1)),
                Action::GetDelete if exists => (delete(unchanged), old),
                Action::SetIfEqual(..) | Action::GetDelete => return Ok(NIL.to_owned()),
                Action::DeleteIfEqual(_) => return Ok(integer(0)),
                Action::GetSet(value) => (put(value, unchanged), old),
                Action::Append(tail) => {
                    let value = Bytes::from([&read.body, tail.as_bytes()].concat());
                    let (length, ttl) = (value.len(), if exists { Ttl::Keep } else { Ttl::Default });
                    (Payload::Write { value: Some(value), ttl, condition: unchanged }, integer(length))
                }
                _ => unreachable!("{action:?} is one call"),
            };
            if !self.host.call(&self.keys[0], write, deadline).await?.0.is_conflict {
                return Ok(reply);
            }
            self.host.sleep_until(self.host.millis() + 1 + self.stream.below(BACKOFF_MAX_MS)).await;
        }
        let error = "other clients changed this key first".to_owned();
        Err(CallError { error, maybe_applied: false })
    }
}

impl Attempt<'_> {
    /// Runs the commands of a transaction on its drafts.
    async fn exec(&mut self, commands: &[Command]) -> Ran<Vec<String>> {
        let mut replies = Vec::new();
        for (key, Command { action, .. }) in commands.iter().enumerate() {
            replies.push(match (action, mutation(action)) {
                (_, Some(mutation)) => reply_to_mutation(action, self.mutate(key, &mutation).await?),
                (Action::Get, _) => {
                    let stored = self.look(key, Access::Read, |draft| draft.get()).await?;
                    bulk(&stored.map(|stored| stored.value).unwrap_or_default())
                }
                (Action::Set(value), _) => {
                    let draft = self.draft(key, Access::Overwrite).await?;
                    draft.put(value.clone().into(), Ttl::Default).expect("the value is small");
                    OK.to_owned()
                }
                _ => panic!("no workload has {action:?} in a transaction"),
            });
        }
        Ok(replies)
    }
}
