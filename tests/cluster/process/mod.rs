//! Real `isxd` processes on loopback, real files, real QUIC: what no simulation can show.
mod callers;
mod detach;
mod failover;
mod load;
mod lost_disks;
mod reshaping;
mod snapshot;
mod standing;
mod watch;
