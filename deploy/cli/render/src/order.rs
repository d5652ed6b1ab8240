//! The order of names in docker's lists.

/// Returns a sort key that compares digits as numbers, so that `web.10` comes after `web.9`. Each
/// part has a word, the length of the number behind the word, and the number's digits.
pub fn natural(text: &str) -> Vec<(String, usize, String)> {
    let is_digit = |character: char| character.is_ascii_digit();
    let mut parts = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (word, tail) = rest.split_at(rest.find(is_digit).unwrap_or(rest.len()));
        rest = tail.trim_start_matches(is_digit);
        let number = tail[..tail.len() - rest.len()].trim_start_matches('0');
        parts.push((word.to_owned(), number.len(), number.to_owned()));
    }

    // Leading zeros decide last.
    parts.push((String::new(), text.len(), String::new()));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_count_by_their_value() {
        let names = "80/tcp 80/udp 443/tcp 99999999999999999999a 100000000000000000000 \
                     web web0 web2 web02 web2a web10 web-a web.9 web.10";
        let keys = names.split(' ').map(natural);
        assert!(keys.is_sorted_by(|left, right| left < right));
    }
}
