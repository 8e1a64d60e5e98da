//! Checks whether a server would start with its settings.

use super::findings::Findings;
use super::subject::Subject;
use crate::serve::dynamic_config::file::DynamicFile;
use crate::serve::settings::Settings;

const ABOUT: &str = "settings";

/// Reports errors and warnings in the server's settings, if those are known.
pub fn check(subject: &Subject, findings: &mut Findings) {
    // `start` is what the server's start command says, or why that cannot be read. It is `None` if none is known.
    let inspection = match &subject.start {
        None => return,
        Some(Err(error)) => return findings.remark(ABOUT, error),
        Some(Ok(inspection)) => inspection,
    };

    match &inspection.settings {
        Ok(settings) => check_valid_settings(settings, findings),
        Err(error) => findings.remark(
            ABOUT,
            format!("a server does not start with these settings: {error}"),
        ),
    }
    for warning in &inspection.warnings {
        findings.remark(ABOUT, warning.as_str());
    }

    let changed_count = inspection
        .lines
        .lines()
        .filter(|line| !line.ends_with("# default"))
        .count();
    let place = inspection
        .file
        .as_ref()
        .map_or("no file".to_owned(), |file| file.display().to_string());
    findings.fact(
        ABOUT,
        format!("{place}; {changed_count} are not at their defaults"),
    );
}

/// Reports the warnings of settings that were accepted, and checks their file of dynamic configuration.
fn check_valid_settings(settings: &Settings, findings: &mut Findings) {
    for warning in &settings.warnings {
        findings.remark(ABOUT, warning.as_str());
    }

    // A pipe can be read only once, and that is left to the server.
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
                findings.remark(
                    ABOUT,
                    format!("not obeyed, or only in part: {}, {line}", path.display()),
                );
            }
        }
        Err(error) => findings.remark(
            ABOUT,
            format!("a server does not start with these settings: {error}"),
        ),
    }
}
