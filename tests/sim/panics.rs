//! Records panics of spawned tasks. The runtime catches them, so a failed assertion would otherwise go unnoticed. Each
//! simulation runs on one thread, so the record is thread-local.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    static SEEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub fn start_recording() {
    static HOOKED: Once = Once::new();
    cairn_core::checks::enable_expensive();
    HOOKED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            SEEN.with_borrow_mut(|seen| seen.push(panic.to_string()));
            before(panic);
        }));
    });
    SEEN.with_borrow_mut(Vec::clear);
}

pub fn first() -> String {
    SEEN.with_borrow(|seen| seen.first().cloned().unwrap_or_default())
}
