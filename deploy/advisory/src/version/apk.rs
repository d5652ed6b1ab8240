//! Versions of Alpine: `NUMBER{.NUMBER}[LETTER]{_SUFFIX[NUMBER]}[~COMMIT][-rNUMBER]`.

use super::parts::{Number, split_while};

const BEFORE_RELEASE: [&str; 4] = ["alpha", "beta", "pre", "rc"];
const AFTER_RELEASE: [&str; 5] = ["cvs", "svn", "git", "hg", "p"];

/// Where two versions continue with different kinds of tokens, the order of the variants decides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Token<'a> {
    BeforeRelease(usize),
    End,
    Revision(Number<'a>),
    Commit(&'a str),
    SuffixNumber(Number<'a>),
    AfterRelease(usize),
    Letter(u8),
    /// Digits after a dot that begin with a zero. They compare as text.
    Fraction(&'a str),
    Number(Number<'a>),
}

pub(super) fn parse(text: &str) -> Option<Vec<Token<'_>>> {
    let (numbers, rest) = split_while(text, |one| one.is_ascii_digit() || one == '.');
    let mut tokens = Vec::new();
    for digits in numbers.split('.') {
        tokens.push(match digits.starts_with('0') && !tokens.is_empty() {
            true => Token::Fraction(digits),
            false => Token::Number(Number::parse(digits)?),
        });
    }

    let (letters, mut rest) = split_while(rest, |one| one.is_ascii_lowercase());
    tokens.extend(letters.bytes().map(Token::Letter));
    if letters.len() > 1 {
        return None;
    }

    while let Some(suffix) = rest.strip_prefix('_') {
        let (word, after) = split_while(suffix, |one| one.is_ascii_lowercase());
        let (digits, after) = split_while(after, |one| one.is_ascii_digit());
        tokens.push(suffix_token(word)?);
        tokens.extend(Number::parse(digits).map(Token::SuffixNumber));
        rest = after;
    }
    if let Some(commit) = rest.strip_prefix('~') {
        let (commit, after) = split_while(commit, |one| one.is_ascii_hexdigit());
        tokens.push(Token::Commit(commit));
        rest = after;
    }
    if !rest.is_empty() {
        tokens.push(Token::Revision(Number::parse(rest.strip_prefix("-r")?)?));
    }

    tokens.push(Token::End);
    Some(tokens)
}

fn suffix_token(word: &str) -> Option<Token<'_>> {
    let rank = |words: &[&str]| words.iter().position(|known| *known == word);
    let before = rank(&BEFORE_RELEASE).map(Token::BeforeRelease);
    before.or(rank(&AFTER_RELEASE).map(Token::AfterRelease))
}
