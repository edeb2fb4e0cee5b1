#!/usr/bin/env python3
"""Tells when the device itself is slow, so that a long put can be told from a long write.

    benches/device.py FILE SECONDS

Twenty times a second it writes and syncs 4 KiB of a new FILE, and removes the file. It prints each write of over 50 ms, and the longest.
"""
import mmap
import os
import sys
import time

path, seconds = sys.argv[1], float(sys.argv[2])
file, page = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_DIRECT | os.O_DSYNC, 0o600), mmap.mmap(-1, 4096)
os.unlink(path)
start, longest = time.monotonic(), 0
while (began := time.monotonic()) < start + seconds:
    os.pwrite(file, page, 0)
    ms = (time.monotonic() - began) * 1000
    longest = max(longest, ms)
    if ms > 50:
        print(f"device: at {began - start:.0f} s another process's write took {ms:.0f} ms", flush=True)
    time.sleep(0.05)
print(f"device: its longest write took {longest:.0f} ms")
