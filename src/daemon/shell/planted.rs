//! Deliberate bugs of the shell. Each has a `finds_*` test. Outside this crate's unit tests the compiler removes them.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bug {
    /// The log thread reports a write before it makes it.
    ReportsBeforeSync,
    /// Frames to peers count one log write too many as synced.
    ClaimsNextWrite,
    /// An answer leaves although its lease has ended.
    KeepsLateAnswer,
    /// Requests over a share get no answer.
    ShedsSilently,
    /// The inbox decides on a wake-up after it has released its lock.
    CountsAfterUnlock,
    /// A session's writer ends without resuming stalled requests.
    StaysStalled,
}

#[cfg(not(test))]
pub(super) const fn has(_: Bug) -> bool {
    false
}

/// Passes this thread's bug on to the thread that runs `work`.
pub(super) fn inherit(work: impl FnOnce() + Send) -> impl FnOnce() + Send {
    #[cfg(test)]
    let work = {
        let bug = PLANTED.get();
        move || {
            PLANTED.set(bug);
            work();
        }
    };
    work
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn has(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Demands that `test` fails with `bug`, and that its message contains `symptom`.
#[cfg(test)]
pub(super) fn assert_found(bug: Bug, test: fn(), symptom: &str) {
    PLANTED.set(Some(bug));
    let outcome = std::panic::catch_unwind(test);
    PLANTED.set(None);
    let panic = outcome.expect_err("the test passes with the bug");
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(
        message.contains(symptom),
        "the test fails for another reason: {message}"
    );
}
