//! Whether a server starts with its settings.

use super::findings::Findings;
use super::subject::Subject;

const ABOUT: &str = "settings";

pub fn check(subject: &Subject, found: &mut Findings) {
    let looked = match &subject.start {
        None => return,
        Some(Err(wrong)) => return found.remark(ABOUT, wrong.as_str()),
        Some(Ok(looked)) => looked,
    };
    if let Err(wrong) = &looked.settings {
        found.remark(ABOUT, format!("a server does not start with these settings: {wrong}"));
    }
    for warning in &looked.warnings {
        found.remark(ABOUT, warning.as_str());
    }
    let given = looked.lines.lines().filter(|line| !line.ends_with("# default")).count();
    let place = looked.file.as_ref().map_or("no file".to_owned(), |file| file.display().to_string());
    found.fact(ABOUT, format!("{place}; {given} are not at their defaults"));
}
