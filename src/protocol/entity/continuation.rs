//! The checksum of a page's continuation. It comes first, so that a continuation which was cut short still has it, and is refused.

const SEPARATOR: char = '_';

pub fn seal(token: &str) -> String {
    format!("{:08x}{SEPARATOR}{token}", crc32c::crc32c(token.as_bytes()))
}

/// `None` if the text has a checksum that does not fit. One without any is from release 0.3.0, or was made by a program.
pub fn open(text: &str) -> Option<&str> {
    match text.split_once(SEPARATOR) {
        Some((sum, token)) if sum.len() == 8 && sum.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            (seal(token) == text).then_some(token)
        }
        _ => Some(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_continuation_that_is_cut_short_or_changed_is_refused() {
        let token = "cdgptw31d5kpw0335mrk0c1j.a6bef51e";
        let sealed = seal(token);
        assert_eq!((open(&sealed), open(token)), (Some(token), Some(token)));
        assert!((9..sealed.len()).all(|end| open(&sealed[..end]).is_none()));
        assert_eq!(open(&sealed.replace("31d", "32d")), None);
    }
}
