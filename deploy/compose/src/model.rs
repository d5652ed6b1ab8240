//! The keys of the Compose specification, in their long forms.
//!
//! A field has the name of its key. `None`, `false` and an empty collection mean that no file sets
//! the key; an empty text counts as not set. Sizes are bytes, and paths of the host are absolute.
//! The expression after `=>` gives the `Shape` of a key if the type of the
//! field does not determine it.

mod build;
mod deploy;
mod mount;
mod resource;
mod service;

use std::collections::BTreeMap;

pub use build::*;
pub use deploy::*;
pub use mount::*;
pub use resource::*;
pub use service::*;

/// Labels, options of a driver, or kernel parameters.
pub type Pairs = BTreeMap<String, String>;

/// Variables. A value is `None` if the file names the variable without a value, and the caller's
/// environment does not have it either.
pub type Environment = BTreeMap<String, Option<String>>;
