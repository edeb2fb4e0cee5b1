//! How a `check` says what is wrong.
//!
//! A `check` looks at invariants between the fields of one part. Debug builds, and so all simulations, call it after each step that
//! worked on the part. What continuing would make worse is asserted where it happens instead, in release builds too.

/// Ends a `check` with what is wrong, if this is broken.
#[macro_export]
macro_rules! broken {
    ($is_broken:expr, $($text:tt)+) => {
        if $is_broken {
            return Err(format!($($text)+));
        }
    };
}
