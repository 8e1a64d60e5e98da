//! Workflow histories on the client side of the API: reads them from any server, splits them into workflow tasks, and
//! cuts and forks them. The command line and the web interface share this crate.

mod channel;
mod cut;
pub mod fork;
mod history;

pub use channel::Channel;
pub use cut::CutPoint;
pub use history::{CompletedTask, History, is_closing_command};
