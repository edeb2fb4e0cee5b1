//! Compares two descriptions of the same bytes, without pinning their Rust names.
//!
//! Two fields of one type can change places, and the bytes still survive a round trip. So the values must be equal, and no name
//! may move: a field or variant can get a new name, but not one that another has given up. Types can be wrapped and unwrapped.
use std::collections::BTreeSet;

/// Renames that look like a move and are none, as the released and the current name.
const RENAMED: &[(&str, &str)] = &[];

/// The released and the current name of each field or variant whose name differs.
#[derive(Default)]
pub struct Renames(BTreeSet<(String, String)>);

impl Renames {
    pub fn compare(&mut self, released: &str, current: &str) -> Result<(), String> {
        let (before, now) = (leaves(released), leaves(current));
        let values = |leaves: &[Leaf]| Vec::from_iter(leaves.iter().map(|leaf| leaf.value.clone()));
        if values(&before) != values(&now) {
            return Err(format!("decodes to {current}"));
        }
        for (before, now) in before.into_iter().zip(now) {
            if before.names.len() == now.names.len() {
                let pairs = before.names.into_iter().zip(now.names);
                self.0
                    .extend(pairs.filter(|(old, new)| old != new && !RENAMED.contains(&(old, new))));
            }
        }
        Ok(())
    }

    pub fn check(&self) -> Result<(), String> {
        match self.0.iter().find(|(_, new)| self.0.iter().any(|(old, _)| old == new)) {
            Some((old, new)) => Err(format!(
                "`{new}` has moved to the place of `{old}`. If both were only renamed, add the pair to `RENAMED`."
            )),
            None => Ok(()),
        }
    }
}

/// A value or a variant's tag, with the names since the previous one.
#[derive(Default)]
struct Leaf {
    names: Vec<String>,
    /// Empty for a tag. A number has no type.
    value: String,
}

fn leaves(description: &str) -> Vec<Leaf> {
    let (mut leaves, mut leaf, mut letters) = (Vec::new(), Leaf::default(), description.chars().peekable());
    while let Some(first) = letters.next() {
        let mut word = String::from(first);
        match first {
            '(' | ')' | ' ' => continue,
            '\'' => {
                while let Some(letter) = letters.next().filter(|&letter| letter != '\'') {
                    word.push(letter);
                    word.extend(letters.next_if(|_| letter == '\\'));
                }
                leaf.value = word;
            }
            _ => {
                word.extend(std::iter::from_fn(|| letters.next_if(|&next| !"()= ".contains(next))));
                if letters.next_if_eq(&'=').is_some() {
                    leaf.names.push(word);
                    continue;
                }
                match &*word {
                    "true" | "false" => leaf.value = word,
                    _ if first.is_alphabetic() => leaf.names.push(word),
                    _ => leaf.value = word.split(['u', 'i', 'f']).take(1).collect(),
                }
            }
        }
        leaves.push(std::mem::take(&mut leaf));
    }
    // The names of empty lists at the end.
    leaves.push(leaf);
    leaves
}
