//! The endpoint's task serves all links of a socket, so the trouble of one link must stay with that link.

use super::{client, dialler, linked, meet, node, server, soon};
use crate::{Authority, FrameError, TransportOptions};
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

#[tokio::test]
async fn a_panic_in_an_encoder_ends_its_stream_and_no_other_link() {
    let (dialled, mut accepted, from, to) = linked().await;
    let (other, other_accepted) = meet(&from, &to).await;
    catch_unwind(AssertUnwindSafe(|| dialled.link.frame(|_| panic!("as a bug would")))).unwrap_err();
    assert_eq!(dialled.link.answer(b"more"), Err(FrameError::LinkClosed));
    dialled.link.send_datagram(b"wakes the task").unwrap();
    assert_eq!(soon("the end of the stream", accepted.small.one()).await, Ok(None));
    let (other, mut other_accepted) = (other.unwrap(), other_accepted.unwrap());
    other.link.answer(b"still here").unwrap();
    assert_eq!(soon("a frame", other_accepted.small.one()).await.unwrap().unwrap(), &b"still here"[..]);
}

#[tokio::test]
async fn frames_that_wait_for_flow_control_all_arrive_in_order() {
    let authority = Authority::new("prod").unwrap();
    let options = TransportOptions { stream_window: 2_000, ..TransportOptions::default() };
    let (to, from) = (server(&node(&authority), options.clone()), dialler(&client(&authority), options));
    let (dialled, accepted) = meet(&from, &to).await;
    let (dialled, mut accepted) = (dialled.unwrap(), accepted.unwrap());
    for number in 0..2_000u64 {
        dialled.link.answer(&number.to_be_bytes()).unwrap();
        tokio::task::yield_now().await;
    }
    assert!(dialled.link.queued_bytes() > 0, "the peer has read nothing");
    for number in 0..2_000u64 {
        assert_eq!(soon("a frame", accepted.small.one()).await.unwrap().unwrap(), &number.to_be_bytes()[..]);
    }
}

#[tokio::test]
async fn the_keep_alives_of_either_side_carry_a_silent_link_past_the_idle_timeout() {
    let authority = Authority::new("prod").unwrap();
    let idle_timeout = Duration::from_secs(2);
    let options = |keep_alive| TransportOptions { idle_timeout, keep_alive, ..TransportOptions::default() };
    let is_alive = async |dialer, acceptor| {
        let (to, from) = (server(&node(&authority), options(acceptor)), dialler(&client(&authority), options(dialer)));
        let (dialled, _accepted) = meet(&from, &to).await;
        tokio::time::timeout(2 * idle_timeout, dialled.unwrap().link.closed()).await.is_err()
    };
    let (often, never) = (Duration::from_millis(100), Duration::MAX);
    let alive = tokio::join!(is_alive(often, never), is_alive(never, often), is_alive(never, never));
    assert_eq!(alive, (true, true, false));
}
