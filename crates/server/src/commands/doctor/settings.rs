//! Whether a server starts with its settings.

use super::findings::Findings;
use super::subject::Subject;
use crate::serve::dynamic_config::file::DynamicFile;
use crate::serve::settings::Settings;

const ABOUT: &str = "settings";

pub fn check(subject: &Subject, found: &mut Findings) {
    let looked = match &subject.start {
        None => return,
        Some(Err(wrong)) => return found.remark(ABOUT, wrong.as_str()),
        Some(Ok(looked)) => looked,
    };
    match &looked.settings {
        Ok(settings) => check_more(settings, found),
        Err(wrong) => found.remark(
            ABOUT,
            format!("a server does not start with these settings: {wrong}"),
        ),
    }
    for warning in &looked.warnings {
        found.remark(ABOUT, warning.as_str());
    }
    let given = looked
        .lines
        .lines()
        .filter(|line| !line.ends_with("# default"))
        .count();
    let place = looked
        .file
        .as_ref()
        .map_or("no file".to_owned(), |file| file.display().to_string());
    found.fact(ABOUT, format!("{place}; {given} are not at their defaults"));
}

fn check_more(settings: &Settings, found: &mut Findings) {
    for warning in &settings.warnings {
        found.remark(ABOUT, warning.as_str());
    }
    // A pipe is the server's to read.
    let Some(path) = settings
        .dynamic_file
        .as_ref()
        .filter(|path| !path.exists() || path.is_file())
    else {
        return;
    };
    match DynamicFile::read(path) {
        Ok(file) => {
            for line in file.report(&settings.dynamic_values).not_obeyed {
                found.remark(
                    ABOUT,
                    format!("not obeyed, or only in part: {}, {line}", path.display()),
                );
            }
        }
        Err(wrong) => found.remark(
            ABOUT,
            format!("a server does not start with these settings: {wrong}"),
        ),
    }
}
