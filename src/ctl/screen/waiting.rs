//! What a command waits for, on standard error while it takes long. It goes before anything else is printed.
use std::convert::Infallible;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::Progress;

/// A command that answers within this time shows nothing. The user sees something within 100 ms.
const QUIET: Duration = Duration::from_millis(50);

struct Waiting {
    since: Instant,
    text: String,
    shown: Option<Progress>,
}

static WAITING: Mutex<Option<Waiting>> = Mutex::new(None);

/// Says what is waited for from now on.
pub(crate) fn wait_for(text: impl Into<String>) {
    let mut waiting = WAITING.lock().unwrap_or_else(PoisonError::into_inner);
    let text = text.into();
    match waiting.as_mut() {
        Some(waiting) => {
            if let Some(shown) = &waiting.shown {
                shown.set_message(&text);
            }
            waiting.text = text;
        }
        None => {
            *waiting = Some(Waiting {
                since: Instant::now(),
                text,
                shown: None,
            });
        }
    }
}

/// Nothing is waited for, or something else is about to be printed.
pub(crate) fn over() {
    let waiting = WAITING.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(shown) = waiting.and_then(|waiting| waiting.shown) {
        shown.finish_and_clear();
    }
}

/// Shows what is waited for once that takes long, as long as it is polled.
pub(crate) async fn show() -> Infallible {
    loop {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut waiting = WAITING.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waiting) = waiting.as_mut().filter(|waiting| is_due(waiting)) {
            let bar = Progress::spinner();
            bar.set_message(&waiting.text);
            waiting.shown = Some(bar);
        }
    }
}

fn is_due(waiting: &Waiting) -> bool {
    waiting.shown.is_none() && waiting.since.elapsed() >= QUIET
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_waited_for_is_shown_until_something_is_printed() {
        let text = || {
            let waiting = WAITING.lock().unwrap_or_else(PoisonError::into_inner);
            waiting
                .as_ref()
                .map(|waiting| (waiting.text.clone(), waiting.shown.is_some()))
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime");
        wait_for("n1, n2");
        wait_for("n2");
        assert_eq!(text(), Some(("n2".to_owned(), false)));
        let until_shown = async {
            while text().is_some_and(|(_, is_shown)| !is_shown) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        runtime.block_on(async {
            tokio::select! { () = until_shown => {}, never = show() => match never {} }
        });
        over();
        assert_eq!(text(), None);
    }
}
