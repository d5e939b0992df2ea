//! `SORT` and `SORT_RO`: sort a list, set or sorted set, optionally by the values of other keys.
//!
//! The keys are read one after another, so the result may miss concurrent writes.

use crate::commands::filling::Filling;
use crate::commands::row::{Command, FIRST_KEY, MovableKeys, Reads, handler};
use crate::commands::split_key;
use crate::commands::strings::counters::decimal;
use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::{bytes_of, query, unexpected_reply, values};
use crate::exec::pages::Pages;
use crate::exec::read_batches::{BATCH_KEYS_MAX, Footprint};
use crate::exec::reply_budget::Charge;
use crate::exec::reply_builder::ReplyBuilder;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape};
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_core::limits::KEY_BYTES_MAX;
use meshwork_core::value::mutation::score;
use meshwork_core::value::query::By as Which;
use meshwork_core::value::{Kind, MutationResult, Query};
use std::cmp::Ordering;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("SORT", -2, FIRST_KEY, handler!(sort), "Return or store the elements of a collection in order")
        .movable_keys(MovableKeys::AfterStore)
        .reads(Reads::Collection)
        .reads_any_key()
        .atomic()
        .unbounded_if(|_| true),
    Command::read("SORT_RO", -2, FIRST_KEY, handler!(sort_ro), "Return the elements of a collection in order")
        .reads(Reads::Collection)
        .reads_any_key()
        .unbounded_if(|_| true),
];

/// The memory that storing an element takes beside its bytes.
const STORED_ELEMENT_BYTES: usize = 128;

/// The memory that is counted for sorting an element, beside its page.
const SORTED_ELEMENT_BYTES: usize = 48;
/// More elements are sorted on another thread.
const SORTED_HERE_MAX: usize = 4_096;

/// Sorts without holding up the other clients of this thread.
async fn sorted<T: Send + 'static>(
    mut items: Vec<T>,
    order: impl Fn(&T, &T) -> Ordering + Send + 'static,
) -> Result<Vec<T>, Reply> {
    let is_short = items.len() <= SORTED_HERE_MAX;
    let sort = move || {
        items.sort_by(order);
        items
    };
    if is_short {
        return Ok(sort());
    }
    tokio::task::spawn_blocking(sort).await.map_err(|_| Reply::err("the sort has failed: see the node's log"))
}

/// The parsed options of `SORT`.
#[derive(Debug, Default)]
struct SortOptions<'a> {
    /// The pattern of the keys that hold the weights; `None` sorts by the elements.
    by: Option<Pattern<'a>>,
    /// `BY` has no `*`: the elements stay in their order.
    as_is: bool,
    get: Vec<Pattern<'a>>,
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
    down: bool,
    by_text: bool,
    store: Option<&'a Bytes>,
}

/// A `BY` or `GET` pattern, which selects one value for each element.
#[derive(Clone, Copy, Debug)]
enum Pattern<'a> {
    /// `#`
    Element,
    /// A pattern without `*`, which selects no value.
    Nothing,
    /// The parts of a key before and after the `*`, and an optional hash field.
    Key(&'a [u8], &'a [u8], Option<&'a [u8]>),
}

impl<'a> Pattern<'a> {
    fn new(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Self::Nothing };
        let (before, behind) = (&text[..star], &text[star + 1..]);
        match behind.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < behind.len()) {
            Some(at) => Self::Key(before, &behind[..at], Some(&behind[at + 2..])),
            None => Self::Key(before, behind, None),
        }
    }

    /// The key for an element; `None` if the pattern has no key, or if the key's length is invalid.
    fn key(self, element: &[u8]) -> Option<Bytes> {
        let Self::Key(before, behind, _) = self else { return None };
        let length = before.len() + element.len() + behind.len();
        (1..=KEY_BYTES_MAX).contains(&length).then(|| [before, element, behind].concat().into())
    }
}

/// One value to look up.
struct Lookup<'a> {
    pattern: Pattern<'a>,
    element: &'a Bytes,
    key: Option<Bytes>,
}

impl AsRef<[u8]> for Lookup<'_> {
    fn as_ref(&self) -> &[u8] {
        self.key.as_deref().unwrap_or_default()
    }
}

impl Lookup<'_> {
    /// A value of another kind counts as missing.
    async fn value(&self, ctx: &Context<'_>) -> Result<Option<Bytes>, Reply> {
        match (self.pattern, &self.key) {
            (Pattern::Element, _) => Ok(Some(self.element.clone())),
            (Pattern::Key(_, _, Some(field)), Some(key)) => {
                match values(ctx, key, Kind::Hash, &[Bytes::copy_from_slice(field)]).await {
                    Err(refused) if refused == errors::wrong_type() => Ok(None),
                    found => Ok(found?.pop().flatten()),
                }
            }
            (_, Some(key)) => Ok(bytes_of(ctx, key).await?.filter(|value| Kind::of_value(value).is_none())),
            (_, None) => Ok(None),
        }
    }
}

/// Calls `each` with the value of every pattern for the first element, then for the second element, and so on.
async fn for_each_value(
    ctx: &Context<'_>,
    elements: &[Bytes],
    patterns: &[Pattern<'_>],
    mut each: impl AsyncFnMut(Option<Bytes>) -> Result<(), Reply>,
) -> Result<(), Reply> {
    let mut lookups = elements.iter().flat_map(|element| {
        patterns.iter().map(move |pattern| Lookup { pattern: *pattern, element, key: pattern.key(element) })
    });
    loop {
        let next: Vec<Lookup<'_>> = lookups.by_ref().take(BATCH_KEYS_MAX).collect();
        if next.is_empty() {
            return Ok(());
        }
        let mut batches = ctx.batches(&next, Footprint::Value);
        while let Some(batch) = batches.next().await {
            for value in join_all(batch.iter().map(|lookup| lookup.value(ctx))).await {
                each(value?).await?;
            }
        }
        ctx.account.yield_if_due().await;
    }
}

impl<'a> SortOptions<'a> {
    /// Parses the options. `stores` is false for `SORT_RO`.
    fn new(mut rest: &'a [Bytes], stores: bool) -> Result<Self, Reply> {
        let mut options = Self::default();
        while let Some((word, behind)) = rest.split_first() {
            rest = match (word.to_ascii_uppercase().as_slice(), behind) {
                (b"ASC", behind) => {
                    options.down = false;
                    behind
                }
                (b"DESC", behind) => {
                    options.down = true;
                    behind
                }
                (b"ALPHA", behind) => {
                    options.by_text = true;
                    behind
                }
                (b"LIMIT", [skip, most, behind @ ..]) => {
                    options.limit = Some(number(skip).zip(number(most)).ok_or_else(errors::not_an_integer)?);
                    behind
                }
                (b"STORE", [key, behind @ ..]) if stores => {
                    options.store = Some(key);
                    behind
                }
                (b"BY", [pattern, behind @ ..]) => {
                    options.by = Some(Pattern::new(pattern));
                    options.as_is = !pattern.contains(&b'*');
                    behind
                }
                (b"GET", [pattern, behind @ ..]) => {
                    options.get.push(Pattern::new(pattern));
                    behind
                }
                _ => return Err(errors::syntax()),
            };
        }
        Ok(options)
    }

    /// The selected elements of a list or sorted set, in its own order. It reads no others.
    async fn range(&self, ctx: &Context<'_>, key: &Bytes, kind: Kind) -> Result<Vec<Bytes>, Reply> {
        let selected = part(usize::MAX >> 1, self.limit);
        if selected.is_empty() {
            return Ok(Vec::new());
        }
        let [first, last] = [selected.start, selected.end - 1].map(|index| index as i64);
        let asked = match kind {
            Kind::List if self.down => Query::Items(-1 - last, -1 - first),
            Kind::List => Query::Items(first, last),
            _ => Query::Range { by: Which::Ranks(first, last), down: self.down, skip: 0, most: u64::MAX },
        };
        let mut found = match query(ctx, key, kind, asked).await? {
            MutationResult::Taken(found) => found,
            other => return Err(unexpected_reply(&other)),
        };
        if kind == Kind::List && self.down {
            found.reverse();
        }
        Ok(found.into_iter().step_by(if kind == Kind::List { 1 } else { 2 }).map(Bytes::from).collect())
    }

    /// The selected elements of the collection `held`, after a sort of all.
    async fn sort_all(
        &self,
        ctx: &Context<'_>,
        key: &Bytes,
        held: Option<Bytes>,
        charge: &mut Charge<'_>,
    ) -> Result<Vec<Bytes>, Reply> {
        let (kind, mut scored) = (held.as_deref().and_then(Kind::of_value), Vec::new());
        let keep = async |page: &Bytes, name: &[u8], value: &[u8]| {
            let score = if kind == Some(Kind::SortedSet) { score(value) } else { 0.0 };
            let element = page.slice_ref(if kind == Some(Kind::List) { value } else { name });
            scored.push((score, element));
            charge.add(SORTED_ELEMENT_BYTES).await
        };
        let pages = Pages::of(ctx, key, held, usize::MAX).await?;
        pages.for_each(keep).await?;
        if kind != Some(Kind::List) {
            let order = |(a_score, a): &(f64, Bytes), (b_score, b): &(f64, Bytes)| {
                a_score.total_cmp(b_score).then_with(|| a.cmp(b))
            };
            scored = sorted(scored, order).await?;
        }
        let elements = scored.into_iter().map(|(_, element)| element).collect();
        let mut sorted = self.sort(ctx, elements, kind == Some(Kind::Set), charge).await?;
        charge.subtract(SORTED_ELEMENT_BYTES * sorted.len());
        let part = part(sorted.len(), self.limit);
        sorted.truncate(part.end);
        sorted.drain(..part.start);
        Ok(sorted)
    }

    async fn sort(
        &self,
        ctx: &Context<'_>,
        elements: Vec<Bytes>,
        is_set: bool,
        charge: &mut Charge<'_>,
    ) -> Result<Vec<Bytes>, Reply> {
        // A set has no order, so a list that is stored from it is sorted by name.
        let by_text = self.by_text || self.as_is && is_set && self.store.is_some();
        if self.as_is && !(is_set && self.store.is_some()) {
            return Ok(elements);
        }
        let by = self.by.filter(|_| !self.as_is);
        let (mut keyed, mut bytes) = (Vec::with_capacity(elements.len()), 0);
        let mut keep = async |text: Option<Bytes>| {
            let number = match &text {
                Some(text) if !by_text => {
                    to_number(text).ok_or_else(|| Reply::err("One or more scores can't be converted into double"))?
                }
                _ => 0.0,
            };
            let text = text.filter(|_| by_text);
            let more = text.as_ref().filter(|_| by.is_some()).map_or(0, Bytes::len);
            keyed.push((number, text, elements[keyed.len()].clone()));
            bytes += more;
            charge.add(more).await
        };
        match by {
            Some(by) => for_each_value(ctx, &elements, &[by], keep).await?,
            None => {
                for element in &elements {
                    keep(Some(element.clone())).await?;
                }
            }
        }
        // With `BY` and `ALPHA`, elements with equal weights keep their order.
        let (is_stable, down) = (by.is_some() && by_text, self.down);
        let order = move |(a, a_text, a_element): &(f64, Option<Bytes>, Bytes), (b, b_text, b_element): &_| {
            let first = if by_text { a_text.cmp(b_text) } else { f64::total_cmp(a, b) };
            if is_stable { first } else { first.then_with(|| Bytes::cmp(a_element, b_element)) }
        };
        let keyed = sorted(keyed, move |a, b| if down { order(b, a) } else { order(a, b) }).await?;
        charge.subtract(bytes);
        Ok(keyed.into_iter().map(|(.., element)| element).collect())
    }
}

/// Parses a weight as Redis does: an empty string is 0, and leading whitespace is allowed.
fn to_number(text: &[u8]) -> Option<f64> {
    let text = text.trim_ascii_start();
    // Adding 0.0 turns -0 into 0, so that both sort as equal.
    if text.is_empty() { Some(0.0) } else { decimal(text).map(|number| number + 0.0) }
}

/// The range of indexes that `LIMIT` selects from `count` elements.
fn part(count: usize, limit: Option<(i64, i64)>) -> std::ops::Range<usize> {
    let Some((skip, most)) = limit else { return 0..count };
    let first = usize::try_from(skip).unwrap_or(0).min(count);
    // A negative count selects all elements.
    let most = usize::try_from(most).unwrap_or(count);
    first..first.saturating_add(most).min(count)
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE destination]`
async fn sort(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    run(ctx, true, arguments).await
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]`
async fn sort_ro(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    run(ctx, false, arguments).await
}

async fn run(ctx: &Context<'_>, stores: bool, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, options) = split_key(arguments);
    let options = SortOptions::new(options, stores)?;
    let held = bytes_of(ctx, key).await?;
    let kind = held.as_ref().and_then(|value| Kind::of_value(value));
    if held.is_some() && !matches!(kind, Some(Kind::List | Kind::Set | Kind::SortedSet)) {
        return Err(errors::wrong_type());
    }
    let mut reply = ReplyBuilder::new(ctx, Shape::Array);
    let sorted = match kind {
        Some(kind @ (Kind::List | Kind::SortedSet)) if options.as_is => options.range(ctx, key, kind).await?,
        _ => options.sort_all(ctx, key, held, reply.charge()).await?,
    };
    let mut stored = Vec::new();
    let mut emit = async |value: Option<Bytes>| {
        if options.store.is_none() {
            return reply.push(&value.map_or(Reply::Nil, Reply::Bulk)).await;
        }
        let value = value.unwrap_or_default();
        reply.charge().add(STORED_ELEMENT_BYTES + value.len()).await?;
        stored.push(value);
        Ok(())
    };
    if options.get.is_empty() {
        for element in sorted {
            emit(Some(element)).await?;
        }
    } else {
        for_each_value(ctx, &sorted, &options.get, emit).await?;
    }
    let Some(to) = options.store else { return Ok(reply.finish()) };
    let mut filling = Filling::begin(ctx, to, Kind::List, Expiry::Default).await?;
    filling.add(stored.into_iter().map(|value| ([], value, None))).await?;
    Ok(filling.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_name_keys_and_fields() {
        let parts = |text: &'static str| match Pattern::new(text.as_bytes()) {
            Pattern::Key(before, behind, field) => {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                format!("{}|{}|{}", text(before), text(behind), field.map_or("-".to_owned(), text))
            }
            Pattern::Element => "#".to_owned(),
            Pattern::Nothing => "nothing".to_owned(),
        };
        let all = ["#", "w_*", "user:*:x->age", "*->", "a->*", "plain", "*"].map(parts);
        assert_eq!(all, ["#", "w_||-", "user:|:x|age", "|->|-", "a->||-", "nothing", "||-"]);
    }

    #[test]
    fn a_limit_takes_a_part() {
        let all = [None, Some((1, 2)), Some((-1, 2)), Some((1, -1)), Some((9, 1)), Some((0, 0)), Some((2, i64::MAX))];
        assert_eq!(all.map(|limit| part(3, limit)), [0..3, 1..3, 0..2, 1..3, 3..3, 0..0, 2..3]);
    }
}
