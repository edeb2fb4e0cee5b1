//! Words that several answers of the planner are made of.
use isx_protocol::id::NodeId;

/// `n1, n2 and n3`.
pub(super) fn list(nodes: &[NodeId]) -> String {
    match nodes {
        [] => String::new(),
        [one] => one.to_string(),
        [before @ .., last] => {
            let before: Vec<String> = before.iter().map(ToString::to_string).collect();
            format!("{} and {last}", before.join(", "))
        }
    }
}

/// The word, with an s unless there is one.
pub(super) fn plural(count: u64, word: &str) -> String {
    if count == 1 {
        word.to_owned()
    } else {
        format!("{word}s")
    }
}
