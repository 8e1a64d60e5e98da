//! Random texts in the API's small languages: filters, cron lines and calendars. Most are valid, and the others have one odd part.

use mainstay_api::temporal::enums::v1::IndexedValueType as Type;
use mainstay_sim_runtime::draw;

use crate::client::namespace::pick;

/// Alternatives, each between two `¦`.
type Choices = &'static str;

const WORDS: Choices = r#"'a'¦'b'¦"a"¦''¦'c'¦'ab'¦'a b'¦'A'¦'ΟΔΟΣ é'¦'it''s'¦'a\'\n\\'"#;
const TIMES: Choices = "'2027-03-27T23:59:45Z'¦'2027-03-28T00:00:00Z'¦'2027-03-28T02:00:10.5+02:00'¦'2020-01-01T00:00:00Z'¦1806191990000000000¦'2027-03-28'";
const INTEGERS: Choices = "0¦1¦2¦3¦-1¦+5¦9223372036854775807¦9223372036854775808¦0x10¦'2'";
const SPANS: Choices =
    "'2s'¦'1m30s'¦'1.5h'¦'00:00:03'¦'1:60:00'¦'-2d'¦'500ms'¦'3000000000'¦2000000000¦'+1us'¦'s'";
const STATUSES: Choices =
    "'Running'¦'Terminated'¦'Completed'¦'TimedOut'¦'Paused'¦'ContinuedAsNew'¦1¦5¦'running'";

/// Custom search attributes, each with its values as JSON and in a filter.
pub(super) const ATTRIBUTES: [(&str, Type, Choices, Choices); 7] = [
    (
        "a",
        Type::Keyword,
        r#""a"¦"b"¦"ab"¦""¦["a"]¦"it's"¦null¦1"#,
        WORDS,
    ),
    (
        "b",
        Type::Text,
        r#""a"¦"a b"¦"A, c!"¦"οδος É"¦["b"]¦true"#,
        WORDS,
    ),
    (
        "i",
        Type::Int,
        r#"0¦1¦2¦3¦-1¦[2]¦9223372036854775807¦1.5¦"1""#,
        INTEGERS,
    ),
    (
        "d",
        Type::Double,
        "0¦1.5¦2¦-0.5¦1e300¦[3.0]¦{}",
        "1.5¦2¦-0.5¦.5¦1e2¦1E-1¦0",
    ),
    (
        "t",
        Type::Datetime,
        r#""2027-03-28T00:00:00Z"¦"2020-01-01T00:00:00Z"¦"2028-02-29T01:00:00.25+01:00"¦"2027-02-29T00:00:00Z"¦"2027-04-31T00:00:00Z""#,
        TIMES,
    ),
    (
        "o",
        Type::Bool,
        "true¦false¦true¦[false]¦0",
        "true¦false¦TRUE¦1¦'true'",
    ),
    (
        "l",
        Type::KeywordList,
        r#"["a"]¦["a","b"]¦["c","ab"]¦[]¦"b"¦[1]"#,
        WORDS,
    ),
];

/// The columns of the lists of methods whose names have this part, with their values.
const COLUMNS: [(&str, &[(Choices, Choices)]); 5] = [
    (
        "Rule",
        &[
            (
                "ActivityType¦ActivityId¦WorkflowId¦WorkflowType¦TaskQueue¦LastFailure¦ActivityStatus",
                WORDS,
            ),
            ("Attempts¦BackoffInterval", INTEGERS),
            ("ExecutionStatus", STATUSES),
            ("StartTime¦StartedTime", TIMES),
        ],
    ),
    (
        "Workers",
        &[
            (
                "TaskQueue¦WorkerInstanceKey¦WorkerIdentity¦HostName¦BuildId¦DeploymentName¦SdkName¦SdkVersion¦WorkerStatus",
                WORDS,
            ),
            ("StartTime¦HeartbeatTime", TIMES),
        ],
    ),
    (
        "Schedule",
        &[
            ("ScheduleId¦WorkflowId", WORDS),
            ("TemporalSchedulePaused", "true¦false"),
        ],
    ),
    (
        "Activity",
        &[
            ("ActivityId¦ActivityType¦TaskQueue¦RunId", WORDS),
            ("StartTime¦CloseTime", TIMES),
            ("ExecutionStatus", STATUSES),
        ],
    ),
    (
        "",
        &[
            (
                "WorkflowId¦WorkflowId¦WorkflowType¦`TaskQueue`¦RunId¦ParentWorkflowId¦RootWorkflowId¦BuildIds",
                WORDS,
            ),
            ("StartTime¦CloseTime¦ExecutionTime", TIMES),
            ("ExecutionStatus", STATUSES),
            ("HistoryLength¦StateTransitionCount", INTEGERS),
            ("ExecutionDuration", SPANS),
        ],
    ),
];

/// What SQL has beside, in place of a value or behind a condition.
const ODD_VALUES: Choices = r"null¦x'ab'¦X'a'¦b'01'¦:name¦::list¦?¦-a¦~1¦!1¦- -1¦1 + 2¦1 << 2¦a | b¦(1, 2)¦(select 1)¦now()¦count(*)¦group_concat(a)¦f(a, 1 as b)¦current_date¦utc_time()¦if(a, 1, 2)¦left(a, 1)¦interval 1 day¦case a when 1 then 2 else 3 end¦case when a then 1 end¦convert(a, char)¦binary 'a'¦'a' collate b¦a.b¦a.b.c¦`a``b`¦``¦'a¦1a¦1e¦0x¦@a¦values(a)¦default¦exists (select 1)¦match(a) against ('a')¦substr(a, 1)¦'\0\b\r\t\Z'¦é";
const ODD_ENDS: Choices = "is true¦is not false¦like 'a'¦not like 'a' escape 'b'¦regexp 'a'¦<=> 1¦<> 1¦&& o = true¦|| o = true¦xor 1¦/* a */¦/* a¦-- a¦# a¦// a¦;¦)¦having a¦limit 1¦limit 1, 2¦limit 1 offset 2¦for update¦lock in share mode¦union select 1¦and¦not¦order¦order by¦order by 1¦group by¦group by a, b¦\0";

fn one(choices: Choices) -> &'static str {
    pick(&Vec::from_iter(choices.split('¦')))
}

fn one_in(texts: u64) -> bool {
    draw(0..texts) == 0
}

/// A name and a value as JSON.
pub(super) fn attribute() -> (&'static str, &'static str) {
    let (name, _, values, _) = pick(&ATTRIBUTES);
    // The first ones are valid.
    (
        name,
        if one_in(4) {
            one(values)
        } else {
            pick(&Vec::from_iter(values.split('¦').take(3)))
        },
    )
}

fn column(method: &str) -> (&'static str, Choices) {
    let own = COLUMNS
        .iter()
        .find(|(part, _)| method.contains(part))
        .map_or(COLUMNS[4].1, |(_, columns)| columns);
    let ((name, _, _, of_attribute), (names, values)) = (
        pick(&ATTRIBUTES),
        pick(if one_in(20) { COLUMNS[4].1 } else { own }),
    );
    let has_attributes = !["Rule", "Workers"].iter().any(|part| method.contains(part));
    if has_attributes && one_in(2) {
        (name, of_attribute)
    } else {
        (one(names), values)
    }
}

fn condition(method: &str, depth: u32) -> String {
    let (name, values) = column(method);
    let value = || match draw(0..24) {
        0 | 1 => one(ODD_VALUES),
        2 => one(column(method).1),
        _ => one(values),
    };
    let (inner, not) = (|| condition(method, depth + 1), pick(&["", "", "NOT "]));
    match draw(if depth < 3 { 0 } else { 6 }..20) {
        0..3 => format!("{} AND {}", inner(), inner()),
        3 => format!("{} or {}", inner(), inner()),
        4 => format!("({} OR {})", inner(), inner()),
        5 => format!("{not}({})", inner()),
        6 | 7 => format!(
            "{name} {not}IN ({})",
            Vec::from_iter((0..draw(1..4)).map(|_| value())).join(", ")
        ),
        8 => format!("{name} {not}BETWEEN {} AND {}", value(), value()),
        9 => format!("{name} {not}STARTS_WITH {}", value()),
        10 => format!("{name} IS {not}NULL"),
        _ => format!("{name} {} {}", one("=¦=¦=¦=¦!=¦<¦<=¦>¦>="), value()),
    }
}

pub(super) fn filter(method: &str) -> String {
    let order = || format!("{} {}", column(method).0, one("ASC¦desc¦"));
    let (filter, lists) = (
        if one_in(5) {
            String::new()
        } else {
            condition(method, 0)
        },
        !method.starts_with("Count"),
    );
    match draw(0..12) {
        0 => format!("{filter} {}", one(ODD_ENDS)),
        1..4 if lists && method.contains("Exec") || method == "ExplainQuery" && one_in(2) => {
            format!(
                "{filter} ORDER BY {}",
                Vec::from_iter((0..pick(&[1, 1, 1, 2, 6])).map(|_| order())).join(", ")
            )
        }
        1..5 if !lists => format!("{filter} GROUP BY {}", column(method).0),
        _ => filter,
    }
}

/// By the name of the field of `CalendarSpec`. No second repeats more often than every five, to keep runs short.
pub(super) fn calendar_field(name: &str) -> &'static str {
    match name {
        _ if one_in(25) => one("*/0¦1/2/3¦1-2-3¦5-1¦61¦-1¦a¦1,¦*/x¦ 1 "),
        "second" => one("*/5¦0¦10,40¦20-50/10¦59"),
        "minute" => one("*¦*¦0¦*/15¦30¦0-5¦10/20"),
        "hour" => one("*¦*¦0¦2¦1-3¦*/6¦23"),
        "day_of_month" => one("*¦*¦*¦28¦1,15¦31¦29-31¦*/2"),
        "month" => one("*¦*¦*¦3¦feb¦Mar-OCT¦april,12¦*/3"),
        "year" => one("*¦*¦2027¦2028-2030¦1999"),
        _ => one("*¦*¦*¦0¦7¦sun¦mon-fri¦Saturday,1¦5-7"),
    }
}

pub(super) fn zone() -> &'static str {
    one("UTC¦Europe/Berlin¦Europe/Berlin¦America/Havana¦Australia/Lord_Howe¦Local¦Nowhere")
}

pub(super) fn cron() -> String {
    let fields =
        |names: &[&str]| Vec::from_iter(names.iter().map(|name| calendar_field(name))).join(" ");
    let rule = match draw(0..10) {
        0 => one(
            "@daily¦@hourly¦@weekly¦@monthly¦@yearly¦@midnight¦@never¦* * *¦0 0 30 2 *¦0 0 ? * ?",
        )
        .into(),
        1 | 2 => format!(
            "@every {}",
            one("5s¦1m30s¦1.5h¦1d¦10s/3s¦7000ms¦5000000us¦0¦-5s¦5¦s¦1.2.3s¦+6s")
        ),
        3 => fields(&[
            "second",
            "minute",
            "hour",
            "day_of_month",
            "month",
            "",
            "year",
        ]),
        4 => fields(&["minute", "hour", "day_of_month", "month", "", "year"]),
        _ => fields(&["minute", "hour", "day_of_month", "month", ""]),
    };
    match draw(0..10) {
        0..3 => format!("{}={} {rule}", one("CRON_TZ¦TZ"), zone()),
        3 => format!("{rule} # a comment"),
        _ => rule,
    }
}
