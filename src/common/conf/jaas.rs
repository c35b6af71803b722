//! Java's JAAS configurations (`javax.security.auth.login.Configuration`): a file with sections, or the value of
//! `sasl.jaas.config`.

use ringlog_base::SortedMap;
use std::str::Chars;

pub const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
pub const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

const FORM: &str = "expected MODULE required NAME=\"VALUE\" ...;";
/// The control flags, which stand between a module and its options. They matter only if there are several modules.
const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// A login module and its options. The options contain passwords, so this type doesn't implement `Debug`.
#[derive(PartialEq, Eq)]
pub struct LoginModule {
    /// The section of the JAAS file that contains the module, such as `KafkaServer`.
    pub section: Option<String>,
    pub name: String,
    pub options: SortedMap<String, String>,
}

enum Token {
    /// A word, or a text in quotes.
    Text(String),
    Sign(char),
}

impl LoginModule {
    /// # Errors
    /// The syntax is invalid. The message doesn't quote the input, which may contain passwords.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, &'static str> {
        let (tokens, mut modules, mut section) = (tokens(text)?, Vec::new(), None);
        for entry in tokens.split_inclusive(|it| matches!(it, Token::Sign(';' | '{' | '}'))) {
            match entry {
                [Token::Text(name), Token::Sign('{')] if section.is_none() => section = Some(name.clone()),
                [Token::Sign('}')] if section.is_some() => section = None,
                [Token::Sign(';')] => {}
                [Token::Text(name), Token::Text(flag), options @ .., Token::Sign(';')]
                    if FLAGS.iter().any(|known| flag.eq_ignore_ascii_case(known)) =>
                {
                    let option = |option: &[Token]| match option {
                        [Token::Text(name), Token::Sign('='), Token::Text(value)] => {
                            Ok((name.clone(), value.clone()))
                        }
                        _ => Err(FORM),
                    };
                    let options = options.chunks(3).map(option).collect::<Result<_, _>>()?;
                    modules.push(LoginModule { section: section.clone(), name: name.clone(), options });
                }
                _ => return Err(FORM),
            }
        }
        if section.is_some() { Err("a section isn't closed") } else { Ok(modules) }
    }

    /// The options `user_NAME="PASSWORD"`, which only the module of PLAIN reads.
    pub(crate) fn users(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options
            .iter()
            .filter_map(|(key, password)| Some((key.strip_prefix("user_")?, password.as_str())))
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, &'static str> {
    let is_word = |it: char| it.is_alphanumeric() || matches!(it, '.' | '-' | '_' | '$');
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let after = |end: &str| rest[1..].split_once(end).map_or("", |(_, after)| after);
        rest = match first {
            _ if rest.starts_with("//") || first == '#' => after("\n"),
            _ if rest.starts_with("/*") => after("*/"),
            '"' | '\'' => {
                let mut inside = rest[1..].chars();
                tokens.push(Token::Text(quoted(&mut inside, first)?));
                inside.as_str()
            }
            '=' | ';' | '{' | '}' => {
                tokens.push(Token::Sign(first));
                &rest[1..]
            }
            _ if is_word(first) => {
                let (word, after) = rest.split_at(rest.find(|it| !is_word(it)).unwrap_or(rest.len()));
                tokens.push(Token::Text(word.to_owned()));
                after
            }
            _ => return Err("a name or a value with special characters needs quotes"),
        }
        .trim_start();
    }
    Ok(tokens)
}

/// Reads a text up to its closing quote, with the escape sequences of Java's `StreamTokenizer`.
fn quoted(rest: &mut Chars, quote: char) -> Result<String, &'static str> {
    const UNCLOSED: &str = "a quote isn't closed";
    let mut text = String::new();
    loop {
        text.push(match rest.next().ok_or(UNCLOSED)? {
            '\n' | '\r' => return Err(UNCLOSED),
            '\\' => match rest.next().ok_or(UNCLOSED)? {
                '0'..='7' => return Err("octal escape sequences aren't supported"),
                letter => "abfnrtv".find(letter).map_or(letter, |at| b"\x07\x08\x0c\n\r\t\x0b"[at].into()),
            },
            next if next == quote => return Ok(text),
            next => next,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_have_sections_and_options() {
        let text = "/* a */ In.KafkaServer { // b\n a.b.Module REQUIRED\n user=alice-1 password=\"x;'=\\\"\\\\ \\ty\" other='\"' ; };
                    a.Second optional;";
        let [first, second] = &LoginModule::parse_all(text).unwrap()[..] else { panic!("two modules") };
        assert_eq!((first.section.as_deref(), &*first.name), (Some("In.KafkaServer"), "a.b.Module"));
        assert_eq!(Vec::from_iter(first.options.values()), ["\"", "x;'=\"\\ \ty", "alice-1"]);
        assert!(second.section.is_none() && second.options.is_empty());
    }

    #[test]
    fn a_mistake_is_never_skipped() {
        for text in [
            "a.Module;",
            "a.Module needed password=\"secret\";",
            "a.Module required password=\"secret\"",
            "a.Module required password \"secret\";",
            "a.Module required password=\"secret;",
            "a.Module required password=secret%;",
            "a.Module required password=\"secret\\1\";",
            "KafkaServer { a.Module required;",
        ] {
            assert!(LoginModule::parse_all(text).is_err(), "{text}");
        }
    }
}
