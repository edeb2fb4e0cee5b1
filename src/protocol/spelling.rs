//! Suggestions for a misspelt word.

/// The known word that differs least from `word`, unless all differ too much.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let of = |known: &'a str| (strsim::osa_distance(word, known), known);
    let near = known.into_iter().map(of).min_by_key(|&(distance, _)| distance)?;
    let length = word.chars().count().max(near.1.chars().count());
    // A third of the letters: more would be another word.
    (near.0 * 3 <= length.max(3)).then_some(near.1)
}

/// The nearest known field in serde's words about an unknown one: "unknown field `a`, expected one of `b`, `c`".
pub fn nearest_field(error: &str) -> Option<&str> {
    let (_, rest) = error.split_once("unknown field `")?;
    let (unknown, rest) = rest.split_once('`')?;
    let expected = rest.lines().next()?.split('`').skip(1).step_by(2);
    nearest(unknown, expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_was_meant() {
        let known = ["listen", "advertise", "zone", "name", "id"];
        for (word, wanted) in [
            ("listn", Some("listen")),
            ("lsiten", Some("listen")),
            ("adverise", Some("advertise")),
            ("zome", Some("zone")),
            ("names", Some("name")),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), wanted, "{word}");
        }
        let told = "unknown field `nam`, expected one of `id`, `name`, `zone`\nin `node`";
        assert_eq!(nearest_field(told), Some("name"));
        assert_eq!(nearest_field("unknown field `nam`, there are no fields"), None);
        assert_eq!(nearest_field("invalid type"), None);
    }
}
