//! A link to another mesh that carries one question and its answer, both opaque.
//!
//! The question is a field of the dialer's first frame. The answer comes on `bulk`.

use crate::{Established, Link, LinkError};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The first frame of a node that has an answer.
const ANSWER_FOLLOWS: &[u8] = b"the answer follows";
/// How long the dialer has to read the answer.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// The first frame of a dialer from another region, if it has a question.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Hello {
    question: Option<Vec<u8>>,
}

pub(crate) fn hello(question: &[u8]) -> Vec<u8> {
    let hello = Hello { question: Some(question.to_vec()) };
    rmp_serde::to_vec_named(&hello).expect("a hello has no type that MessagePack lacks")
}

/// The question in the first frame of a dialer, which may be an `Acceptance`.
pub fn question_in(hello: &[u8]) -> Option<Vec<u8>> {
    rmp_serde::from_slice::<Hello>(hello).ok()?.question
}

/// Sends the answer, and closes the link. An empty answer means that the node has none.
pub async fn answer(link: &Link, answer: &[u8]) {
    let is_queued = !answer.is_empty() && link.bulk_frame(|buffer| buffer.extend_from_slice(answer)).is_ok();
    // Fails only on a link that has ended.
    let _ = link.answer(if is_queued { ANSWER_FOLLOWS } else { b"no answer" });
    link.finish(0, "the question is answered", READ_WITHIN).await;
}

/// Reads the answer, and closes the link. The answer is empty if the node has none, or has ignored the question.
pub(crate) async fn read(mut established: Established, within: Duration) -> Result<Vec<u8>, LinkError> {
    let answer = match established.hello == ANSWER_FOLLOWS {
        true => tokio::time::timeout(within, established.bulk.one()).await,
        false => Ok(Ok(None)),
    };
    established.link.close(0, "the answer has arrived");
    Ok(answer.map_err(|_| LinkError::TimedOut(within))??.map(Vec::from).unwrap_or_default())
}
