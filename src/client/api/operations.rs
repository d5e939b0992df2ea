//! The builders of calls on one key, which end in `.await`.
//!
//! Each is a [`Call`] and a function that decodes its response. Nothing happens before the first poll, and the call
//! itself does not allocate. Dropping a call releases its resources; a dropped write may or may not have been applied.

use crate::engine::call::Call;
use crate::engine::decode::{entry, touched, value, written};
use crate::engine::op::Payload;
use crate::net::connection::Connection;
use crate::net::pending::Response;
use crate::profile::{Deadline, Profile};
use crate::{DeleteOutcome, Entry, Error, SetOutcome};
use bytes::Bytes;
use meshwork_core::value::merge_rules::WriteClass;
use meshwork_core::{
    value::Version,
    wire::{Condition, Consistency, ReadPurpose, Ttl},
};
use std::{
    future::{Future, IntoFuture},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

/// The value type of calls that carry no value.
pub(crate) type NoValue = [u8; 0];

/// Reads a call's answer.
pub(crate) type Finish<T> = fn(Response, Arc<Connection>) -> Result<T, Error>;

/// A call under way. Made by awaiting a builder, or by its `into_future`.
#[must_use = "futures do nothing unless awaited"]
pub struct OpFuture<'a, K, V, T> {
    pub(crate) call: Call<'a, K, V>,
    pub(crate) finish: Finish<T>,
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>, T> Future for OpFuture<'_, K, V, T> {
    type Output = Result<T, Error>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (answer, link) = ready!(Pin::new(&mut self.call).poll(context))?;
        Poll::Ready((self.finish)(answer, link).map_err(|error| self.call.lend().about(error)))
    }
}

/// The options that every call takes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Options<'a> {
    pub(crate) consistency: Consistency,
    pub(crate) deadline: Option<Deadline>,
    pub(crate) profile: Option<&'a Profile>,
}

impl<'a> Options<'a> {
    /// Whether the caller has set no option.
    pub(crate) fn are_default(&self) -> bool {
        self.consistency == Consistency::default() && self.deadline.is_none() && self.profile.is_none()
    }

    pub(crate) fn apply<K, V>(self, call: &mut Call<'a, K, V>) {
        let Self { consistency, deadline, profile } = self;
        (call.consistency, call.deadline, call.profile) = (consistency, deadline, profile);
    }
}

/// The methods for `Options`, of a builder that keeps them in this field, or has a `Call` there.
macro_rules! common_options {
    ($($field:ident).+) => {
        /// How many replicas must answer, instead of what the namespace says.
        pub fn consistency(mut self, consistency: $crate::Consistency) -> Self {
            self.$($field).+.consistency = consistency;
            self
        }

        /// How long the call may last, instead of what the profile says.
        pub fn deadline(mut self, deadline: impl Into<$crate::Deadline>) -> Self {
            self.$($field).+.deadline = Some(deadline.into());
            self
        }

        /// Uses this profile instead of the mesh's.
        pub fn profile(mut self, profile: &'a $crate::Profile) -> Self {
            self.$($field).+.profile = Some(profile);
            self
        }
    };
}
pub(crate) use common_options;

macro_rules! operation {
    ($(#[$doc:meta])* $name:ident<$value:ident> -> $output:ty, $finish:path) => {
        $(#[$doc])*
        #[must_use = "calls do nothing unless awaited"]
        pub struct $name<'a, K, V = NoValue> {
            pub(crate) call: Call<'a, K, V>,
        }

        impl<'a, K, V> $name<'a, K, V> {
            common_options!(call);
        }

        impl<'a, K: AsRef<[u8]>, V: AsRef<[u8]>> IntoFuture for $name<'a, K, V> {
            type Output = Result<$output, Error>;
            type IntoFuture = OpFuture<'a, K, V, $output>;

            fn into_future(self) -> Self::IntoFuture {
                OpFuture { call: self.call, finish: $finish }
            }
        }
    };
}

operation! {
    /// Reads a value, or `None` on a miss. See [`Namespace::get`](crate::Namespace::get).
    Get<NoValue> -> Option<Bytes>, value
}
operation! {
    /// Reads a value with its metadata. See [`Namespace::get_entry`](crate::Namespace::get_entry).
    GetEntry<NoValue> -> Option<Entry>, entry
}
operation! {
    /// Writes a value. See [`Namespace::set`](crate::Namespace::set).
    Set<V> -> SetOutcome, written
}
operation! {
    /// Deletes a value. See [`Namespace::delete`](crate::Namespace::delete).
    Delete<NoValue> -> DeleteOutcome, written
}
operation! {
    /// Sets a value's TTL, and returns whether the key had a value. See [`Namespace::touch`](crate::Namespace::touch).
    Touch<NoValue> -> bool, touched
}

impl<K, V> Get<'_, K, V> {
    /// Sets whether a value that is not loaded in time is a miss or an error.
    #[doc(hidden)]
    pub fn purpose(mut self, purpose: ReadPurpose) -> Self {
        self.call.payload = Payload::Get(purpose);
        self
    }
}

impl<K, V> Set<'_, K, V> {
    fn with(mut self, new_ttl: Option<Ttl>, new_condition: Option<Condition>) -> Self {
        if let Payload::Put { ttl, condition, .. } = &mut self.call.payload {
            *ttl = new_ttl.unwrap_or(*ttl);
            *condition = new_condition.unwrap_or(*condition);
        }
        self
    }

    /// Sets the TTL. It must be at least 1 ms, and end by the year 2500.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with(Some(millis(ttl)), None)
    }

    /// Never expires, whatever the namespace's default is.
    pub fn no_expiry(self) -> Self {
        self.with(Some(Ttl::Never), None)
    }

    /// Keeps the expiry of the replaced value. A new key gets the namespace's default TTL.
    pub fn keep_ttl(self) -> Self {
        self.with(Some(Ttl::Keep), None)
    }

    /// Says how the value of a conditional write follows from the old one.
    #[doc(hidden)]
    pub fn with_class(mut self, class: WriteClass) -> Self {
        self.call.class = class;
        self
    }

    /// Sets the expiry in its wire form.
    #[doc(hidden)]
    pub fn with_ttl(self, ttl: Ttl) -> Self {
        self.with(Some(ttl), None)
    }

    /// Writes only if the key has no value. Exactly one of several writers gets `applied`. For faults, see "Limits" on
    /// the crate's front page.
    pub fn if_absent(self) -> Self {
        self.with(None, Some(Condition::IfAbsent))
    }

    /// Writes only if the current value has this version. Unless there is a fault, exactly one of several writers gets
    /// `applied`.
    pub fn if_version(self, version: Version) -> Self {
        self.with(None, Some(Condition::IfVersion(version)))
    }
}

impl<K, V> Delete<'_, K, V> {
    /// Deletes only if the current value has this version. Unless there is a fault, exactly one of several callers gets
    /// `applied`.
    pub fn if_version(mut self, version: Version) -> Self {
        if let Payload::Delete { condition } = &mut self.call.payload {
            *condition = Condition::IfVersion(version);
        }
        self
    }
}

/// A duration as a wire expiry: rounded up to whole milliseconds, so that nothing above zero becomes zero.
pub(crate) fn millis(ttl: Duration) -> Ttl {
    Ttl::Millis(u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX / 2))
}
