//! `FLUSHDB` and `FLUSHALL`: flush namespaces, and reply once every live member has applied the flush timestamp.

use crate::resp::errors;
use crate::resp::reply::Reply;
use crate::server::Shared;
use bytes::Bytes;
use meshwork_client::{ClientControl, ControlReply, ErrorKind};
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for the live members. They normally learn of a flush within seconds.
const HELD_WITHIN: Duration = Duration::from_secs(30);
/// The interval at which the members are polled.
const ASK_EVERY: Duration = Duration::from_millis(20);

/// Whether the arguments are valid: none, `ASYNC` or `SYNC`. The option has no effect.
pub(crate) fn are_options(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [when] => [&b"ASYNC"[..], b"SYNC"].iter().any(|option| when.eq_ignore_ascii_case(option)),
        _ => false,
    }
}

/// Flushes these namespaces. With `skip_missing`, a namespace that does not exist is no error.
pub(crate) async fn run(shared: &Shared, names: &[String], skip_missing: bool) -> Reply {
    shared.mesh.wait_for_slowest_clock().await;
    for name in names {
        let mark = match shared.mesh.control_at_once(ClientControl::NamespaceFlush(name.clone())).await {
            Ok(ControlReply::Emptied(mark)) => mark,
            Ok(_) => return Reply::err("the node gave another answer than to a flush: upgrade the nodes"),
            Err(error) if skip_missing && matches!(error.kind(), ErrorKind::Invalid) => continue,
            Err(error) => return errors::from_mesh(&error),
        };
        let begun = Instant::now();
        loop {
            let Ok(ControlReply::Status(status)) = shared.mesh.control(ClientControl::Status).await else {
                return Reply::Error(format!(
                    "UNKNOWN {name} is flushed, but perhaps not yet on every node: flush it again"
                ));
            };
            let mut lacking = 0;
            for member in status.members.iter().filter(|member| member.role != "removed" && member.health != "down") {
                let asked = ClientControl::NamespaceHolds { name: name.clone(), mark };
                let holds = shared.mesh.control_at(member.address, asked).await;
                lacking += u32::from(!matches!(holds, Ok(ControlReply::Holds(true))));
            }
            if lacking == 0 {
                break;
            }
            if begun.elapsed() > HELD_WITHIN {
                return Reply::Error(format!(
                    "UNKNOWN {name} is flushed, but not yet on {lacking} nodes: flush it again"
                ));
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
    Reply::OK
}
