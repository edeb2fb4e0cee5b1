//! Finds the programs that a text for the shell calls, and holds those calls to the programs' command trees.
use std::process::Command;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Whether a command continues on the next line: a quote is open, or a backslash ends the line.
pub fn goes_on(text: &str) -> bool {
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\')
                if matches!(characters.next(), Some('\n') | None) && characters.as_str().is_empty() =>
            {
                return true;
            }
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
    }
    quote.is_some()
}

/// What is being read: the words of a command, and the quote that is open in it.
#[derive(Default)]
struct Open {
    words: Vec<String>,
    word: Option<String>,
    is_quoted: bool,
}

impl Open {
    fn end_word(&mut self) {
        self.words.extend(self.word.take());
    }

    fn push(&mut self, character: char) {
        self.word.get_or_insert_default().push(character);
    }
}

/// The simple commands of a script, each with its words, those in `$(...)` too. Variables stay as they are written.
pub fn commands(script: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    let mut outer: Vec<Open> = Vec::new();
    let mut open = Open::default();
    let mut rest = script.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '\\' => match rest.next() {
                Some('\n') | None => {}
                Some(escaped) => open.push(escaped),
            },
            '"' => {
                open.is_quoted = !open.is_quoted;
                open.word.get_or_insert_default();
            }
            '$' if rest.peek() == Some(&'(') => {
                rest.next();
                open.push('$');
                outer.push(std::mem::take(&mut open));
            }
            ')' if !open.is_quoted => {
                open.end_word();
                found.push(std::mem::take(&mut open.words));
                open = outer.pop().unwrap_or_default();
            }
            _ if open.is_quoted => open.push(character),
            '\'' => {
                open.word.get_or_insert_default();
                rest.by_ref()
                    .take_while(|&character| character != '\'')
                    .for_each(|character| open.push(character));
            }
            '#' if open.word.is_none() => while rest.next_if(|&character| character != '\n').is_some() {},
            // The name of a function that is defined here is no call of it.
            '(' if rest.next_if_eq(&')').is_some() => open = Open::default(),
            '\n' | ';' | '|' | '&' | '(' | '`' => {
                open.end_word();
                found.push(std::mem::take(&mut open.words));
            }
            '<' | '>' => {
                // What follows is a file, or the number of a stream, and no argument.
                if open.word.as_ref().is_some_and(|word| word.parse::<u8>().is_ok()) {
                    open.word = None;
                }
                open.end_word();
                while rest.next_if(|character| "<>& ".contains(*character)).is_some() {}
                while rest.next_if(|character| !" \n;|&)".contains(*character)).is_some() {}
            }
            _ if character.is_whitespace() => open.end_word(),
            _ => open.push(character),
        }
    }
    open.end_word();
    found.push(open.words);
    found.retain(|words| !words.is_empty());
    found
}

/// Checks each call of isxctl and isxd in a script; `also` are names under which the script calls isxctl. Returns how many there were.
pub fn check(script: &str, also: &[String]) -> Result<usize, String> {
    let mut count = 0;
    for words in commands(script) {
        let is_ctl = |word: &String| word == "isxctl" || word.ends_with("/isxctl") || also.contains(word);
        let is_daemon = |word: &String| word == "isxd" || word.ends_with("/isxd");
        let Some(at) = words.iter().position(|word| is_daemon(word) || is_ctl(word)) else {
            continue;
        };
        let arguments = &words[at + 1..];
        let result = if is_daemon(&words[at]) {
            isxd(arguments)
        } else {
            isxctl(arguments)
        };
        result.map_err(|why| format!("{}: {why}", words.join(" ")))?;
        count += 1;
    }
    Ok(count)
}

fn isxctl(arguments: &[String]) -> Result<(), String> {
    // A wrapper's own call has no arguments yet.
    if arguments.iter().any(|argument| argument == "$@") {
        return Ok(());
    }
    let line = std::iter::once("isxctl").chain(arguments.iter().map(String::as_str));
    let Err(error) = isx_ctl::Cli::command().try_get_matches_from(line) else {
        return Ok(());
    };
    let is_variable =
        matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.contains('$'));
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
        ErrorKind::ValueValidation | ErrorKind::InvalidValue if is_variable => Ok(()),
        _ => Err(error.to_string()),
    }
}

/// Its command tree is the program's own: with `--help` behind them, it reads the arguments and does nothing.
fn isxd(arguments: &[String]) -> Result<(), String> {
    let output = Command::new(env!("CARGO_BIN_EXE_isxd"))
        .args(arguments)
        .arg("--help")
        .output()
        .map_err(|error| error.to_string())?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

#[test]
fn calls_are_found_and_held_to_the_command_tree() {
    let good = r#"run() { "$isxctl" --yes "$@"; }
        left=$(isxctl shard list -o plain 2>/dev/null | wc -l); echo "isxctl nonsense"
        isxctl campaign put c-1 --data '{"a":"b; c"}' > /dev/null && isxd run --config isxd.toml  # isxctl nonsense
        run bench --rate "$rate" --clients 4"#;
    assert_eq!(check(good, &["$isxctl".to_owned(), "run".to_owned()]), Ok(5));
    for bad in [
        "isxctl shard mvoe s-2",
        "x=\"$(isxctl node list --al)\"",
        "isxctl campaign put c-1",
        "isxd jion",
        "isxd run --confg x",
        "isxctl bench --clients many",
    ] {
        assert!(check(bad, &[]).is_err(), "{bad}");
    }
    assert!(goes_on("isxctl campaign put c-1 --data '{") && goes_on("a \\"));
    assert!(!goes_on("a 'b' \"c'\" \\d"));
}
