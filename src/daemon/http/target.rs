//! Paths and queries. A key may hold anything but control characters, so each segment is taken apart before it is decoded.
use hyper::{StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::problem::Problem;
use isx_protocol::spelling::nearest;

/// What a request is about.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The path as it came.
    pub(super) path: String,
    /// Its segments, decoded.
    pub(super) segments: Vec<String>,
    /// Names and values, decoded.
    pub(super) query: Vec<(String, String)>,
}

impl Target {
    pub(super) fn parse(uri: &Uri) -> Result<Self, Problem> {
        let wrong = |what: &str| {
            let text =
                format!("`{what}` is not percent-encoded UTF-8: `%` and two hexadecimal digits stand for a byte");
            Problem::request(StatusCode::BAD_REQUEST, text)
        };
        let decoded = |text: &str| decode(text).ok_or_else(|| wrong(text));
        let path = uri.path();
        let segments = path.strip_prefix('/').unwrap_or(path).split('/').map(decoded);
        let pairs = uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !pair.is_empty());
        let query = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // What forms and browsers write for a space.
            Ok((decoded(&name.replace('+', " "))?, decoded(&value.replace('+', " "))?))
        });
        Ok(Self {
            path: path.to_owned(),
            segments: segments.collect::<Result<_, _>>()?,
            query: query.collect::<Result<_, Problem>>()?,
        })
    }

    /// The values of the parameters that there are, in their order. Another one, or one that is there twice, is a mistake.
    pub(super) fn parameters<const N: usize>(&self, known: [&str; N]) -> Result<[Option<&str>; N], Problem> {
        let mut values = [None; N];
        for (name, value) in &self.query {
            let Some(at) = known.iter().position(|known| known == name) else {
                let meant =
                    nearest(name, known).map_or_else(String::new, |meant| format!("; `{meant}` is the nearest"));
                let text = format!(
                    "there is no parameter `{name}` here{meant}. There are {}",
                    known.join(", ")
                );
                return Err(Problem::request(StatusCode::BAD_REQUEST, text));
            };
            if values[at].replace(value.as_str()).is_some() {
                let text = format!("the parameter `{name}` is there twice");
                return Err(Problem::request(StatusCode::BAD_REQUEST, text));
            }
        }
        Ok(values)
    }
}

/// Rejects a stray `%` and invalid UTF-8. Lenient decoding would address a key that the caller did not mean.
fn decode(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    // Each valid escape shortens the text by two bytes.
    (decoded.len() + 2 * text.matches('%').count() == text.len()).then(|| decoded.into_owned())
}

/// One segment of a path.
pub(super) fn encode(text: &str) -> String {
    // RFC 3986, 2.3.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Target, Problem> {
        Target::parse(&text.parse().expect("a URI"))
    }

    #[test]
    fn whatever_a_key_holds_is_one_segment() {
        for key in ["a", "a/b", "100%", "%2F", "ü 漢", "a?b#c&d=e+f", "..", "/", " "] {
            let target = parse(&format!("/v1/campaign/{}?from={}", encode(key), encode(key))).expect("well-formed");
            assert_eq!(target.segments, ["v1", "campaign", key]);
            assert_eq!(target.parameters(["from"]).expect("known"), [Some(key)]);
        }
        for wrong in ["/v1/%", "/v1/%2", "/v1/%zz", "/v1/%ff", "/v1?a=%ff"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_misspelt_parameter_is_told_and_a_space_may_be_a_plus() {
        let target = parse("/v1/campaign?prefix=a+b&limit=3").expect("well-formed");
        assert_eq!(
            target.parameters(["limit", "prefix", "to"]).expect("known"),
            [Some("3"), Some("a b"), None]
        );
        let problem = target.parameters(["limits", "prefix"]).expect_err("unknown");
        assert!(problem.text().contains("`limits` is the nearest"), "{}", problem.text());
        assert!(
            parse("/v1/campaign?to=1&to=2")
                .expect("well-formed")
                .parameters(["to"])
                .is_err()
        );
    }
}
