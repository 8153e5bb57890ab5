//! Splits SQL into words, string constants and other symbols, without its comments.

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Token<'a> {
    /// A keyword, a number or a name, without its quotes.
    Word(&'a [u8]),
    /// A string constant, without its quotes. Its escapes are kept.
    Text(&'a [u8]),
    Symbol(u8),
}

/// The tokens of the remaining text. A quote or a comment without an end takes all of that.
#[derive(Clone, Debug)]
pub(super) struct Tokens<'a>(pub(super) &'a [u8]);

const fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

impl<'a> Tokens<'a> {
    fn advance(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    fn advance_while(&mut self, is_part: impl Fn(u8) -> bool) -> &'a [u8] {
        self.advance(self.0.iter().take_while(|byte| is_part(**byte)).count())
    }

    /// Takes the text in the `quote` that comes next.
    fn quoted(&mut self, quote: u8, has_escapes: bool) -> &'a [u8] {
        self.advance(1);
        let mut length = 0;
        loop {
            length += match self.0.get(length..).unwrap_or_default() {
                [b'\\', ..] if has_escapes => 2,
                [first, second, ..] if *first == quote && *second == quote => 2,
                [first, ..] if *first != quote => 1,
                _ => break,
            };
        }
        let text = self.advance(length);
        self.advance(1);
        text
    }

    /// Takes the text between two `$TAG$`, if one comes next.
    fn dollar_quoted(&mut self) -> Option<&'a [u8]> {
        let end = self.0.strip_prefix(b"$")?.iter().position(|byte| !is_letter(*byte))? + 1;
        let is_parameter = self.0.get(1).is_some_and(u8::is_ascii_digit);
        if self.0.get(end) != Some(&b'$') || is_parameter {
            return None;
        }
        let tag = self.advance(end + 1);
        let length =
            self.0.windows(tag.len()).position(|part| part.starts_with(b"$") && part == tag);
        let text = self.advance(length.unwrap_or(usize::MAX));
        self.advance(tag.len());
        Some(text)
    }

    /// Skips the `/* */` comment that comes next, and those nested in it.
    fn skip_comment(&mut self) {
        let mut depth = 0_usize;
        loop {
            let length = if self.0.starts_with(b"/*") {
                depth += 1;
                2
            } else if self.0.starts_with(b"*/") {
                depth -= 1;
                2
            } else {
                1
            };
            if self.advance(length).is_empty() || depth == 0 {
                return;
            }
        }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        loop {
            self.0 = self.0.trim_ascii_start();
            return Some(match *self.0 {
                [] => return None,
                [b'-', b'-', ..] => {
                    self.advance_while(|byte| !b"\r\n".contains(&byte));
                    continue;
                }
                [b'/', b'*', ..] => {
                    self.skip_comment();
                    continue;
                }
                [b'\'', ..] => Token::Text(self.quoted(b'\'', false)),
                [b'e' | b'E', b'\'', ..] => {
                    self.advance(1);
                    Token::Text(self.quoted(b'\'', true))
                }
                [b'"', ..] => Token::Word(self.quoted(b'"', false)),
                [first, ..] if is_letter(first) => {
                    Token::Word(self.advance_while(|byte| is_letter(byte) || byte == b'$'))
                }
                [first, ..] => self.dollar_quoted().map(Token::Text).unwrap_or_else(|| {
                    self.advance(1);
                    Token::Symbol(first)
                }),
            });
        }
    }
}
