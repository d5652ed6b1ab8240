//! Everything that commands show to the user: text with escaped control characters, tables, progress, questions and
//! exit codes. This crate sends no request.

pub mod exit;
pub mod findings;
pub mod human;
pub mod listing;
pub mod order;
pub mod output;
pub mod prompt;
pub mod refresh;
pub mod screen;
pub mod table;
pub mod terminal;
pub mod user_template;
