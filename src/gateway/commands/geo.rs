//! Geo commands. A geo index is a sorted set whose scores encode positions.
//!
//! A score interleaves 26 bits of latitude with 26 bits of longitude. The members in one cell of the map therefore have
//! consecutive scores, and a search reads only the cells that its shape touches.

use crate::commands::events::{EventClass, EventOn, KeyEvent};
use crate::commands::row::{
    Command, FIRST_KEY, KeyCommand, MovableKeys, Reads, TWO_KEYS, WriteOrder, handler, is_geo_store as is_store,
};
use crate::commands::zsets::{self, float, pairs};
use crate::commands::{filling, split_key};
use crate::exec::context::Context;
use crate::exec::mutation::{bytes_of, unexpected_reply, value, values};
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape as ReplyShape};
use bytes::Bytes;
use meshwork_core::value::mutation::score;
use meshwork_core::value::query::By;
use meshwork_core::value::{Kind, MutationResult, Query};
use std::collections::BTreeSet;

pub(super) const COMMANDS: &[Command] = &[
    Command::write("GEOADD", -5, FIRST_KEY, handler!(geoadd), "Add members with positions")
        .order(WriteOrder::OptionsAt(2))
        .reads(Reads::Nothing)
        .event(EventClass::SortedSet, "zadd", EventOn::NonEmpty),
    Command::read("GEODIST", -4, FIRST_KEY, handler!(geodist), "Return the distance of two members")
        .reads(Reads::Nothing),
    Command::read("GEOHASH", -2, FIRST_KEY, handler!(geohash), "Return the geohashes of members")
        .reads(Reads::Collection),
    Command::read("GEOPOS", -2, FIRST_KEY, handler!(geopos), "Return the positions of members")
        .reads(Reads::Collection),
    Command::read("GEORADIUS", -6, FIRST_KEY, handler!(georadius), "Return members near a position")
        .reads(Reads::Collection)
        .storing_as(&GEORADIUS_STORE),
    Command::read("GEORADIUSBYMEMBER", -5, FIRST_KEY, handler!(georadiusbymember), "Return members near another one")
        .reads(Reads::Collection)
        .storing_as(&GEORADIUSBYMEMBER_STORE),
    Command::read(
        "GEORADIUSBYMEMBER_RO",
        -5,
        FIRST_KEY,
        handler!(georadiusbymember),
        "Return members near another one",
    )
    .reads(Reads::Collection),
    Command::read("GEORADIUS_RO", -6, FIRST_KEY, handler!(georadius), "Return members near a position")
        .reads(Reads::Collection),
    Command::read("GEOSEARCH", -7, FIRST_KEY, handler!(geosearch), "Return members in a circle or box")
        .reads(Reads::Collection),
    Command::write("GEOSEARCHSTORE", -8, TWO_KEYS, handler!(geosearchstore), "Store the members in a circle or box")
        .reads(Reads::Collection)
        .store_event(EventClass::SortedSet, "geosearchstore", 1),
];

const GEORADIUS_STORE: Command = storing("GEORADIUS", -6, handler!(georadius_store));
const GEORADIUSBYMEMBER_STORE: Command = storing("GEORADIUSBYMEMBER", -5, handler!(georadiusbymember_store));

/// The row of a radius search with `STORE` or `STOREDIST`.
const fn storing(name: &'static str, arity: i64, handler: KeyCommand) -> Command {
    Command::write(name, arity, FIRST_KEY, handler, "Store the members in a circle")
        .movable_keys(MovableKeys::AfterGeoStore { options_from: arity.unsigned_abs() as usize })
        .reads(Reads::Collection)
        .atomic()
        .events(&["georadiusstore"], store_events)
}

fn store_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    // A member may be called `STORE`, too. It comes before the options.
    let option = arguments.windows(2).rfind(|pair| is_store(&pair[0]));
    option.map(|pair| KeyEvent::new(EventClass::SortedSet, "georadiusstore", &pair[1])).into_iter().collect()
}

/// Bits of each coordinate.
const BITS: u32 = 26;
/// The largest longitude and latitude, in degrees. Positions closer to the poles cannot be stored.
const LONGITUDE: f64 = 180.0;
const LATITUDE: f64 = 85.051_128_78;
/// Radius of the earth in meters; Redis uses the same value.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// The base 32 alphabet of standard geohashes.
const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// The commands that search. They differ in how they name center and shape, and in their options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchCommand {
    Radius,
    RadiusByMember,
    Search,
    SearchStore,
}

/// A position, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Point {
    longitude: f64,
    latitude: f64,
}

/// The index of the interval that contains `value`, if `-end..end` is divided into `2^bits` intervals.
fn part(value: f64, end: f64, bits: u32) -> u64 {
    let parts = f64::from(1_u32 << bits);
    ((value + end) / (2.0 * end) * parts).clamp(0.0, parts - 1.0) as u64
}

/// Inserts a zero before each bit.
fn spread(bits: u64) -> u64 {
    (0..BITS).map(|at| (bits >> at & 1) << (2 * at)).sum()
}

/// The inverse of `spread`.
fn gather(bits: u64) -> u32 {
    (0..BITS).map(|at| ((bits >> (2 * at)) as u32 & 1) << at).sum()
}

impl Point {
    fn new(longitude: &[u8], latitude: &[u8]) -> Result<Self, Reply> {
        let (longitude, latitude) = (float(longitude)?, float(latitude)?);
        if longitude.abs() <= LONGITUDE && latitude.abs() <= LATITUDE {
            return Ok(Self { longitude, latitude });
        }
        Err(Reply::err(format_args!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
    }

    /// The cell that contains the point, at a precision of `bits` for each coordinate.
    fn cell(self, bits: u32, latitude_end: f64) -> u64 {
        spread(part(self.latitude, latitude_end, bits)) | spread(part(self.longitude, LONGITUDE, bits)) << 1
    }

    fn score(self) -> f64 {
        self.cell(BITS, LATITUDE) as f64
    }

    /// The center of the cell that a score encodes.
    fn of(score: f64) -> Self {
        let cell = score as u64;
        let center = |part: u32, end: f64| {
            let at = |part: f64| -end + part / f64::from(1_u32 << BITS) * (2.0 * end);
            ((at(f64::from(part)) + at(f64::from(part) + 1.0)) / 2.0).clamp(-end, end)
        };
        Self { longitude: center(gather(cell >> 1), LONGITUDE), latitude: center(gather(cell), LATITUDE) }
    }

    /// The distance to another point in meters, by the haversine formula.
    fn distance(self, other: Self) -> f64 {
        let [from, to] = [self, other].map(|point| point.latitude.to_radians());
        let up = ((to - from) / 2.0).sin();
        let along = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if along == 0.0 {
            return EARTH_RADIUS * (to - from).abs();
        }
        2.0 * EARTH_RADIUS * (up * up + from.cos() * to.cos() * along * along).sqrt().asin()
    }

    fn to_reply(self) -> Reply {
        let text = |degrees: f64| {
            let text = format!("{degrees:.17}");
            Reply::Digits(text.trim_end_matches('0').trim_end_matches('.').to_owned())
        };
        Reply::Array(vec![text(self.longitude), text(self.latitude)])
    }
}

/// The length of a unit in meters.
fn unit(name: &[u8]) -> Result<f64, Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Reply::err("unsupported unit provided. please use M, KM, FT, MI")),
    }
}

fn distance_reply(meters: f64, unit: f64) -> Reply {
    Reply::bulk(format!("{:.4}", meters / unit))
}

/// The area of a search around its center, in meters.
#[derive(Clone, Copy, Debug)]
enum Shape {
    Circle(f64),
    /// Half the width and half the height.
    Box(f64, f64),
}

impl Shape {
    /// The distance of a point from the center; `None` if the point is outside the shape.
    fn reaches(self, center: Point, point: Point) -> Option<f64> {
        let fits = match self {
            Self::Circle(radius) => center.distance(point) <= radius,
            Self::Box(side, height) => {
                let beside = Point { longitude: center.longitude, latitude: point.latitude };
                let above = Point { longitude: point.longitude, latitude: center.latitude };
                point.distance(above) <= height && point.distance(beside) <= side
            }
        };
        fits.then(|| center.distance(point))
    }

    /// The score ranges of the cells that cover the shape, four at most.
    fn scores(self, center: Point) -> BTreeSet<(u64, u64)> {
        let (side, height) = match self {
            Self::Circle(radius) => (radius, radius),
            Self::Box(side, height) => (side, height),
        };
        let up = (height / EARTH_RADIUS).to_degrees();
        let highest = (center.latitude.abs() + up).min(90.0).to_radians();
        let far = (side / (2.0 * EARTH_RADIUS)).min(std::f64::consts::FRAC_PI_2).sin() / highest.cos();
        let along = if far < 1.0 { 2.0 * far.asin().to_degrees() } else { LONGITUDE };
        // Each cell is at least as large as the shape, so the cells of its four corners cover it.
        let fits = |bits: &u32| {
            let parts = f64::from(1_u32 << bits);
            along < LONGITUDE / parts && up < LATITUDE / parts
        };
        let bits = (0..=BITS).rev().find(fits).unwrap_or_default();
        let corners = [(-along, -up), (-along, up), (along, -up), (along, up)].map(|(along, up)| {
            let longitude = center.longitude + along;
            // Wrap around at the antimeridian.
            let longitude =
                if longitude.abs() > LONGITUDE { longitude - 360.0 * longitude.signum() } else { longitude };
            let cell = Point { longitude, latitude: center.latitude + up }.cell(bits, LATITUDE);
            let rest = 2 * (BITS - bits);
            (cell << rest, ((cell + 1) << rest) - 1)
        });
        corners.into()
    }
}

/// A member that a search has found.
struct Found {
    name: Vec<u8>,
    score: f64,
    distance: f64,
}

/// A search with its options.
#[derive(Default)]
struct Search {
    center: Option<Center>,
    shape: Option<Shape>,
    unit: f64,
    /// `Some(true)` sorts the nearest member first.
    up: Option<bool>,
    /// The options `COUNT` and `ANY`.
    most: Option<(usize, bool)>,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    stores_distance: bool,
    /// The key after `STORE` or `STOREDIST` of a radius search.
    destination: Option<Bytes>,
}

enum Center {
    Point(Point),
    Member(Bytes),
}

/// Takes the next word of an option.
fn next<'a>(words: &mut impl Iterator<Item = &'a Bytes>) -> Result<&'a Bytes, Reply> {
    words.next().ok_or_else(errors::syntax)
}

/// Parses a length. `name` and `of_all` name it in the error messages.
fn length(text: &[u8], name: &str, of_all: &str) -> Result<f64, Reply> {
    let length = float(text).map_err(|_| Reply::err(format_args!("need numeric {name}")))?;
    if length < 0.0 { Err(Reply::err(format_args!("{of_all} cannot be negative"))) } else { Ok(length) }
}

impl Search {
    /// Parses the arguments after the key. `GEORADIUS` gives center and radius by position, without keywords.
    fn new(command: SearchCommand, arguments: &[Bytes]) -> Result<Self, Reply> {
        let mut search = Self { unit: 1.0, ..Self::default() };
        let mut rest = arguments.iter();
        let searches = matches!(command, SearchCommand::Search | SearchCommand::SearchStore);
        if !searches {
            search.center = Some(if command == SearchCommand::RadiusByMember {
                Center::Member(next(&mut rest)?.clone())
            } else {
                Center::Point(Point::new(next(&mut rest)?, next(&mut rest)?)?)
            });
            let radius = length(next(&mut rest)?, "radius", "radius")?;
            search.unit = unit(next(&mut rest)?)?;
            search.shape = Some(Shape::Circle(radius * search.unit));
        }

        // As in Redis, an option may be repeated, and its last value counts.
        let mut any = false;
        while let Some(option) = rest.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"FROMMEMBER" if searches && !matches!(search.center, Some(Center::Point(_))) => {
                    search.center = Some(Center::Member(next(&mut rest)?.clone()));
                }
                b"FROMLONLAT" if searches && !matches!(search.center, Some(Center::Member(_))) => {
                    search.center = Some(Center::Point(Point::new(next(&mut rest)?, next(&mut rest)?)?));
                }
                b"BYRADIUS" if searches && !matches!(search.shape, Some(Shape::Box(..))) => {
                    let radius = length(next(&mut rest)?, "radius", "radius")?;
                    search.unit = unit(next(&mut rest)?)?;
                    search.shape = Some(Shape::Circle(radius * search.unit));
                }
                b"BYBOX" if searches && !matches!(search.shape, Some(Shape::Circle(_))) => {
                    let width = length(next(&mut rest)?, "width", "height or width")?;
                    let height = length(next(&mut rest)?, "height", "height or width")?;
                    search.unit = unit(next(&mut rest)?)?;
                    search.shape = Some(Shape::Box(width * search.unit / 2.0, height * search.unit / 2.0));
                }
                b"ASC" => search.up = Some(true),
                b"DESC" => search.up = Some(false),
                b"COUNT" => {
                    let most = number(next(&mut rest)?).ok_or_else(errors::not_an_integer)?;
                    let Some(most) = usize::try_from(most).ok().filter(|most| *most > 0) else {
                        return Err(Reply::err("COUNT must be > 0"));
                    };
                    search.most = Some((most, false));
                }
                b"ANY" => any = true,
                b"WITHDIST" if command != SearchCommand::SearchStore => search.with_distance = true,
                b"WITHHASH" if command != SearchCommand::SearchStore => search.with_hash = true,
                b"WITHCOORD" if command != SearchCommand::SearchStore => search.with_position = true,
                b"STOREDIST" if command == SearchCommand::SearchStore => search.stores_distance = true,
                word @ (b"STORE" | b"STOREDIST") if !searches => {
                    (search.destination, search.stores_distance) =
                        (Some(next(&mut rest)?.clone()), word == b"STOREDIST");
                }
                _ => return Err(errors::syntax()),
            }
        }
        if search.destination.is_some() && (search.with_distance || search.with_hash || search.with_position) {
            return Err(Reply::err(
                "STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
            ));
        }
        match &mut search.most {
            Some((_, is_any)) => *is_any = any,
            None if any => return Err(Reply::err("the ANY argument requires COUNT argument")),
            None => {}
        }
        Ok(search)
    }

    /// Finds the members of a sorted set that are in the area, in the requested order.
    async fn run(&self, ctx: &Context<'_>, key: &Bytes, name: &str) -> Result<Vec<Found>, Reply> {
        let Some(center) = &self.center else {
            return Err(Reply::err(format_args!(
                "exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        };
        let Some(shape) = self.shape else {
            return Err(Reply::err(format_args!("exactly one of BYRADIUS and BYBOX can be specified for {name}")));
        };
        let Some(value) = bytes_of(ctx, key).await? else { return Ok(Vec::new()) };
        let search = async |set: State<'_>| members_within(ctx, set, center, shape).await;
        let mut found = read_state(ctx, key, (Kind::SortedSet, &value), search).await?;
        // Cells may overlap.
        found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        found.dedup_by(|one, other| one.name == other.name);
        // Redis visits the members of a cell in the order of their scores. `ANY` takes the first ones.
        found.sort_by(|one, other| one.score.total_cmp(&other.score));
        if let Some((most, true)) = self.most {
            found.truncate(most);
        }
        let nearest_first = match (self.up, self.most) {
            (None, Some((_, false))) => Some(true),
            (up, _) => up,
        };
        if let Some(up) = nearest_first {
            found.sort_by(|one, other| {
                let order = one.distance.total_cmp(&other.distance);
                if up { order } else { order.reverse() }
            });
        }
        found.truncate(self.most.map_or(usize::MAX, |(most, _)| most));
        Ok(found)
    }

    fn to_reply(&self, found: Found) -> Reply {
        let name = Reply::Bulk(found.name.into());
        if !self.with_distance && !self.with_hash && !self.with_position {
            return name;
        }
        let distance = self.with_distance.then(|| distance_reply(found.distance, self.unit));
        let hash = self.with_hash.then(|| Reply::number(found.score as u64));
        let position = self.with_position.then(|| Point::of(found.score).to_reply());
        Reply::Array([Some(name), distance, hash, position].into_iter().flatten().collect())
    }
}

/// The scores of members.
async fn scores(ctx: &Context<'_>, key: &Bytes, members: &[Bytes]) -> Result<Vec<Option<f64>>, Reply> {
    let found = values(ctx, key, Kind::SortedSet, members).await?;
    Ok(found.into_iter().map(|value| value.map(|value| score(&value))).collect())
}

/// The members of a sorted set that lie in a shape around `center`.
async fn members_within(
    ctx: &Context<'_>,
    mut set: State<'_>,
    center: &Center,
    shape: Shape,
) -> Result<Vec<Found>, Reply> {
    let center = match center {
        Center::Point(point) => *point,
        Center::Member(member) => match value(set.query(Query::Values(vec![member])).await?)? {
            Some(encoded) => Point::of(score(&encoded)),
            None if set.query(Query::Count).await? == MutationResult::Count(Some(0)) => return Ok(Vec::new()),
            None => return Err(Reply::err("could not decode requested zset member")),
        },
    };
    let mut found = Vec::new();
    for (first, last) in shape.scores(center) {
        let by = By::Scores(first as f64, last as f64);
        let members = match set.query(Query::Range { by, down: false, skip: 0, most: u64::MAX }).await? {
            MutationResult::Taken(members) => pairs(members),
            other => return Err(unexpected_reply(&other)),
        };
        for (name, score) in members {
            found.extend(shape.reaches(center, Point::of(score)).map(|distance| Found { name, score, distance }));
            ctx.account.tick().await;
        }
    }
    Ok(found)
}

/// Builds an array in steps, because formatting many coordinates takes long.
async fn array(ctx: &Context<'_>, elements: impl Iterator<Item = Reply>) -> Result<Reply, Reply> {
    let mut reply = ReplyBuilder::new(ctx, ReplyShape::Array);
    for element in elements {
        reply.push(&element).await?;
    }
    Ok(reply.finish())
}

/// `GEODIST key member member [M | KM | FT | MI]`
async fn geodist(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let unit = match rest {
        [_, _] => 1.0,
        [_, _, name] => unit(name)?,
        _ => return Err(errors::syntax()),
    };
    Ok(match scores(ctx, key, &rest[..2]).await?[..] {
        [Some(one), Some(other)] => distance_reply(Point::of(one).distance(Point::of(other)), unit),
        _ => Reply::Nil,
    })
}

/// `GEOHASH key member …`
async fn geohash(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    if rest.is_empty() {
        return Ok(Reply::Array(Vec::new()));
    }
    let hash = |score: f64| {
        // A standard geohash has a latitude range from pole to pole, and 55 bits.
        let cell = Point::of(score).cell(BITS, 90.0);
        let digit = |at: u32| if at < 10 { cell >> (2 * BITS - 5 * (at + 1)) & 31 } else { 0 };
        Reply::bulk((0..11).map(|at| char::from(DIGITS[digit(at) as usize])).collect::<String>())
    };
    let scores = scores(ctx, key, rest).await?.into_iter();
    array(ctx, scores.map(|score| score.map_or(Reply::Nil, hash))).await
}

/// `GEOPOS key member …`
async fn geopos(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    if rest.is_empty() {
        return Ok(Reply::Array(Vec::new()));
    }
    let scores = scores(ctx, key, rest).await?.into_iter();
    array(ctx, scores.map(|score| score.map_or(Reply::NullArray, |it| Point::of(it).to_reply()))).await
}

/// `GEORADIUS key longitude latitude radius unit [option …]`
async fn georadius(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    search(ctx, SearchCommand::Radius, "GEORADIUS", arguments).await
}

/// `GEORADIUSBYMEMBER key member radius unit [option …]`
async fn georadiusbymember(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    search(ctx, SearchCommand::RadiusByMember, "GEORADIUSBYMEMBER", arguments).await
}

/// `GEOSEARCH key FROMMEMBER|FROMLONLAT … BYRADIUS|BYBOX … [option …]`
async fn geosearch(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    search(ctx, SearchCommand::Search, "GEOSEARCH", arguments).await
}

async fn search(ctx: &Context<'_>, command: SearchCommand, name: &str, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let search = Search::new(command, rest)?;
    if search.destination.is_some() {
        // The commands that end with `_RO` do not store.
        return Err(errors::syntax());
    }
    let found = search.run(ctx, key, name).await?;
    array(ctx, found.into_iter().map(|found| search.to_reply(found))).await
}

/// `GEOSEARCHSTORE destination source FROMMEMBER|FROMLONLAT … BYRADIUS|BYBOX … [option …]`
async fn geosearchstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let search = Search::new(SearchCommand::SearchStore, &rest[1..])?;
    store(ctx, &search, &rest[0], key).await
}

/// `GEORADIUS key longitude latitude radius unit [option …] STORE|STOREDIST destination`
async fn georadius_store(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    radius_store(ctx, SearchCommand::Radius, arguments).await
}

/// `GEORADIUSBYMEMBER key member radius unit [option …] STORE|STOREDIST destination`
async fn georadiusbymember_store(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    radius_store(ctx, SearchCommand::RadiusByMember, arguments).await
}

async fn radius_store(ctx: &Context<'_>, command: SearchCommand, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let search = Search::new(command, rest)?;
    store(ctx, &search, key, search.destination.as_ref().ok_or_else(errors::syntax)?).await
}

/// Replaces `key` with the members that a search finds in `source`.
async fn store(ctx: &Context<'_>, search: &Search, source: &Bytes, key: &Bytes) -> Result<Reply, Reply> {
    let found = search.run(ctx, source, "GEOSEARCHSTORE").await?.into_iter();
    let score = |found: &Found| if search.stores_distance { found.distance / search.unit } else { found.score };
    let members = found.map(|found| {
        let score = score(&found);
        (found.name, score)
    });
    filling::store_sorted_set(ctx, key, members).await
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member …`: a `ZADD` with positions as scores.
async fn geoadd(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let is_option = |word: &&Bytes| [&b"NX"[..], b"XX", b"CH"].iter().any(|option| word.eq_ignore_ascii_case(option));
    let (options, members) = arguments.split_at(arguments.iter().take_while(is_option).count());
    let names = |name: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(name));
    if members.is_empty() || !members.len().is_multiple_of(3) || names(b"NX") && names(b"XX") {
        return Err(errors::syntax());
    }
    let mut words = [std::slice::from_ref(key), options].concat();
    for member in members.as_chunks::<3>().0 {
        let score = Point::new(&member[0], &member[1])?.score();
        words.extend([Bytes::from(score.to_string()), member[2].clone()]);
    }
    zsets::zadd(ctx, &words).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_reads_every_part_of_the_map_that_it_touches() {
        let mut seed = 7_u64;
        let mut draw = |most: f64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 11) as f64 / (1_u64 << 53) as f64 * most
        };
        let mut reached = 0;
        for _ in 0..200_000 {
            let center = Point { longitude: draw(360.0) - 180.0, latitude: draw(170.0) - 85.0 };
            // Sizes reach half the circumference of the earth; most are far smaller.
            let size = 10_f64.powf(draw(7.3));
            let shape = if draw(1.0) < 0.5 { Shape::Circle(size) } else { Shape::Box(size, draw(size)) };
            let degrees = (size / EARTH_RADIUS).to_degrees();
            let mut longitude = center.longitude + draw(4.0 * degrees) - 2.0 * degrees;
            longitude = (longitude + 540.0).rem_euclid(360.0) - 180.0;
            let latitude = (center.latitude + draw(2.0 * degrees) - degrees).clamp(-LATITUDE, LATITUDE);
            let point = Point::of(Point { longitude, latitude }.score());
            if shape.reaches(center, point).is_some() {
                reached += 1;
                let score = point.score() as u64;
                let is_read = shape.scores(center).iter().any(|(first, last)| (*first..=*last).contains(&score));
                assert!(is_read, "{center:?} {shape:?} {point:?}");
            }
        }
        assert!(reached > 20_000, "{reached}");
    }
}
