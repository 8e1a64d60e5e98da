//! Certificates as an operator makes them, and mistakes with them.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::Parser;
use mainstay_tls::chain::{self, Side};
use mainstay_tls::read_certificates;
use tempfile::TempDir;

use super::*;
use crate::cli::{Cli, Command};

/// Types a command about the certificates of a directory.
fn type_in(directory: &Path, words: &str) -> Result<Outcome, String> {
    let line = format!("mainstay certs {words} --dir {}", directory.display());
    let cli = Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
    let Command::Certs { command } = cli.command else {
        panic!("{line}")
    };
    let outcome = match command {
        CertsCommand::CreateCa(flags) => ca::run(&flags),
        CertsCommand::CreateNode(flags) => make::node(&flags),
        CertsCommand::CreateClient(flags) => make::client(&flags),
        CertsCommand::Show(_) => panic!("{line} makes nothing"),
    };
    outcome.map_err(|error| error.to_string())
}

fn directory(commands: &[&str]) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for words in commands {
        type_in(directory.path(), words).expect(words);
    }
    directory
}

fn problems(directory: &Path, name: &str, now: Duration) -> Vec<String> {
    inspect::file(&files::certificate(directory, name), now)
        .expect("it can be read")
        .problems
}

const ALL: [&str; 3] = [
    "create-ca",
    "create-node a --host a.example --host 10.0.0.7,[fd00::1]",
    "create-client billing",
];

#[test]
fn what_is_made_fits_together() {
    let made = directory(&ALL);
    let at = made.path();
    for name in [
        files::CA,
        files::CLIENT_CA,
        files::PEER_CA,
        files::NODE,
        files::PEER,
        "billing",
    ] {
        assert_eq!(
            problems(at, name, issue::now()),
            Vec::<String>::new(),
            "{name}"
        );
    }
    for name in [
        files::CA,
        files::PEER_CA,
        files::NODE,
        files::PEER,
        "billing",
    ] {
        let mode = std::fs::metadata(files::key(at, name))
            .expect(name)
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    let node = &read_certificates(&files::certificate(at, files::NODE)).expect("it can be read")[0]
        .subject;
    assert!(node.is_of_node("a", "anywhere") && !node.is_of_node("b", "a.example"));
    assert_eq!(node.dns_names, ["localhost", "a.example"]);
    assert_eq!(node.addresses, ["127.0.0.1", "::1", "10.0.0.7", "fd00::1"]);
}

#[test]
fn clients_and_nodes_cannot_stand_for_each_other() {
    let made = directory(&ALL);
    let file = |name| files::certificate(made.path(), name);
    let check = |one, by, side| chain::check(&file(one), &file(by), side, issue::now());
    assert_eq!(check("billing", files::CLIENT_CA, Side::Client), Ok(()));
    assert_eq!(check(files::NODE, files::CA, Side::Server), Ok(()));
    assert_eq!(check(files::PEER, files::PEER_CA, Side::Client), Ok(()));
    for (certificate, ca, side, reason) in [
        (
            "billing",
            files::PEER_CA,
            Side::Client,
            "was not signed by a CA",
        ),
        (
            "billing",
            files::CA,
            Side::Server,
            "may not be used by servers",
        ),
        (
            files::NODE,
            files::PEER_CA,
            Side::Client,
            "may not be used by clients",
        ),
        (
            files::NODE,
            files::CA,
            Side::Client,
            "may not be used by clients",
        ),
    ] {
        let refusal = check(certificate, ca, side).expect_err(reason);
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn nothing_is_overwritten_by_chance() {
    let made = directory(&ALL);
    let refused = |words| type_in(made.path(), words).expect_err(words);
    assert!(refused("create-ca").contains("--renew"));
    assert!(refused("create-node a").contains("--renew"));
    assert!(refused("create-node b --renew").contains("is of node a; --to DIRECTORY"));
    assert!(refused("create-client billing").contains("--renew"));
    assert!(refused("create-client peer").contains("another name"));
}

#[test]
fn mistakes_are_told_with_their_cure() {
    let empty = tempfile::tempdir().expect("a directory");
    let refused = |words| type_in(empty.path(), words).expect_err(words);
    assert!(refused("create-node a").contains("`mainstay certs create-ca --dir"));
    let made = directory(&["create-ca"]);
    let refused = |words| type_in(made.path(), words).expect_err(words);
    assert!(refused("create-node a --host https://a.example").contains("without a scheme or port"));
    assert!(refused("create-node a --host a.example:7233").contains("without a scheme or port"));
    assert!(refused("create-node a --host 0.0.0.0").contains("all addresses"));
    assert!(refused("create-node a/b").contains("is not a valid name"));
    assert!(refused("create-client c --ttl soon").contains("with its unit"));
}

#[test]
fn a_node_elsewhere_gets_all_it_needs_and_no_authority_s_key() {
    let made = directory(&["create-ca", "create-node a"]);
    let other = made.path().join("for-b");
    type_in(
        made.path(),
        &format!("create-node b --host b.example --to {}", other.display()),
    )
    .expect("made");
    let mut names: Vec<String> = std::fs::read_dir(&other)
        .expect("is there")
        .map(|entry| {
            entry
                .expect("read")
                .file_name()
                .into_string()
                .expect("text")
        })
        .collect();
    names.sort();
    assert_eq!(
        names,
        [
            "ca.crt",
            "client-ca.crt",
            "node.crt",
            "node.key",
            "peer-ca.crt",
            "peer.crt",
            "peer.key"
        ]
    );
    assert_eq!(
        std::fs::metadata(&other)
            .expect("is there")
            .permissions()
            .mode()
            & 0o777,
        0o700
    );
    assert_eq!(
        problems(&other, files::PEER, issue::now()),
        Vec::<String>::new()
    );
}

#[test]
fn renewing_keeps_names_and_old_certificates_good() {
    let made = directory(&ALL);
    let at = made.path();
    let before = std::fs::read_to_string(files::certificate(at, files::NODE)).expect("is there");
    type_in(at, "create-ca --renew").expect("renewed");
    assert_eq!(
        problems(at, files::NODE, issue::now()),
        Vec::<String>::new(),
        "the old CA is still trusted"
    );
    type_in(at, "create-node a --renew").expect("renewed");
    let node = &read_certificates(&files::certificate(at, files::NODE)).expect("it can be read")[0]
        .subject;
    assert_eq!(
        node.dns_names,
        ["localhost", "a.example"],
        "the names are those from before"
    );
    assert_ne!(
        before,
        std::fs::read_to_string(files::certificate(at, files::NODE)).expect("is there")
    );
    let refused = type_in(at, "create-ca --retire-old").expect_err("a client hangs on it");
    assert!(refused.contains("renew billing first"), "{refused}");
    let client = std::fs::read(files::certificate(at, "billing")).expect("is there");
    type_in(at, "create-client billing --renew").expect("renewed");
    type_in(at, "create-ca --retire-old").expect("retired");
    assert_eq!(
        problems(at, files::NODE, issue::now()),
        Vec::<String>::new()
    );
    std::fs::write(files::certificate(at, "old"), client).expect("is written");
    assert!(problems(at, "old", issue::now())[0].contains("was not signed by a CA"));
}

#[test]
fn what_is_wrong_is_shown() {
    let made = directory(&ALL);
    let at = made.path();
    let (now, day) = (issue::now(), Duration::from_secs(DAY_S));
    let of_node = |now| problems(at, files::NODE, now).join("\n");
    assert!(of_node(now + YEAR + day).contains("expired on"));
    assert!(of_node(now + YEAR - 3 * day).contains("`mainstay certs create-node a --renew"));
    assert!(of_node(now - YEAR).contains("this machine's clock says"));
    let key = files::key(at, files::NODE);
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).expect("is set");
    assert!(of_node(now).contains("chmod 600"));
    std::fs::copy(files::key(at, files::PEER), &key).expect("is copied");
    assert!(of_node(now).contains("is not the key of"));
    std::fs::copy(
        files::certificate(at, files::CA),
        files::certificate(at, files::PEER_CA),
    )
    .expect("is copied");
    assert!(
        problems(at, files::CLIENT_CA, now)
            .join("\n")
            .contains("could impersonate nodes")
    );
    assert!(
        problems(at, files::PEER, now)
            .join("\n")
            .contains("was not signed by a CA")
    );
}

#[test]
fn spans_are_read() {
    assert_eq!(span("90d"), Ok(Duration::from_secs(90 * DAY_S)));
    assert_eq!(span("12h"), Ok(Duration::from_secs(43_200)));
    assert_eq!(span("1h 30m"), Ok(Duration::from_mins(90)));
    for wrong in [
        "",
        "d",
        "0s",
        "5",
        "3651d",
        "99999d",
        "-1d",
        "99999999999999999999d",
        "1ä",
    ] {
        assert!(span(wrong).is_err(), "{wrong}");
    }
}
