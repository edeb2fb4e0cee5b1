//! Tests of replays and overlays.
