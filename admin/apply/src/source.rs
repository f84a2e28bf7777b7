//! Reads TOML values together with their positions, so that every problem can name its line.

use core::fmt::Display;

use toml::de::{DeTable, DeValue};

/// A problem at a byte offset of the file.
#[derive(Debug)]
pub struct Problem {
    pub offset: usize,
    pub message: String,
}

pub type Parsed<T> = Result<T, Problem>;

/// A value of the file.
#[derive(Debug, Clone)]
pub struct Node<'a> {
    /// Its key, or the key of the array that contains it.
    pub key: &'a str,
    /// All keys from the top of the file, such as `buckets.photos.tags`.
    path: String,
    offset: usize,
    pub value: &'a DeValue<'a>,
}

pub fn parse(text: &str) -> Parsed<DeValue<'_>> {
    // Report only the error's message and position. Its full text quotes the line, which may hold a secret.
    DeTable::parse(text).map(|table| DeValue::Table(table.into_inner())).map_err(|error| Problem {
        offset: error.span().map_or(0, |span| span.start),
        message: error.message().to_owned(),
    })
}

impl<'a> Node<'a> {
    pub fn root(value: &'a DeValue<'a>) -> Self {
        Self { key: "", path: String::new(), offset: 0, value }
    }

    pub fn problem(&self, message: impl Display) -> Problem {
        Problem { offset: self.offset, message: format!("{}: {message}", self.path) }
    }

    /// Attributes the error of a validation to this value.
    pub fn check<T>(&self, result: Result<T, impl Display>) -> Parsed<T> {
        result.map_err(|error| self.problem(error))
    }

    pub fn require(&self, condition: bool, message: impl Display) -> Parsed<()> {
        if condition { Ok(()) } else { Err(self.problem(message)) }
    }

    /// The entries of a table whose keys are names, ordered by key.
    pub fn entries(&self) -> Parsed<Vec<Self>> {
        let table = self.value.as_table().ok_or_else(|| self.problem("expected a table"))?;
        let dot = if self.path.is_empty() { "" } else { "." };
        let entries = table.iter().map(|(key, value)| Self {
            key: key.get_ref(),
            path: format!("{}{dot}{}", self.path, key.get_ref()),
            offset: key.span().start,
            value: value.get_ref(),
        });
        Ok(entries.collect())
    }

    /// The entries of a table that may have only the `known` keys, which are separated by spaces.
    pub fn fields(&self, known: &str) -> Parsed<Fields<'a>> {
        let entries = self.entries()?;
        match entries.iter().find(|entry| !known.split_whitespace().any(|key| key == entry.key)) {
            Some(unknown) => {
                Err(unknown.problem(format!("unknown key; expected one of: {}", known.replace(' ', ", "))))
            }
            None => Ok(Fields(entries)),
        }
    }

    pub fn items(&self) -> Parsed<Vec<Self>> {
        let items = self.value.as_array().ok_or_else(|| self.problem("expected an array"))?.iter();
        Ok(items.map(|item| Self { offset: item.span().start, value: item.get_ref(), ..self.clone() }).collect())
    }

    pub fn string(&self) -> Parsed<&'a str> {
        self.value.as_str().ok_or_else(|| self.problem("expected a string"))
    }

    pub fn number(&self) -> Parsed<u64> {
        let number = self.value.as_integer().and_then(|it| u64::from_str_radix(it.as_str(), it.radix()).ok());
        number.ok_or_else(|| self.problem("expected a whole number that is not negative"))
    }
}

#[derive(Debug)]
pub struct Fields<'a>(Vec<Node<'a>>);

impl<'a> Fields<'a> {
    pub fn get(&self, key: &str) -> Option<&Node<'a>> {
        self.0.iter().find(|field| field.key == key)
    }

    /// Parses a field, if it is present.
    pub fn parse<T>(&self, key: &str, parse: impl FnOnce(&Node<'a>) -> Parsed<T>) -> Parsed<Option<T>> {
        self.get(key).map(parse).transpose()
    }

    /// The entries of a table; none if it is absent.
    pub fn entries(&self, key: &str) -> Parsed<Vec<Node<'a>>> {
        Ok(self.parse(key, Node::entries)?.unwrap_or_default())
    }
}
