//! Tests of `client::session::window`.

use cairn_metadata::client::session::window::{WAITING_MAX, Window, WindowFull};
use cairn_state_machine::rows::session::SESSION_SLOTS;
use futures::FutureExt;

#[test]
fn window_advances_with_lowest_outstanding_number() {
    let window = Window::default();
    for expected in 0..SESSION_SLOTS {
        assert_eq!(window.begin().now_or_never(), Some(Ok(expected)));
    }
    assert_eq!(window.begin().now_or_never(), None);
    window.end(1);
    assert_eq!(window.begin().now_or_never(), None, "0 is still outstanding");
    assert_eq!(window.lowest_outstanding(), 0);
    window.end(0);
    assert_eq!(window.lowest_outstanding(), 2);
    assert_eq!(window.begin().now_or_never(), Some(Ok(SESSION_SLOTS)));
    assert_eq!(window.begin().now_or_never(), Some(Ok(SESSION_SLOTS + 1)));
    assert_eq!(window.begin().now_or_never(), None);
}

#[test]
fn waiting_is_bounded() {
    let window = Window::default();
    let slots = usize::try_from(SESSION_SLOTS).unwrap();
    let mut waiting: Vec<_> = (0..slots + WAITING_MAX).map(|_| Box::pin(window.begin())).collect();
    for (position, begin) in waiting.iter_mut().enumerate() {
        assert_eq!(begin.as_mut().now_or_never().is_some(), position < slots);
    }
    assert_eq!(window.begin().now_or_never(), Some(Err(WindowFull)));
    waiting.pop();
    assert_eq!(window.begin().now_or_never(), None);
}
