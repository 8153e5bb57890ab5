//! The command-line interface.

mod commands;
mod compat;
mod messages;
mod reference;
mod selection;
mod top;
