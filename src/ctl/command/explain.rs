//! What an error code means.
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use isx_protocol::error::{Class, Code};

pub(crate) fn run(env: &Environment, text: &str) -> Ended {
    let digits = text.trim_start_matches(|c: char| !c.is_ascii_digit());
    let code = Code::ALL
        .iter()
        .copied()
        .find(|code| code.number().to_string() == digits);
    let Some(code) = code else {
        let known: Vec<String> = Code::ALL.iter().map(ToString::to_string).collect();
        return Err(CtlError::new(
            exit::NOT_FOUND,
            format!("there is no error {text}; there are {}", known.join(", ")),
        ));
    };
    if env.wants_document() {
        let class = format!("{:?}", code.class()).to_lowercase();
        return env.print_json(&serde_json::json!({
            "schema": "isx.explain/1", "code": code.to_string(), "class": class, "title": code.summary(),
            "exit": exit::of(code), "text": code.explain(),
        }));
    }
    let after_retries = match exit::after_retries(code) {
        other if code.class() == Class::Retry && other != exit::of(code) => {
            format!(", or with {other} if it has retried until its time limit")
        }
        _ => String::new(),
    };
    env.print(&format!(
        "{code}  {}\n\n{}\n\nisxctl exits with code {}{after_retries}.\n",
        code.summary(),
        code.explain(),
        exit::of(code)
    ))
}
