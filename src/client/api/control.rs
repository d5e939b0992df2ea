//! Control calls: status, routing, the owners of a key, namespaces and layouts.

use crate::engine::{call::Call, op::Payload};
use crate::net::pending::Body;
use crate::profile::Deadline;
use crate::{Error, ErrorKind, Mesh, NamespaceSettings};
use bytes::Bytes;
use meshwork_core::id::NamespaceId;
use meshwork_core::wire::control::{ClientControl, ControlReply, SettingsReport};
use std::{net::SocketAddr, time::Duration};

impl Mesh {
    /// Sends a control message to any node: for status, routing, the owners of a key, or namespaces.
    ///
    /// The call may last as long as a handshake and one attempt of a write, or until the profile's deadline if that is
    /// later.
    ///
    /// If the node rejects a request to create, flush or delete a namespace, the other members are asked. The node's
    /// clock may be fenced, or it may have no disk.
    ///
    /// A flush or deletion first waits until the slowest node's clock has reached the fastest, so that it covers all
    /// earlier writes. That usually takes less than 25 ms, and 500 ms if a live node does not report its time.
    ///
    /// # Errors
    /// No node answered, or the node rejected the message. A rejection has the kind `Denied` or `Invalid`, and the
    /// node's text.
    pub async fn control(&self, message: ClientControl) -> Result<ControlReply, Error> {
        if matches!(message, ClientControl::NamespaceFlush(_) | ClientControl::NamespaceDelete(_)) {
            self.wait_for_slowest_clock().await;
        }
        self.control_at_once(message).await
    }

    /// As `control`, without the wait for clocks. Several flushes can so share one `wait_for_slowest_clock`.
    ///
    /// # Errors
    /// As `control`.
    #[doc(hidden)]
    pub async fn control_at_once(&self, message: ClientControl) -> Result<ControlReply, Error> {
        // A refusal proves that nothing changed, and these changes are safe to repeat. A change of the layout is not: a
        // node that lags behind could accept what the first one knew to be too old.
        let others_may_accept = matches!(
            message,
            ClientControl::NamespaceCreate(_) | ClientControl::NamespaceFlush(_) | ClientControl::NamespaceDelete(_)
        );
        let refusal = match self.shared.control_call(message.clone(), None).await {
            Err(error) if others_may_accept && *error.kind() == ErrorKind::Invalid => error,
            answer => return answer,
        };
        let table = self.shared.table.load_full();
        let members = (*table).as_ref().map(|table| table.routing.members.values());
        for member in members.into_iter().flatten().filter(|member| member.up) {
            if let Ok(reply) = self.control_at(member.address, message.clone()).await {
                return Ok(reply);
            }
        }
        Err(refusal)
    }

    /// Puts a question to the program that runs the node at `address`, or any node. It needs the role admin.
    ///
    /// # Errors
    /// No answer came in time. The kind is `Unsupported` if the node's program answers no questions.
    #[doc(hidden)]
    pub async fn inquire(
        &self,
        address: Option<SocketAddr>,
        question: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, Error> {
        let mut call = Call::new(&self.shared, NamespaceId(0), [0; 0], Payload::Inquiry(question));
        call.deadline = Some(Deadline::After(within));
        if let Some(address) = address {
            call = call.over_link(self.shared.wanted(address));
        }
        let (answer, link) = call.await?;
        let Body::Value { value, .. } = answer.body else {
            return Err(Error::new(ErrorKind::Unsupported, "the node answered something else").at(link.address));
        };
        Ok(value)
    }

    /// Limits the replicas and quorums of a new namespace to what this mesh can keep. A mesh of one node keeps one
    /// replica.
    ///
    /// # Errors
    /// No node answered.
    pub async fn fitting(&self, mut settings: NamespaceSettings) -> Result<NamespaceSettings, Error> {
        if let ControlReply::Namespaces(all) = self.control(ClientControl::NamespaceList).await?
            // The default namespace has the most replicas that the mesh allows.
            && let Some(default) = all.iter().find(|known| known.name == "default")
        {
            settings.n = settings.n.min(default.n);
            (settings.r, settings.w) = (settings.r.min(settings.n), settings.w.min(settings.n));
        }
        Ok(settings)
    }

    /// Sends a request about the mesh settings to the node at `address`, or to any node.
    ///
    /// # Errors
    /// As `control`.
    #[doc(hidden)]
    pub async fn settings_request(
        &self,
        address: Option<SocketAddr>,
        request: ClientControl,
    ) -> Result<SettingsReport, Error> {
        let link = address.map(|address| self.shared.wanted(address));
        match self.shared.control_call(request, link).await? {
            ControlReply::Settings(report) => Ok(*report),
            _ => Err(Error::new(ErrorKind::Unsupported, "the node answered something else")),
        }
    }

    /// Sends a control message to one node. `address` is the node's address, which is that of its first shard.
    ///
    /// The call may last as long as a handshake and one attempt of a write. The profile's deadline does not extend it.
    ///
    /// # Errors
    /// As `control`.
    pub async fn control_at(&self, address: SocketAddr, message: ClientControl) -> Result<ControlReply, Error> {
        let link = self.shared.wanted(address);
        self.shared.control_call(message, Some(link)).await
    }
}
