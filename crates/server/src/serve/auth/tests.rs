use std::fs;

use mainstay_access::{ApiKey, Authenticator};
use mainstay_base::Certificate;

use super::*;

const RULES: &str = "[[rule]]\nwhen = { common_name = \"{ns}\" }\ngrant = [\"{ns}:worker\"]\n";

fn reload(files: &mut AuthFiles) -> Result<bool, String> {
    files.reload_changed().map_err(|error| error.to_string())
}

fn grants(files: &AuthFiles) -> String {
    let holder = Certificate {
        common_name: "billing".into(),
        ..Certificate::default()
    };
    let grants = files
        .login
        .certificate(&holder)
        .map(|caller| caller.grants)
        .unwrap_or_default();
    grants
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn without_flags_nobody_is_known() {
    assert!(AuthFiles::open(&AuthFlags::default()).is_ok_and(|files| files.is_none()));
    let flags = AuthFlags {
        jwt_audience: Some("a".into()),
        ..AuthFlags::default()
    };
    let wrong = AuthFiles::open(&flags).err().expect("refused").to_string();
    assert!(
        wrong.starts_with("--jwt-audience configures JWTs"),
        "{wrong}"
    );
}

#[test]
fn a_wrong_file_changes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let (rules, hashes) = (
        directory.path().join("rules.toml"),
        directory.path().join("hashes"),
    );
    let flags = AuthFlags {
        access_rules: Some(rules.clone()),
        admin_key_hash: Some(hashes.clone()),
        ..AuthFlags::default()
    };
    let said = AuthFiles::open(&flags).err().expect("refused").to_string();
    assert!(said.contains("rules.toml cannot be read"), "{said}");
    fs::write(&rules, RULES).expect("writes");
    fs::write(&hashes, "# none yet\n").expect("writes");
    let mut files = AuthFiles::open(&flags)
        .expect("opens")
        .expect("knows somebody");
    assert_eq!(
        (grants(&files).as_str(), reload(&mut files)),
        ("billing:worker", Ok(false))
    );

    fs::write(&rules, RULES.replace("worker", "boss")).expect("writes");
    let said = files.reload_changed().expect_err("refused").to_string();
    assert!(
        said.contains("rules.toml, line 3: \"boss\" is not a role"),
        "{said}"
    );
    assert_eq!(
        (grants(&files).as_str(), reload(&mut files)),
        ("billing:worker", Ok(false)),
        "it is said once"
    );
    fs::remove_file(&rules).expect("removes");
    assert!(files.reload_changed().is_err());
    assert_eq!(grants(&files), "billing:worker");

    // The other file is read all the same, and ends its keys when it goes.
    let key = ApiKey::new([1, 2, 3]);
    let hash: Vec<String> = key
        .hash()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let epoch = files.login.epoch();
    fs::write(&hashes, hash.concat()).expect("writes");
    assert!(files.reload_changed().is_err() && files.login.epoch() > epoch);
    fs::write(&rules, RULES.replace("worker", "read")).expect("writes");
    assert_eq!(
        (reload(&mut files), grants(&files).as_str()),
        (Ok(true), "billing:read")
    );
    let epoch = files.login.epoch();
    fs::remove_file(&hashes).expect("removes");
    assert!(reload(&mut files) == Ok(true) && files.login.epoch() > epoch);
}

#[test]
fn flags_go_first_and_errors_say_where_they_are() {
    let directory = tempfile::tempdir().expect("a directory");
    let rules = directory.path().join("rules.toml");
    let text =
        "[jwt]\nkey_sources = [\"file:///a\"]\naudience = \"file\"\npermissions_regex = \"(\"\n";
    fs::write(&rules, text).expect("writes");
    let flags = AuthFlags {
        access_rules: Some(rules),
        ..AuthFlags::default()
    };
    let said = AuthFiles::open(&flags).err().expect("refused").to_string();
    assert!(
        said.contains("rules.toml, line 4: permissions_regex: \"(\" is not a regular expression"),
        "{said}"
    );
    let (regex, audience) = (
        Some("(?P<namespace>a)(?P<role>b)".into()),
        Some("flag".into()),
    );
    let flags = AuthFlags {
        jwt_permissions_regex: regex,
        jwt_audience: audience,
        ..flags
    };
    let (_, jwt) = flags.rules().expect("reads");
    assert_eq!(
        (jwt.audience.as_deref(), jwt.key_sources.len()),
        (Some("flag"), 1)
    );
    assert!(AuthFiles::open(&flags).is_ok());
    let wrong = AuthFlags {
        jwt_refresh: Some("often".into()),
        ..flags.clone()
    };
    let said = AuthFiles::open(&wrong).err().expect("refused").to_string();
    assert_eq!(
        said,
        "--jwt-refresh often is not a duration; write it as 10m or 1h"
    );
    let wrong = AuthFlags {
        jwt_key_source: vec!["login.example".into()],
        ..flags
    };
    let said = AuthFiles::open(&wrong).err().expect("refused").to_string();
    assert!(
        said.starts_with("--jwt-key-source: \"login.example\" must begin with https://"),
        "{said}"
    );
}
