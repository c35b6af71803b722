//! Reads the users of Kafka's PLAIN mechanism from a JAAS configuration (`javax.security.auth.login.Configuration`).

use super::super::initial::InitialUser;

/// What a configuration, or one section of a file, says about the broker's logins.
#[derive(Default)]
pub(super) struct Jaas {
    /// The listener of a section `LISTENER.KafkaServer`, in lower case.
    pub(super) listener: Option<String>,
    /// The class names of the login modules.
    pub(super) modules: Vec<String>,
    /// The options `user_NAME="PASSWORD"`.
    pub(super) users: Vec<InitialUser>,
}

#[derive(PartialEq)]
enum Token {
    Word(String),
    Sign(char),
}

/// Reads the value of `sasl.jaas.config`, or the sections `KafkaServer` and `LISTENER.KafkaServer` of a file.
pub(super) fn read(text: &str) -> Vec<Jaas> {
    let (tokens, mut sections, mut is_server) = (tokens(text), vec![Jaas::default()], true);
    for entry in tokens.split_inclusive(|it| matches!(it, Token::Sign(';' | '{' | '}'))) {
        match entry {
            [.., Token::Word(section), Token::Sign('{')] => {
                is_server = section.ends_with("KafkaServer");
                let listener = section.strip_suffix(".KafkaServer").map(str::to_lowercase);
                sections.push(Jaas { listener, ..Jaas::default() });
            }
            [Token::Word(module), options @ ..] if is_server => {
                let jaas = sections.last_mut().expect("there is a first section");
                jaas.modules.push(module.clone());
                for option in options.windows(3) {
                    if let [Token::Word(key), Token::Sign('='), Token::Word(password)] = option
                        && let Some(name) = key.strip_prefix("user_")
                    {
                        jaas.users.push(InitialUser { name: name.to_owned(), password: password.clone() });
                    }
                }
            }
            _ => {}
        }
    }
    sections.retain(|it| !it.modules.is_empty());
    sections
}

fn tokens(text: &str) -> Vec<Token> {
    const SIGNS: [char; 4] = ['=', ';', '{', '}'];
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let after = |end: &str| rest.split_once(end).map_or("", |(_, after)| after);
        rest = match first {
            _ if rest.starts_with("//") => after("\n"),
            _ if rest.starts_with("/*") => after("*/"),
            '"' | '\'' => {
                let (mut word, mut inside) = (String::new(), rest[1..].chars());
                while let Some(next) = inside.next().filter(|it| *it != first) {
                    word.extend(if next == '\\' { inside.next() } else { Some(next) });
                }
                tokens.push(Token::Word(word));
                inside.as_str()
            }
            _ if SIGNS.contains(&first) => {
                tokens.push(Token::Sign(first));
                &rest[1..]
            }
            _ => {
                let end =
                    rest.find(|it: char| it.is_whitespace() || SIGNS.contains(&it)).unwrap_or(rest.len());
                tokens.push(Token::Word(rest[..end].to_owned()));
                &rest[end..]
            }
        }
        .trim_start();
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_users_count_and_neither_comments_nor_parts_of_passwords() {
        let jaas = read(
            r#"Client { C required user_c="c"; };
            KafkaServer { M required username="admin" user_admin="a\" user_b=c" // user_old="x"
                /* user_older="x" */ user_alice=d user_bob='e user_f=;'; };"#,
        )
        .remove(0);
        let users = Vec::from_iter(jaas.users.iter().map(|it| (it.name.as_str(), it.password.as_str())));
        assert_eq!(users, [("admin", r#"a" user_b=c"#), ("alice", "d"), ("bob", "e user_f=;")]);
        assert_eq!(jaas.modules, ["M"]);
    }
}
