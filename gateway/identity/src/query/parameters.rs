//! The parameters of a call. Each records whether it has been read.

use core::str::FromStr;
use core::sync::atomic::{AtomicBool, Ordering};
use std::collections::BTreeMap;

use zeroize::Zeroizing;

use crate::error::{Result, invalid};

/// Enough for a provider with 100 client ids and 50 tags.
const PARAMETERS_MAX: usize = 256;

/// Decoded names and values. The values include passwords and tokens.
#[derive(Default)]
pub struct Parameters(BTreeMap<String, (Zeroizing<String>, AtomicBool)>);

cairn_core::opaque_debug!(Parameters);

impl Parameters {
    pub fn insert(&mut self, name: &str, value: &str) -> Result<()> {
        if self.0.len() == PARAMETERS_MAX {
            return Err(invalid(format!("a request has at most {PARAMETERS_MAX} parameters")));
        }
        match self.0.insert(name.to_owned(), (Zeroizing::new(value.to_owned()), AtomicBool::new(false))) {
            Some(_) => Err(invalid(format!("the parameter {name:.64} occurs twice"))),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let (value, read) = self.0.get(name)?;
        read.store(true, Ordering::Relaxed);
        Some(value.as_str())
    }

    pub(super) fn required(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| invalid(format!("the parameter {name} is required")))
    }

    /// Marks these parameters as read, so that they do not fail the call. Use it only if they cannot affect the result.
    pub(super) fn ignore(&self, names: &[&str]) {
        names.iter().for_each(|name| _ = self.get(name));
    }

    /// A number or a boolean.
    pub(super) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.get(name)
            .map(|text| text.parse().map_err(|_| invalid(format!("the value of {name} is invalid"))))
            .transpose()
    }

    pub(super) fn one_of(&self, name: &str, allowed: &[&str]) -> Result<Option<&str>> {
        match self.get(name) {
            Some(value) if !allowed.contains(&value) => {
                Err(invalid(format!("{name} must be one of {}", allowed.join(", "))))
            }
            value => Ok(value),
        }
    }

    /// The values of `{name}.member.N{field}` for N from 1. Members after a gap in N stay unread, which fails the call.
    pub(super) fn list(&self, name: &str, field: &str) -> Vec<String> {
        // The SDKs send an empty list as its name without a value.
        if self.0.get(name).is_some_and(|(value, _)| value.is_empty()) {
            self.ignore(&[name]);
        }
        let member = |number| self.get(&format!("{name}.member.{number}{field}")).map(str::to_owned);
        (1..=PARAMETERS_MAX).map_while(member).collect()
    }

    pub(super) fn tags(&self) -> Result<Vec<(String, String)>> {
        let (keys, values) = (self.list("Tags", ".Key"), self.list("Tags", ".Value"));
        if keys.len() != values.len() {
            return Err(invalid("each tag must have a Key and a Value"));
        }
        Ok(keys.into_iter().zip(values).collect())
    }

    pub(super) fn require_all_read(&self) -> Result<()> {
        match self.0.iter().find(|(_, (_, read))| !read.load(Ordering::Relaxed)) {
            Some((name, _)) => Err(invalid(format!("the parameter {name:.64} is not supported for this action"))),
            None => Ok(()),
        }
    }
}
