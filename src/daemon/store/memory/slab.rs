//! Slots of bytes in classes by length, each class without gaps.
//!
//! Rows grow with their history. An allocator would be left with half-empty pages of the smaller size, up to as much again as the rows
//! take. Here the last slot of a class moves into the one that is freed, so memory goes back in whole chunks.

/// Names a slot, until one of its class is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Spot {
    /// Below 63.
    pub(crate) class: usize,
    pub(crate) number: usize,
}

/// All slots.
pub(crate) struct Slabs {
    classes: Vec<Class>,
    bytes: usize,
}

struct Class {
    /// All are full, up to the one with the last slot. An empty one may follow it.
    chunks: Vec<Vec<u8>>,
    count: usize,
    per_chunk: usize,
}

/// Unit: bytes.
pub(crate) const SLOT_BYTES_MAX: usize = 16 << 10;
const SLOT_BYTES_MIN: usize = 32;

/// The class with the shortest slots that hold so many bytes. Four classes lie between a length and twice that.
pub(crate) fn class_of(bytes: usize) -> usize {
    if bytes <= SLOT_BYTES_MIN {
        return 0;
    }
    let doublings = ((bytes - 1) / SLOT_BYTES_MIN).ilog2() as usize;
    4 * doublings + ((bytes - 1) >> doublings) / (SLOT_BYTES_MIN / 4) - 3
}

/// Unit: bytes.
pub(crate) fn slot_bytes(class: usize) -> usize {
    ((4 + class % 4) * SLOT_BYTES_MIN / 4) << (class / 4)
}

impl Slabs {
    /// Memory is taken in pieces of `chunk_bytes`, or of one slot where that is longer.
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        let class = |class| Class {
            chunks: Vec::new(),
            count: 0,
            per_chunk: (chunk_bytes / slot_bytes(class)).max(1),
        };
        Self {
            classes: (0..=class_of(SLOT_BYTES_MAX)).map(class).collect(),
            bytes: 0,
        }
    }

    /// What the slots take. Each class may hold up to two chunks more. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, Spot { class, number }: Spot) -> &[u8] {
        let (Class { chunks, per_chunk, .. }, length) = (&self.classes[class], slot_bytes(class));
        &chunks[number / per_chunk][number % per_chunk * length..][..length]
    }

    pub(crate) fn get_mut(&mut self, Spot { class, number }: Spot) -> &mut [u8] {
        let (Class { chunks, per_chunk, .. }, length) = (&mut self.classes[class], slot_bytes(class));
        &mut chunks[number / *per_chunk][number % *per_chunk * length..][..length]
    }

    /// Adds a slot of zeros.
    pub(crate) fn add(&mut self, class: usize) -> Spot {
        let (slots, length) = (&mut self.classes[class], slot_bytes(class));
        let number = slots.count;
        if number / slots.per_chunk == slots.chunks.len() {
            slots.chunks.push(Vec::with_capacity(slots.per_chunk * length));
        }
        let chunk = &mut slots.chunks[number / slots.per_chunk];
        chunk.resize(chunk.len() + length, 0);
        slots.count += 1;
        self.bytes += length;
        Spot { class, number }
    }

    /// Frees a slot. Where another one moves into it, returns the spot that this one had.
    pub(crate) fn remove(&mut self, Spot { class, number }: Spot) -> Option<Spot> {
        let (slots, length) = (&mut self.classes[class], slot_bytes(class));
        slots.count -= 1;
        self.bytes -= length;
        let (before, rest) = slots.chunks.split_at_mut(slots.count / slots.per_chunk);
        let (last, to) = (&mut rest[0], number % slots.per_chunk * length);
        let from = last.len() - length;
        match before.get_mut(number / slots.per_chunk) {
            Some(chunk) => chunk[to..][..length].copy_from_slice(&last[from..]),
            None => last.copy_within(from.., to),
        }
        last.truncate(from);
        slots.chunks.truncate(slots.count / slots.per_chunk + 1);
        let moved = slots.count;
        (moved != number).then_some(Spot { class, number: moved })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_length_gets_the_shortest_slot_that_holds_it() {
        for bytes in SLOT_BYTES_MIN + 1..=SLOT_BYTES_MAX {
            let class = class_of(bytes);
            assert!(slot_bytes(class - 1) < bytes && bytes <= slot_bytes(class), "{bytes}");
            assert!(slot_bytes(class) < bytes + bytes / 4 + 1, "{bytes}");
        }
    }

    #[test]
    fn slots_keep_their_bytes_and_chunks_go_back() {
        let (mut slabs, mut rng) = (Slabs::new(100), fastrand::Rng::with_seed(1));
        let mut expected: Vec<u8> = (0..=255).collect();
        for &byte in &expected {
            let spot = slabs.add(0);
            slabs.get_mut(spot).fill(byte);
        }
        while !expected.is_empty() {
            let (spot, number) = (|number| Spot { class: 0, number }, rng.usize(..expected.len()));
            expected.swap_remove(number);
            let moved = (number < expected.len()).then(|| spot(expected.len()));
            assert_eq!(slabs.remove(spot(number)), moved);
            for (number, &byte) in expected.iter().enumerate() {
                assert_eq!(slabs.get(spot(number)), [byte; SLOT_BYTES_MIN]);
            }
            assert_eq!(slabs.bytes(), expected.len() * SLOT_BYTES_MIN);
            assert!(slabs.classes[0].chunks.len() <= expected.len() / 3 + 1);
        }
    }
}
