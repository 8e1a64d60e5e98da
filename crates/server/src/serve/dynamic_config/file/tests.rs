use super::*;

const FILE: &str = "\
# As a team brings it along.
limit.maxIDLength:
  - value: 255
    constraints: {}
limit.blobSize.error:
  - value: 1_048_576
  - value: 10KiB
    constraints:
      namespace: small
  - value: 5
    constraints: {namespace: small, taskQueueName: q}
  - value: 7
frontend.workflowPauseEnabled:
  - {value: true, constraints: {Namespace: ops}}
matching.maxDeployments:
  - {value: 3, constraints: {namespace: ops}}
matching.numTaskqueueReadPartitions:
  - value: 8
limit.blobSize.eror: [{value: 1}]
limit.memoSize.error: [{value: 2.097152e+06}]
";

fn file(text: &str) -> DynamicFile {
    DynamicFile::parse(text.as_bytes()).expect("is fine")
}

fn wrong(text: &str) -> String {
    DynamicFile::of(Path::new("F"), text.as_bytes())
        .expect_err(text)
        .to_string()
}

#[test]
fn a_namespace_has_its_own_values_and_the_others_of_the_server() {
    let config = file(FILE).config(&[], &[]).expect("is fine");
    assert_eq!(
        (config.limits.blob_size, config.workflow_pause),
        (1 << 20, false)
    );
    let blob_size = |name: &str| {
        config
            .namespace_limits
            .get(name)
            .unwrap_or(&config.limits)
            .blob_size
    };
    let of = |name: &str| {
        config
            .namespaces
            .get(name)
            .map(|own| (blob_size(name), own.workflow_pause))
    };
    assert_eq!(
        [of("small"), of("ops"), of("default")],
        [Some((10_240, false)), Some((1 << 20, true)), None]
    );
    assert_eq!(config.deployments, DynamicConfig::default().deployments);
}

#[test]
fn every_value_is_accounted_for() {
    let wanted = "
obeyed; a change needs no restart:
  line 3: limit.maxIDLength = 255
  line 6: limit.blobSize.error = 1_048_576
  line 7: limit.blobSize.error = 10KiB for namespace small
  line 14: frontend.workflowPauseEnabled = true for namespace ops
  line 20: limit.memoSize.error = 2.097152e+06
not obeyed, or only in part:
  line 10: limit.blobSize.error = 5 for namespace small, taskQueueName q: this key takes no constraint taskQueueName
  line 12: limit.blobSize.error = 7: line 6 has the same constraints, and the first value counts
  line 16: matching.maxDeployments = 3 for namespace ops: this key has one value for all namespaces here
  line 19: limit.blobSize.eror = 1: did you mean limit.blobSize.error?
without a meaning here:
  line 18: matching.numTaskqueueReadPartitions = 8";
    assert_eq!(file(FILE).report(&[]).text(), wanted);
}

#[test]
fn a_flag_replaces_the_value_without_constraints() {
    let pairs = ["LIMIT.blobSize.error=99".to_owned()];
    let config = file(FILE).config(&[], &pairs).expect("is fine");
    let sizes = ["default", "ops", "small"].map(|name| {
        config
            .namespace_limits
            .get(name)
            .unwrap_or(&config.limits)
            .blob_size
    });
    assert_eq!(sizes, [99, 99, 10_240]);
    let said = file(FILE).report(&pairs).text();
    assert!(
        said.contains("1_048_576: --dynamic-config-value or [dynamic] replaces it"),
        "{said}"
    );
}

#[test]
fn files_are_read_as_they_are_saved() {
    let text = "a: &same\n- value: 9\nlimit.blobSize.error: *same\n";
    let wide: Vec<u8> = [0xff, 0xfe]
        .into_iter()
        .chain(text.encode_utf16().flat_map(u16::to_le_bytes))
        .collect();
    let json = r#"{"limit.blobSize.error": [{"value": 9, "constraints": {"namespace": ""}}]}"#;
    let texts = [
        format!("\u{feff}{text}"),
        text.replace('\n', "\r\n"),
        format!("---\n{text}---\n"),
        json.into(),
    ];
    for content in texts.map(String::into_bytes).into_iter().chain([wide]) {
        let config = DynamicFile::parse(&content)
            .expect("is fine")
            .config(&[], &[])
            .expect("is fine");
        assert_eq!(config.limits.blob_size, 9);
    }
    for empty in ["", "# nothing\n", "{}", "---\n", "limit.blobSize.error:\n"] {
        assert_eq!(
            file(empty).config(&[], &[]),
            Ok(DynamicConfig::default()),
            "{empty}"
        );
    }
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (text, said) in [
        (
            "limit.blobSize.error:\n- value: 16777217",
            "line 2: limit.blobSize.error is 16777217, and must be 1 to 16777216",
        ),
        (
            "limit.blobSize.error: 5",
            "line 1: limit.blobSize.error has no list of values",
        ),
        (
            "limit.blobSize.error:\n- 5",
            "line 2: an item of limit.blobSize.error has no value",
        ),
        (
            "limit.blobSize.error:\n- value: [5]",
            "line 2: limit.blobSize.error needs a single value",
        ),
        (
            "limit.blobSize.error:\n- value: 5\n  value: 6",
            "line 3: an item of limit.blobSize.error has value twice",
        ),
        (
            "limit.blobSize.error:\n- value: 5\n  constraints:\n  namespace: a",
            "line 4: limit.blobSize.error takes value",
        ),
        (
            "limit.blobSize.error:\n- value: 5\n  constraints:\n    namespace: [a, b]",
            "line 4: a constraint takes one",
        ),
        (
            "frontend.namespaceRPS:\n- value: 1.000",
            "line 2: frontend.namespaceRPS must be a number of calls a second, not 1.000",
        ),
        (
            "frontend.namespaceRPS:\n- value: \"\\e[31m\"",
            "not \\u{1b}[31m",
        ),
        (
            "frontend.namespaceRPS\u{200b}: []",
            "has the character U+200B",
        ),
        ("a: []\nA: []", "line 2: A is in line 1 already"),
        ("a: []\n---\nb: []", "line 3: a second document begins"),
        ("a:\n\t- value: 1", "line 2: it is indented with a tab"),
        (
            "a:\u{a0}\n- value: 1",
            "line 1: it has an invisible character (U+00A0)",
        ),
        ("```yaml\na: []\n```", "line 1: this line belongs to a page"),
        (
            "a:\n- constraints: {namespace: “b”}",
            "line 2: “ is a quote of a word processor",
        ),
        ("a: [", "this is not YAML"),
        ("a = 1", "line 1: this is no dynamic configuration"),
    ] {
        assert!(wrong(text).contains(said), "{text}: {}", wrong(text));
    }
}

#[test]
fn aliases_and_nesting_are_bounded() {
    let keys: Vec<_> = (0..300).map(|number| format!("k{number}: *all")).collect();
    let many = format!(
        "a: &all [{}]\n{}",
        "{value: 1},".repeat(300),
        keys.join("\n")
    );
    assert!(wrong(&many).contains("more than 50000 values"));
    assert!(wrong(&format!("a:\n{}1", "- ".repeat(200))).contains("nested more than 64 levels"));
}

#[test]
fn merge_keys_and_other_yaml_that_temporal_takes_are_read() {
    let text = "a: [&own {value: 1, constraints: {namespace: n}}]\nlimit.blobSize.error: [{<<: *own, value: 0x20, owner: us}]\n\
                callback.allowedAddresses: [{value: [{PATTERN: h, allowinsecure: true}]}]";
    let config = file(text).config(&[], &[]).expect("is fine");
    assert_eq!(
        (
            config.namespace_limits["n"].blob_size,
            config.nexus.allowed_addresses[0].allow_insecure
        ),
        (32, true)
    );
}

#[test]
fn values_that_would_change_what_users_see_are_not_called_meaningless() {
    for (text, why) in [
        (
            "system.enableCrossNamespaceCommands: [{value: true}]",
            "fixed at false",
        ),
        (
            "system.historyArchivalState: [{value: enabled}]",
            "Archival",
        ),
        ("frontend.namespaceRPS: [{value: 0}]", "no limit here"),
        (
            "worker.protectedNamespaces: [{value: shop}]",
            "must be a list",
        ),
        (
            "history.persistenceOfTomorrow: [{value: 1}]",
            "no key of Temporal",
        ),
        (
            "callback.allowedAddresses: [{value: [{Pattern: a}]}]\ncomponent.callbacks.allowedAddresses: [{value: []}]",
            "line 2 replaces it",
        ),
    ] {
        let report = file(text).report(&[]);
        assert!(report.not_obeyed.concat().contains(why), "{report:?}");
    }
}
