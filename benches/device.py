#!/usr/bin/env python3
"""Tells when the device itself is slow, so that a long put can be told from a long write.

    benches/device.py FILE SECONDS [MB_PER_SECOND]

Every 5 ms it writes and syncs 4 KiB of a new FILE, and removes the file. It prints each write of over 50 ms, and the longest.
With MB_PER_SECOND a child process loads the device as a cluster would, so that the device can be judged without isx.
"""
import mmap
import os
import sys
import tempfile
import time

PIECE_BYTES = 2 << 20
LOAD_FILE_PIECES = 1500
# A stop of the device that begins during a pause looks shorter by up to this much.
PAUSE_SECONDS = 0.005


def load(directory, seconds, bytes_per_second):
    """Writes synced pieces through the page cache, round and round a file of 3 GB."""
    piece, start = os.urandom(PIECE_BYTES), time.monotonic()
    with tempfile.TemporaryFile(dir=directory) as file:
        for count in range(int(seconds * bytes_per_second / PIECE_BYTES)):
            time.sleep(max(0, start + count * PIECE_BYTES / bytes_per_second - time.monotonic()))
            os.pwrite(file.fileno(), piece, count % LOAD_FILE_PIECES * PIECE_BYTES)
            os.fdatasync(file.fileno())
        # Removing a large file can stop the device too; that must not fall into the probe's time.
        time.sleep(2)


path, seconds, rate = sys.argv[1], float(sys.argv[2]), float(sys.argv[3]) * 1e6 if sys.argv[3:] else 0
if rate and os.fork() == 0:
    load(os.path.dirname(os.path.abspath(path)), seconds, rate)
    sys.exit()
file, page = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_DIRECT | os.O_DSYNC, 0o600), mmap.mmap(-1, 4096)
os.unlink(path)
start, longest = time.monotonic(), 0
while (began := time.monotonic()) < start + seconds:
    os.pwrite(file, page, 0)
    ms = (time.monotonic() - began) * 1000
    longest = max(longest, ms)
    if ms > 50:
        print(f"device: at {began - start:.1f} s another process's write took {ms:.0f} ms", flush=True)
    time.sleep(PAUSE_SECONDS)
print(f"device: its longest write took {longest:.0f} ms")
if rate:
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
