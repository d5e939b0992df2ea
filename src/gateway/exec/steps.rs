//! Sends the steps of transactions. Those of one turn share the frames between the nodes, as simple commands do.
//!
//! A step goes to the shard's port first. If it gets no result there, the client library takes it over, and alone
//! decides on a retry.

use crate::exec::port::{KnowsEpoch, ShardPort, Submitted};
use crate::exec::scheduler;
use crate::exec::simple::copy_of;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, future::join_all, stream};
use meshwork_client::{Error, FirstAttempt, Mesh, Namespace, NamespaceId, TransactionHost};
use meshwork_core::pipeline::Convert;
use meshwork_core::time::Wall;
use meshwork_core::transaction::{Call, CallError, Finishing, Host, Key, Response};
use meshwork_core::wire::commit::RequestNumbers;
use meshwork_core::wire::port::WRITE_MS;
use meshwork_core::wire::{self, Op, ReadPurpose, ReplyBody, Status};
use std::hash::{BuildHasher, RandomState};
use std::{cell::RefCell, rc::Rc, time::Duration};

/// So many steps enter the port at once. One call of `send` has a few such slices in flight.
const SLICE_STEPS: usize = 256;
const SLICES_IN_FLIGHT: usize = 4;

type StepResult = Result<Response, CallError<Error>>;

/// Makes the results of one thread's steps.
#[derive(Default)]
pub(crate) struct StepConverter {
    chunk: BytesMut,
    /// The epoch of the layout that the newest reply named.
    epoch: u64,
}

impl KnowsEpoch for StepConverter {
    fn epoch(&self) -> u64 {
        self.epoch
    }
}

impl Convert for StepConverter {
    type Waiting = ();
    type Done = Result<Response, Box<FirstAttempt>>;

    fn convert(&mut self, (): (), reply: &wire::Reply<'_>) -> (Self::Done, usize) {
        // The client library decides whether a sloppy reply counts.
        if !matches!(reply.status, Status::Ok | Status::Conflict) || reply.worth.sloppy {
            return (Err(Box::new(FirstAttempt::of(reply))), 0);
        }
        self.epoch = self.epoch.max(reply.worth.epoch);
        let body = match reply.body {
            ReplyBody::Value { value, .. } => copy_of(value, &mut self.chunk),
            _ => Bytes::new(),
        };
        (Ok(Response { is_conflict: reply.status == Status::Conflict, body, acks: reply.worth.acks }), 0)
    }

    fn is_final(done: &Self::Done) -> bool {
        done.is_ok()
    }
}

/// The `Host` of one thread's transactions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StepHost(Rc<Parts>);

struct Parts {
    client: TransactionHost,
    /// Any namespace of that client.
    namespace: Namespace,
    port: Option<ShardPort<StepConverter>>,
    numbers: Rc<RefCell<RequestNumbers>>,
}

impl StepHost {
    /// Call it on the thread that has built `mesh`.
    pub(crate) fn new(mesh: &Mesh, has_shard: bool) -> Self {
        let port = mesh.local_node().filter(|_| has_shard).and_then(|node| ShardPort::open(&**node));
        Self(Rc::new(Parts {
            client: mesh.transaction_host(),
            namespace: mesh.namespace("default"),
            port,
            numbers: Rc::new(RequestNumbers::new(RandomState::new().hash_one(())).into()),
        }))
    }

    /// See `Port::end_turn`.
    pub(crate) fn end_turn(&self) {
        self.0.port.iter().for_each(ShardPort::end_turn);
    }

    /// See `Port::is_exact`.
    pub(crate) fn is_exact(&self, namespace: NamespaceId) -> bool {
        self.0.port.as_ref().is_none_or(|port| port.is_exact(namespace))
    }

    /// See `TransactionHost::peek_here`.
    pub(crate) fn peek_here<T>(&self, key: &Key, step: &[u8], take: impl FnMut(&[u8]) -> T) -> Option<T> {
        self.0.client.peek_here(key, step, take)
    }

    /// Sends steps of one namespace together.
    async fn send_together(&self, calls: &[Call]) -> Vec<StepResult> {
        let Parts { client, namespace, port, .. } = &*self.0;
        // An attempt at the port may outlast the step's deadline only while its bytes move, or its link is congested.
        let earliest = client.millis() + u64::from(WRITE_MS);
        let fits = |call: &Call| call.deadline >= earliest;
        let port = port.as_ref().filter(|_| calls.iter().all(fits) && namespace.may_skip_calls());
        let pending = port.and_then(|port| {
            port.begin(calls[0].key.0, calls.iter().map(|call| (&call.key.1[..], true)), |group, batch| {
                for Call { key, step, .. } in calls {
                    group.submit((), |at, id| batch.submit(at, id, &key.1, Op::Transact { step }, ReadPurpose::Exact));
                }
                Submitted::of(calls.len())
            })
        });
        let Some(pending) = pending else {
            return Box::pin(join_all(calls.iter().map(|call| client.step(call.clone(), None)))).await;
        };
        let call = async |at: usize, first| client.step(calls[at].clone(), first).await;
        pending.collect(namespace, Vec::with_capacity(calls.len()), |_, response| Ok(response), call).await
    }
}

impl Host for StepHost {
    type Error = Error;

    /// The time that decides on expiry in this node.
    fn wall(&self) -> Wall {
        self.0.namespace.node_clock()
    }

    fn millis(&self) -> u64 {
        self.0.client.millis()
    }

    fn is_first_owner(&self, key: &Key) -> bool {
        self.0.client.is_first_owner(key)
    }

    fn part_of(&self, namespace: NamespaceId, key: &[u8], copies: u8) -> Option<u64> {
        self.0.client.part_of(namespace, key, copies)
    }

    fn request_numbers(&self) -> Rc<RefCell<RequestNumbers>> {
        self.0.numbers.clone()
    }

    fn finish(&self, calls: Vec<Call>, finishing: Rc<Finishing>) {
        let host = self.clone();
        scheduler::spawn(async move { host.send(calls).await.iter().flatten().for_each(|it| finishing.on_reply(it)) });
    }

    async fn send(&self, calls: Vec<Call>) -> Vec<StepResult> {
        let mut slices = calls.chunk_by(|one, next| one.key.0 == next.key.0).flat_map(|run| run.chunks(SLICE_STEPS));
        if let Some(all) = slices.clone().next().filter(|first| first.len() == calls.len()) {
            return self.send_together(all).await;
        }
        let send = async |slice| {
            // The local shard may answer all steps at once.
            self.pause().await;
            self.send_together(slice).await
        };
        Box::pin(stream::iter(&mut slices).map(send).buffered(SLICES_IN_FLIGHT).concat()).await
    }

    fn send_unawaited(&self, calls: Vec<Call>) {
        let host = self.clone();
        scheduler::spawn(async move { drop(host.send(calls).await) });
    }

    async fn pause(&self) {
        tokio::task::yield_now().await;
    }

    async fn sleep_until(&self, millis: u64) {
        tokio::time::sleep(Duration::from_millis(millis.saturating_sub(self.millis()))).await;
    }
}
