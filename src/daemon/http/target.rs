//! Paths and queries. A key may hold anything but control characters, so each segment is taken apart before it is decoded.
use std::borrow::Cow;

use hyper::{StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::problem::Problem;
use isx_protocol::continuation;
use isx_protocol::spelling::nearest;

/// The query of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Names and values, decoded.
    pub(super) query: Vec<(String, String)>,
}

impl Target {
    pub(super) fn parse(uri: &Uri) -> Result<Self, Problem> {
        let decoded = |text: &str| decode(text).map(Cow::into_owned);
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
            let value = if name == "continue" {
                continuation::open(value)
            } else {
                Some(value.as_str())
            };
            let value = value.ok_or_else(|| {
                Problem::bad_request("`continue` is cut short or changed; pass the value of the previous page whole")
            })?;
            if values[at].replace(value).is_some() {
                let text = format!("the parameter `{name}` is there twice");
                return Err(Problem::request(StatusCode::BAD_REQUEST, text));
            }
        }
        Ok(values)
    }
}

/// The decoded segments of the path.
pub(super) fn segments(uri: &Uri) -> Result<Vec<Cow<'_, str>>, Problem> {
    let path = uri.path();
    path.strip_prefix('/').unwrap_or(path).split('/').map(decode).collect()
}

/// Rejects a stray `%` and invalid UTF-8. Lenient decoding would address a key that the caller did not mean.
fn decode(text: &str) -> Result<Cow<'_, str>, Problem> {
    match percent_decode_str(text).decode_utf8() {
        // Each valid escape shortens the text by two bytes.
        Ok(decoded) if decoded.len() + 2 * text.matches('%').count() == text.len() => Ok(decoded),
        _ => Err(Problem::bad_request(format!(
            "`{text}` is not percent-encoded UTF-8: `%` and two hexadecimal digits stand for a byte"
        ))),
    }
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
        let uri = text.parse().expect("a URI");
        segments(&uri).and(Target::parse(&uri))
    }

    #[test]
    fn whatever_a_key_holds_is_one_segment() {
        for key in ["a", "a/b", "100%", "%2F", "ü 漢", "a?b#c&d=e+f", "..", "/", " "] {
            let uri = format!("/v1/campaign/{}?from={}", encode(key), encode(key))
                .parse()
                .expect("a URI");
            let target = Target::parse(&uri).expect("well-formed");
            assert_eq!(segments(&uri).expect("well-formed"), ["v1", "campaign", key]);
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
