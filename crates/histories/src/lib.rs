//! Histories as a client of the API sees them: read from any server, taken apart into workflow tasks, cut, and forked. The command line and
//! the web interface share it.

mod channel;
mod cut;
pub mod fork;
mod history;

pub use channel::Channel;
pub use cut::CutPoint;
pub use history::{CompletedTask, History, is_closing_command};
