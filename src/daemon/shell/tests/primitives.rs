//! Locks, atomics and wake-ups that are loom's if they are created inside a model, and the usual ones otherwise.
//!
//! The choice is made at run time, so the models use the shell's real types and need no build of their own.
use std::cell::Cell;
use std::ops::DerefMut;
use std::sync::atomic::Ordering;
use std::sync::{LockResult, PoisonError};

thread_local! {
    /// Loom runs all threads of a model on the thread of its test.
    pub(super) static IN_MODEL: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug)]
pub(crate) enum AtomicUsize {
    Real(std::sync::atomic::AtomicUsize),
    Model(loom::sync::atomic::AtomicUsize),
}

macro_rules! forward {
    ($method:ident($($value:ident)?)) => {
        #[inline]
        pub(crate) fn $method(&self, $($value: usize,)? order: Ordering) -> usize {
            match self {
                Self::Real(atomic) => atomic.$method($($value,)? order),
                Self::Model(atomic) => atomic.$method($($value,)? order),
            }
        }
    };
}

impl AtomicUsize {
    pub(crate) fn new(value: usize) -> Self {
        match IN_MODEL.get() {
            true => Self::Model(value.into()),
            false => Self::Real(value.into()),
        }
    }

    forward!(load());
    forward!(swap(value));
    forward!(fetch_add(value));
    forward!(fetch_sub(value));
}

impl Default for AtomicUsize {
    fn default() -> Self {
        Self::new(0)
    }
}

pub(crate) enum Mutex<T> {
    Real(std::sync::Mutex<T>),
    Model(loom::sync::Mutex<T>),
}

pub(crate) struct MutexGuard<'m, T>(Box<dyn DerefMut<Target = T> + 'm>);

impl<T: Default> Default for Mutex<T> {
    fn default() -> Self {
        match IN_MODEL.get() {
            true => Self::Model(Default::default()),
            false => Self::Real(Default::default()),
        }
    }
}

impl<T> Mutex<T> {
    /// Ignores poison, as every caller does.
    pub(crate) fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        Ok(MutexGuard(match self {
            Self::Real(mutex) => Box::new(mutex.lock().unwrap_or_else(PoisonError::into_inner)),
            Self::Model(mutex) => Box::new(mutex.lock().unwrap_or_else(PoisonError::into_inner)),
        }))
    }
}

impl<T> std::ops::Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Always tokio's. Loom can't see into it, so each use first touches an atomic: loom may switch threads there, and learns the
/// order of a wait, its notification and the wake-up.
#[derive(Debug, Default)]
pub(crate) struct Notify {
    real: tokio::sync::Notify,
    uses: AtomicUsize,
}

impl Notify {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn notify_one(&self) {
        self.uses.fetch_add(1, Ordering::AcqRel);
        self.real.notify_one();
    }

    pub(crate) async fn notified(&self) {
        self.uses.fetch_add(1, Ordering::Release);
        self.real.notified().await;
        self.uses.fetch_add(1, Ordering::Acquire);
    }
}
