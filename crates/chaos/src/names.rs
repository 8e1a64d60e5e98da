//! Names of workflows that are the same in each run of a test, although their ids and inputs have UUIDs, times and ports in them.

use mainstay_api::temporal::common::v1::Payloads;
use xxhash_rust::xxh3::xxh3_64;

/// Between the name of a parent and the place of its child.
pub(crate) const CHILD: &str = " > ";
const PART_CHARS_MAX: usize = 60;
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// A text with `*` for whatever looks generated.
#[must_use]
pub fn masked(text: &str) -> String {
    let (mut shown, mut rest) = (String::new(), text);
    while let Some(first) = rest.chars().next() {
        let word = &rest[..rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len())];
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_generated =
            digits >= 4 || word.len() >= 8 && (digits > 0 || word.bytes().all(|b| b.is_ascii_hexdigit()));
        let taken = match uuid_length(rest) {
            Some(length) => length,
            None if is_generated => word.len(),
            None => {
                let kept = word.len().max(first.len_utf8());
                shown.push_str(&rest[..kept]);
                rest = &rest[kept..];
                continue;
            }
        };
        shown.push('*');
        rest = &rest[taken..];
    }
    shown
}

fn uuid_length(text: &str) -> Option<usize> {
    let uuid = text.get(..36)?;
    let groups =
        uuid.split('-').map(|group| if group.bytes().all(|b| b.is_ascii_hexdigit()) { group.len() } else { 0 });
    groups.eq(UUID_GROUPS).then_some(uuid.len())
}

/// A user's text as part of a name: short, and without what separates fields and lines.
pub(crate) fn part(text: &str) -> String {
    let plain = |c: char| if c.is_control() || c.is_whitespace() || matches!(c, '|' | '>') { '_' } else { c };
    masked(text).chars().map(plain).take(PART_CHARS_MAX).collect()
}

/// What workflows share that a test starts alike. Only JSON counts as input: encrypted payloads differ each time.
pub(crate) fn of_start(workflow_type: &str, workflow_id: &str, input: Option<&Payloads>) -> String {
    let payloads = input.into_iter().flat_map(|input| &input.payloads);
    let json = payloads.filter(|payload| payload.metadata.get("encoding").is_some_and(|it| it.starts_with(b"json/")));
    let text: String = json.map(|payload| masked(&String::from_utf8_lossy(&payload.data))).collect();
    format!("{} {} {:04x}", part(workflow_type), part(workflow_id), xxh3_64(text.as_bytes()) & 0xffff)
}

/// The name of the workflow that a client started, of which this one is a descendant or which it is.
#[must_use]
pub fn family(name: &str) -> &str {
    name.split_once(CHILD).map_or(name, |(root, _)| root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_parts_are_masked() {
        assert_eq!(masked("order-5f1cabcd-abcd-4bcd-abcd-274a9d250475/2"), "order-*/2");
        assert_eq!(
            masked(r#"{"at":1798574292.25,"port":41233,"n":42,"dir":"/tmp/tmpk3j2h1ab"}"#),
            r#"{"at":*.25,"port":*,"n":42,"dir":"/tmp/*"}"#
        );
        assert_eq!(masked("Größe deadbeefcafe charge_card"), "Größe * charge_card");
    }

    #[test]
    fn a_name_has_no_separator_of_its_own() {
        assert_eq!(part("a | b > c\n"), "a___b___c_");
        assert_eq!(family("A a 00 #1 > B #1 > C #2"), "A a 00 #1");
    }
}
