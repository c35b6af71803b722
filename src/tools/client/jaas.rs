//! The value of `sasl.jaas.config`: a login module with its options, in the syntax of Java's JAAS files.

use ringlog_base::SortedMap;
use std::iter::Peekable;
use std::str::Chars;

const FORM: &str = "expected MODULE required username=\"USER\" password=\"PASSWORD\";";

/// The control flags of JAAS, which stand between a module and its options. They matter only if there are several
/// modules.
const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// A login module.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LoginModule {
    pub(super) name: String,
    pub(super) options: SortedMap<String, String>,
}

enum Token {
    /// A word, or a text in quotes.
    Text(String),
    Symbol(char),
}

impl LoginModule {
    /// Parses a JAAS configuration that contains exactly one login module.
    ///
    /// # Errors
    /// A description of the syntax error. It never quotes the input, which contains a password.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let tokens = tokens(text)?;
        let [Token::Text(name), Token::Text(flag), options @ .., Token::Symbol(';')] = &tokens[..] else {
            return Err(FORM.to_owned());
        };
        if !FLAGS.iter().any(|known| flag.eq_ignore_ascii_case(known)) {
            return Err(FORM.to_owned());
        }
        let option = |option: &[Token]| match option {
            [Token::Text(name), Token::Symbol('='), Token::Text(value)] => Ok((name.clone(), value.clone())),
            _ => Err(FORM.to_owned()),
        };
        Ok(LoginModule {
            name: name.clone(),
            options: options.chunks(3).map(option).collect::<Result<_, _>>()?,
        })
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let (mut rest, mut found) = (text.chars().peekable(), Vec::new());
    while let Some(next) = rest.next() {
        match next {
            '=' | ';' => found.push(Token::Symbol(next)),
            '"' | '\'' => found.push(Token::Text(quoted(&mut rest, next)?)),
            space if space.is_whitespace() => {}
            first if is_word(first) => {
                let mut word = String::from(first);
                while let Some(more) = rest.next_if(|more| is_word(*more)) {
                    word.push(more);
                }
                found.push(Token::Text(word));
            }
            _ => return Err("a value with special characters needs quotes".to_owned()),
        }
    }
    Ok(found)
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '.' | '-' | '_' | '$')
}

/// Reads a text up to its closing quote, with the escape sequences of Java's `StreamTokenizer`.
fn quoted(rest: &mut Peekable<Chars>, quote: char) -> Result<String, String> {
    let mut text = String::new();
    loop {
        match rest.next() {
            None | Some('\n' | '\r') => return Err("a quote isn't closed".to_owned()),
            Some('\\') => text.push(match rest.next() {
                Some('a') => '\x07',
                Some('b') => '\x08',
                Some('f') => '\x0c',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                Some('v') => '\x0b',
                Some('0'..='7') => return Err("octal escape sequences aren't supported".to_owned()),
                Some(other) => other,
                None => return Err("a quote isn't closed".to_owned()),
            }),
            Some(next) if next == quote => return Ok(text),
            Some(next) => text.push(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_has_options() {
        let text = " a.b.Module REQUIRED\n username=alice-1 password=\"x;'=\\\"\\\\ \\ty\" other='\"' ;";
        let module = LoginModule::parse(text).unwrap();
        let options = [("username", "alice-1"), ("password", "x;'=\"\\ \ty"), ("other", "\"")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(module, LoginModule { name: "a.b.Module".to_owned(), options: options.into() });
    }

    #[test]
    fn problems_are_reported_without_the_password() {
        for text in [
            "",
            "a.Module;",
            "a.Module needed password=\"secret\";",
            "a.Module required password=\"secret\"",
            "a.Module required password \"secret\";",
            "a.Module required password=\"secret\"; b.Module required;",
            "a.Module required password=\"secret;",
            "a.Module required password=secret%;",
            "a.Module required password=\"secret\\1\";",
        ] {
            let problem = LoginModule::parse(text).unwrap_err();
            assert!(!problem.contains("secret") && !problem.contains('%'), "{text}: {problem}");
        }
    }
}
