//! Encodes pipelines, and reads RESP2 replies with bounded memory.
//!
//! An oversized reply is consumed, but only its prefix is kept.

use bytes::Bytes;
use std::{
    io::{Error, ErrorKind, Result, Write},
    time::Duration,
};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

/// The connection counts as lost after this time without data.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest line: an error, a number or a length.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting of arrays.
const DEPTH_MAX: usize = 16;
/// The prefix of an oversized reply that is kept, to identify it.
const PREFIX_BYTES: usize = 64;

/// One reply, or the header of an array.
#[derive(Debug, PartialEq)]
pub(super) enum Reply {
    Nil,
    Text(Bytes),
    Number(i64),
    /// An error reply.
    Refused(String),
    /// An array header: this many replies follow.
    List(usize),
    /// An oversized string: its prefix and its length.
    Long(Bytes, usize),
}

/// An array of strings, or the reason why there is none.
#[derive(Debug, PartialEq)]
pub(super) enum List {
    Items(Vec<Bytes>),
    Refused(String),
    /// An oversized array: its size in bytes.
    Long(usize),
}

/// A reply with all its nested arrays.
#[derive(Debug, PartialEq)]
pub(super) enum Tree {
    /// A string or a number; `None` for nil.
    Leaf(Option<Bytes>),
    Branch(Vec<Self>),
}

impl Tree {
    pub(super) fn text(&self) -> Option<&Bytes> {
        if let Self::Leaf(text) = self { text.as_ref() } else { None }
    }

    pub(super) fn parsed<T: std::str::FromStr>(&self) -> Option<T> {
        std::str::from_utf8(self.text()?).ok()?.parse().ok()
    }

    pub(super) fn branch(&self) -> &[Self] {
        if let Self::Branch(parts) = self { parts } else { &[] }
    }

    /// Looks up a field in an array of alternating names and values.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        let mut pairs = self.branch().as_chunks::<2>().0.iter();
        pairs.find(|pair| pair[0].text().is_some_and(|text| **text == *name.as_bytes())).map(|pair| &pair[1])
    }
}

/// Commands that are sent together.
#[derive(Default)]
pub(super) struct Pipeline {
    bytes: Vec<u8>,
    commands: u64,
}

impl Pipeline {
    /// A pipeline with one command.
    pub(super) fn of(words: &[&[u8]]) -> Self {
        let mut pipeline = Self::default();
        pipeline.add(words);
        pipeline
    }

    pub(super) fn add(&mut self, words: &[&[u8]]) {
        self.commands += 1;
        self.header(b'*', words.len());
        for word in words {
            self.header(b'$', word.len());
            self.bytes.extend_from_slice(word);
            self.bytes.extend_from_slice(b"\r\n");
        }
    }

    fn header(&mut self, kind: u8, length: usize) {
        self.bytes.push(kind);
        write!(self.bytes, "{length}\r\n").expect("a vector takes all bytes");
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn commands(&self) -> u64 {
        self.commands
    }
}

/// An error reply that ends a read. It travels inside an `io::Error`.
#[derive(Debug)]
pub(super) struct Refusal {
    command: String,
    reason: String,
}

impl Refusal {
    pub(super) fn error(command: &str, reason: &str) -> Error {
        Error::other(Self { command: command.to_owned(), reason: reason.to_owned() })
    }

    pub(super) fn of(error: &Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// The first word of the reply, such as `NOAUTH`.
    pub(super) fn code(&self) -> &str {
        self.reason.split(' ').next().unwrap_or_default()
    }

    /// Whether the same command may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        ["BUSY", "LOADING", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN"].contains(&self.code())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "it refused {}: {}", self.command, self.reason)
    }
}

impl std::error::Error for Refusal {}

/// Reads replies from a connection.
pub(super) struct ReplyReader<R> {
    stream: BufReader<R>,
    /// The number of replies that have begun. Elements of arrays do not count.
    count: u64,
    /// The number of unread elements in the arrays that have begun.
    unread: usize,
    consumed: u64,
}

impl<R: AsyncRead + Unpin> ReplyReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream: BufReader::with_capacity(64 * 1024, stream), count: 0, unread: 0, consumed: 0 }
    }

    /// The number of replies that were read completely or in part.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Discards replies until `count` commands are answered completely.
    pub(super) async fn skip_until(&mut self, count: u64) -> Result<()> {
        while self.count < count || self.unread > 0 {
            if let Err(error) = self.next(0).await
                && Refusal::of(&error).is_none()
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// The number of bytes that were read.
    pub(super) fn consumed(&self) -> u64 {
        self.consumed
    }

    /// Discards the first bytes of `arrived`.
    pub(super) fn consume(&mut self, length: usize) {
        self.stream.consume(length);
        self.consumed += length as u64;
    }

    /// The buffered input; waits for at least one byte.
    pub(super) async fn arrived(&mut self) -> Result<&[u8]> {
        if !self.stream.buffer().is_empty() {
            return Ok(self.stream.buffer());
        }
        let read = tokio::time::timeout(READ_TIMEOUT, self.stream.fill_buf()).await;
        let read = read.map_err(|_| Error::new(ErrorKind::TimedOut, format!("no answer for {READ_TIMEOUT:?}")))??;
        if read.is_empty() {
            Err(Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"))
        } else {
            Ok(read)
        }
    }

    /// Reads a line without its end.
    pub(super) async fn line(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        loop {
            let arrived = self.arrived().await?;
            let end = arrived.iter().position(|byte| *byte == b'\n');
            let length = end.map_or(arrived.len(), |end| end + 1);
            line.extend_from_slice(&arrived[..length]);
            self.consume(length);
            if end.is_some() {
                line.truncate(line.len().saturating_sub(2));
                return Ok(line);
            }
            if line.len() > LINE_BYTES_MAX {
                return Err(unexpected_reply(&line[..PREFIX_BYTES]));
            }
        }
    }

    /// Consumes `length` bytes and their CRLF, and returns the first `keep` bytes.
    async fn bytes(&mut self, length: usize, keep: usize) -> Result<Bytes> {
        let mut kept = Vec::with_capacity(length.min(keep));
        let mut left = length + 2;
        while left > 0 {
            let arrived = self.arrived().await?;
            let part = arrived.len().min(left);
            let wanted = length.min(keep) - kept.len();
            kept.extend_from_slice(&arrived[..part.min(wanted)]);
            self.consume(part);
            left -= part;
        }
        Ok(kept.into())
    }

    /// Reads the next reply. A string longer than `most` bytes becomes `Reply::Long`. A temporary refusal such as
    /// `BUSY` becomes an error, so that the connection can repeat the pipeline.
    pub(super) async fn next(&mut self, most: usize) -> Result<Reply> {
        let line = self.line().await?;
        match self.unread.checked_sub(1) {
            Some(unread) => self.unread = unread,
            None => self.count += 1,
        }
        let (kind, rest) = line.split_first().ok_or_else(|| unexpected_reply(&line))?;
        let number = || {
            std::str::from_utf8(rest)
                .ok()
                .and_then(|text| text.parse::<i64>().ok())
                .ok_or_else(|| unexpected_reply(&line))
        };
        match kind {
            b'+' => Ok(Reply::Text(Bytes::copy_from_slice(rest))),
            b'-' => {
                let refusal = Refusal { command: "a command".to_owned(), reason: String::from_utf8_lossy(rest).into() };
                if refusal.is_temporary() { Err(Error::other(refusal)) } else { Ok(Reply::Refused(refusal.reason)) }
            }
            b':' => Ok(Reply::Number(number()?)),
            b'$' | b'*' => match (kind, usize::try_from(number()?)) {
                (_, Err(_)) => Ok(Reply::Nil),
                (b'*', Ok(length)) => {
                    self.unread = self.unread.saturating_add(length);
                    Ok(Reply::List(length))
                }
                (_, Ok(length)) if length > most => Ok(Reply::Long(self.bytes(length, PREFIX_BYTES).await?, length)),
                (_, Ok(length)) => Ok(Reply::Text(self.bytes(length, length).await?)),
            },
            _ => Err(unexpected_reply(&line)),
        }
    }

    /// Reads the next reply with its nested arrays. The inner error is an error reply, or a reply above `most` bytes,
    /// which is consumed and discarded.
    pub(super) async fn tree(&mut self, most: usize) -> Result<std::result::Result<Tree, List>> {
        // The incomplete arrays, each with the number of its unread elements.
        let (mut open, mut bytes): (Vec<(Vec<Tree>, usize)>, usize) = (Vec::new(), 0);
        loop {
            let part = match self.next(most.saturating_sub(bytes)).await? {
                Reply::List(length) if length > 0 => {
                    open.push((Vec::new(), length));
                    if open.len() > DEPTH_MAX {
                        return Err(unexpected_reply(b"lists within lists"));
                    }
                    continue;
                }
                Reply::List(_) => Tree::Branch(Vec::new()),
                Reply::Nil => Tree::Leaf(None),
                Reply::Text(text) => {
                    bytes += text.len();
                    Tree::Leaf(Some(text))
                }
                Reply::Number(number) => Tree::Leaf(Some(number.to_string().into())),
                Reply::Long(_, length) => {
                    bytes = bytes.saturating_add(length);
                    Tree::Leaf(None)
                }
                Reply::Refused(words) if open.is_empty() => return Ok(Err(List::Refused(words))),
                Reply::Refused(words) => return Err(unexpected_reply(words.as_bytes())),
            };
            let mut done = Some(part);
            while let Some(part) = done.take() {
                let Some((parts, missing)) = open.last_mut() else {
                    return Ok(if bytes > most { Err(List::Long(bytes)) } else { Ok(part) });
                };
                if bytes <= most {
                    parts.push(part);
                }
                *missing -= 1;
                if *missing == 0 {
                    done = open.pop().map(|(parts, _)| Tree::Branch(parts));
                }
            }
        }
    }

    /// Reads an array of strings, and keeps it only if it has at most `most` bytes.
    pub(super) async fn list(&mut self, most: usize) -> Result<List> {
        let length = match self.next(0).await? {
            Reply::List(length) => length,
            Reply::Nil => 0,
            Reply::Refused(words) => return Ok(List::Refused(words)),
            other => return Err(unexpected_reply(format!("{other:?}").as_bytes())),
        };
        let (mut items, mut bytes) = (Vec::new(), 0usize);
        for _ in 0..length {
            match self.next(most.saturating_sub(bytes)).await? {
                Reply::Text(item) => {
                    bytes += item.len();
                    items.push(item);
                }
                Reply::Long(_, length) => {
                    bytes = bytes.saturating_add(length);
                    items.clear();
                }
                other => return Err(unexpected_reply(format!("{other:?}").as_bytes())),
            }
        }
        Ok(if bytes > most { List::Long(bytes) } else { List::Items(items) })
    }
}

fn unexpected_reply(what: &[u8]) -> Error {
    Error::new(ErrorKind::InvalidData, format!("this is no answer of a Redis server: {}", what.escape_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T>(bytes: &[u8], read: impl AsyncFnOnce(&mut ReplyReader<&[u8]>) -> Result<T>) -> Result<T> {
        let mut replies = ReplyReader::new(bytes);
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(read(&mut replies))
    }

    #[test]
    fn every_form_of_answer_is_read() {
        let all = b"+OK\r\n:-3\r\n$-1\r\n$3\r\na\r\n\r\n-ERR no\r\n*2\r\n";
        let found = read(all, async |replies| {
            let mut found = Vec::new();
            for _ in 0..6 {
                found.push(replies.next(10).await?);
            }
            Ok(found)
        });
        let text = |text: &'static str| Reply::Text(Bytes::from(text));
        let refused = Reply::Refused("ERR no".to_owned());
        assert_eq!(found.unwrap(), [text("OK"), Reply::Number(-3), Reply::Nil, text("a\r\n"), refused, Reply::List(2)]);
    }

    #[test]
    fn an_oversized_reply_is_skipped() {
        let long = [&b"$200\r\n"[..], &[b'x'; 200], b"\r\n:1\r\n"].concat();
        let (first, next) =
            read(&long, async |replies| Ok((replies.next(199).await?, replies.next(0).await?))).unwrap();
        assert_eq!((first, next), (Reply::Long(Bytes::from(vec![b'x'; PREFIX_BYTES]), 200), Reply::Number(1)));
        let list = b"*3\r\n$2\r\nab\r\n$2\r\ncd\r\n$1\r\ne\r\n:1\r\n";
        for (most, found) in [(4, List::Long(5)), (5, List::Items(vec!["ab".into(), "cd".into(), "e".into()]))] {
            let (list, next) =
                read(list, async |replies| Ok((replies.list(most).await?, replies.next(0).await?))).unwrap();
            assert_eq!((list, next), (found, Reply::Number(1)));
        }
    }

    #[test]
    fn another_protocol_is_an_error_that_shows_its_words() {
        let error = read(b"HTTP/1.1 400 Bad Request\r\n", async |replies| replies.next(10).await).unwrap_err();
        assert!(error.to_string().contains("HTTP/1.1"), "{error}");
        assert!(read(b"$5\r\nab", async |replies| replies.next(10).await).is_err());
    }
}
