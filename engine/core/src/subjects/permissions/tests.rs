//! Permission tests: recorded vectors, edge cases and comparison with a naive model.

use proptest::prelude::*;

use super::*;
use crate::test_vectors::{parse_bool, parse_list, parse_rows};

fn list(entries: &[&str]) -> Vec<Vec<u8>> {
    entries.iter().map(|entry| entry.as_bytes().to_vec()).collect()
}

fn publish(allow: Option<&[&str]>, deny: &[&str]) -> Permissions {
    let spec =
        PermissionsSpec { publish_allow: allow.map(list), publish_deny: list(deny), ..PermissionsSpec::default() };
    Permissions::compile(&spec).unwrap()
}

fn subscribe(allow: Option<&[&str]>, deny: &[&str]) -> Permissions {
    let spec =
        PermissionsSpec { subscribe_allow: allow.map(list), subscribe_deny: list(deny), ..PermissionsSpec::default() };
    Permissions::compile(&spec).unwrap()
}

fn can_subscribe(permissions: &Permissions, request: &str) -> bool {
    let mut fields = request.split(' ');
    permissions.can_subscribe(fields.next().unwrap().as_bytes(), fields.next().map(str::as_bytes))
}

#[track_caller]
fn expect_publish(permissions: &Permissions, allowed: &[&str], denied: &[&str]) {
    for subject in allowed {
        assert!(permissions.can_publish(subject.as_bytes()), "{subject} should be allowed");
    }
    for subject in denied {
        assert!(!permissions.can_publish(subject.as_bytes()), "{subject} should be denied");
    }
}

#[track_caller]
fn expect_subscribe(permissions: &Permissions, allowed: &[&str], denied: &[&str]) {
    for request in allowed {
        assert!(can_subscribe(permissions, request), "{request} should be allowed");
    }
    for request in denied {
        assert!(!can_subscribe(permissions, request), "{request} should be denied");
    }
}

#[test]
fn permissions_match_vectors() {
    for row in parse_rows(include_str!("../../../../../spec/subjects/permissions.txt"), 5) {
        let [direction, allow, deny, request, want] = row[..] else { unreachable!() };
        let allow = (allow != "-").then(|| parse_list(allow));
        let deny = parse_list(deny);
        let mut spec = PermissionsSpec::default();
        let allowed = match direction {
            "publish" => {
                (spec.publish_allow, spec.publish_deny) = (allow, deny);
                Permissions::compile(&spec).unwrap().can_publish(request.as_bytes())
            }
            "subscribe" => {
                (spec.subscribe_allow, spec.subscribe_deny) = (allow, deny);
                can_subscribe(&Permissions::compile(&spec).unwrap(), request)
            }
            other => panic!("unknown direction {other}"),
        };
        assert_eq!(allowed, parse_bool(want), "{row:?}");
    }
}

#[test]
fn default_is_unrestricted() {
    let permissions = Permissions::compile(&PermissionsSpec::default()).unwrap();
    assert!(permissions.responses().is_none());
    expect_publish(&permissions, &["a", "a..b", ">"], &[]);
    expect_subscribe(&permissions, &["a", ">", "a q"], &[]);
}

#[test]
fn publish_needs_an_allow_entry_and_no_deny_entry() {
    let permissions = publish(Some(&["a.>", "b"]), &["a.x", "a.y.>"]);
    expect_publish(
        &permissions,
        &["a.1", "b", "a.y", "a.>", "a.*"],
        &["c", "a.x", "a.y.1", "a..b", ">", "*", "a.", "a", ""],
    );
}

#[test]
fn publish_deny_alone_allows_the_rest() {
    expect_publish(&publish(None, &["a.>", "*"]), &["c.d", "a..b", "b..c"], &["a.1", "b", "a.>", "a"]);
}

#[test]
fn empty_allow_list_allows_nothing() {
    expect_publish(&publish(Some(&[]), &[]), &[], &["a", "b.c"]);
    expect_subscribe(&subscribe(Some(&[]), &[]), &[], &["a", "b q"]);
}

#[test]
fn subscription_wildcards_match_as_literal_tokens() {
    expect_subscribe(&subscribe(Some(&["a.*"]), &[]), &["a.b", "a.*", "a.b q"], &["a.>", ">", "*.b", "a.*.c"]);
    expect_subscribe(&subscribe(Some(&["*"]), &[]), &["*"], &[">", "a.b"]);
    expect_subscribe(&subscribe(Some(&["z.b"]), &[]), &["z.b"], &["z.*"]);
    expect_subscribe(&subscribe(None, &["a.*"]), &[">", "a.*.c"], &["a.>", "a.b"]);
}

#[test]
fn queue_allow_entries_restrict_queue_subscriptions() {
    let allow = ["q dev", "q v2.*", "p", "r", "r only", "w *", "z >", "zz a.>"];
    expect_subscribe(
        &subscribe(Some(&allow), &[]),
        &["q dev", "q v2.1", "p", "p x", "r", "r only", "w a", "z a.b", "zz a.b.c", "zz a.>", "q v2.*", "w *"],
        &["q", "q prod", "q v2.1.2", "q v2", "r other", "w", "w a.b", "zz a", "q v2.>", "w >", "w a."],
    );
    expect_subscribe(&subscribe(Some(&["s.> q"]), &[]), &["s.a q", "s.> q"], &["s.a", "s.a p"]);
}

#[test]
fn queue_deny_entries_apply_only_to_their_queues() {
    let permissions = subscribe(None, &["q dev", "q v2.*", "p", "p only", "r >", "w.> dq", "t *", "u a.*"]);
    expect_subscribe(
        &permissions,
        &["q", "q prod", "r", "w.a", "w.a x", "> dq", "t >", "t a.b", "t a..b", "u a.>", "u a."],
        &["q dev", "q v2.1", "p", "p x", "p only", "r x", "r >", "r a..b", "w.a dq", "w.> dq", "t a", "t *", "u a.b"],
    );
}

#[test]
fn broad_subscription_is_filtered_at_delivery() {
    let permissions = subscribe(None, &["w.secret", "*.hidden", "w.q dev"]);
    expect_subscribe(&permissions, &["w.>", "w.*", "x.*"], &["w.secret", "w.hidden"]);
    assert!(permissions.delivery_filter_needed(b"w.>") && permissions.delivery_filter_needed(b"x.*"));
    assert!(!permissions.delivery_filter_needed(b"w.other") && !permissions.delivery_filter_needed(b"x.*.y"));
    assert!(permissions.denies_delivery(b"w.secret", None) && permissions.denies_delivery(b"w.secret", Some(b"any")));
    assert!(permissions.denies_delivery(b"x.hidden", None) && !permissions.denies_delivery(b"w.ok", None));
    assert!(permissions.denies_delivery(b"w.q", Some(b"dev")) && !permissions.denies_delivery(b"w.q", None));
    assert!(!permissions.denies_delivery(b"w.q", Some(b"prod")));
}

#[test]
fn errors_name_invalid_entry() {
    let text = |publish: &[&str], subscribe: &[&str]| {
        let spec = PermissionsSpec {
            publish_deny: list(publish),
            subscribe_allow: Some(list(subscribe)),
            ..PermissionsSpec::default()
        };
        Permissions::compile(&spec).map(drop).map_err(|error| error.to_string())
    };
    let subject = |entry: &str| Err(format!("subject \"{entry}\" is not a valid subject"));
    for entry in ["a q", "a..b", "", "a "] {
        assert_eq!(text(&[entry], &[]), subject(entry));
    }
    for entry in ["a b c", "a..b", "", "a ", " a", "a.>.b"] {
        assert_eq!(text(&[], &[entry]), subject(entry));
    }
    assert_eq!(text(&[], &["a..b q"]), subject("a..b"));
    assert_eq!(text(&[], &["a.>.b q"]), subject("a.>.b"));
    assert_eq!(text(&["a\tq r"], &[]), subject("a\\tq r"));
    assert_eq!(text(&[], &["a q..x"]), Err("queue \"q..x\" is not a valid queue".into()));
    assert_eq!(text(&["foo*"], &["a  q", "a.> q.>"]), Ok(()));
    let long = vec!["a"; subject::TOKENS_MAX + 1].join(".");
    assert!(text(&[&long], &[]).is_err());
}

#[test]
fn allow_responses_denies_other_publishes_by_default() {
    let responses = Some(ResponseSpec { max_msgs: 0, expires_ns: 0 });
    let spec = PermissionsSpec { responses, publish_deny: list(&["x"]), ..PermissionsSpec::default() };
    let permissions = Permissions::compile(&spec).unwrap();
    expect_publish(&permissions, &[], &["a", "x"]);
    let filled = ResponseSpec { max_msgs: RESPONSES_MAX_DEFAULT, expires_ns: RESPONSES_EXPIRES_NS_DEFAULT };
    assert_eq!(permissions.responses(), Some(filled));
    let spec = PermissionsSpec { publish_allow: Some(list(&["a"])), ..spec };
    expect_publish(&Permissions::compile(&spec).unwrap(), &["a"], &["b"]);
}

#[test]
fn publishes_consume_reply_grant() {
    let spec = ResponseSpec { max_msgs: 2, expires_ns: 100 };
    let mut replies = ReplyGrants::default();
    assert!(!replies.consume(b"r", 0));
    replies.grant(b"r", spec, 0);
    assert!(replies.consume(b"r", 1) && replies.consume(b"r", 2) && !replies.consume(b"r", 3));
    assert!(replies.is_empty());
    replies.grant(b"r", spec, 3);
    assert!(replies.consume(b"r", 4));
}

#[test]
fn reply_grant_expires() {
    let spec = ResponseSpec { max_msgs: -1, expires_ns: 100 };
    let mut replies = ReplyGrants::default();
    replies.grant(b"r", spec, 0);
    assert!((0..50).all(|_| replies.consume(b"r", 99)));
    assert!(!replies.consume(b"r", 100));
    replies.grant(b"r", spec, 200);
    replies.grant(b"r", spec, 250);
    assert!(replies.consume(b"r", 320), "a second request must extend the grant");
    for n in 0..100 {
        replies.grant(format!("other.{n}").as_bytes(), spec, 1_000 + n);
    }
    assert_eq!(replies.len(), 100, "the expired grant must be swept");
}

#[test]
fn negative_expiry_is_unlimited() {
    let mut replies = ReplyGrants::default();
    replies.grant(b"r", ResponseSpec { max_msgs: -1, expires_ns: -1 }, 0);
    assert!((0..3).all(|_| replies.consume(b"r", i64::MAX)));
}

#[test]
fn reply_grants_accumulate() {
    let spec = ResponseSpec { max_msgs: 1, expires_ns: 100 };
    let mut replies = ReplyGrants::default();
    replies.grant(b"r", spec, 0);
    replies.grant(b"r", spec, 0);
    assert!(replies.consume(b"r", 1) && replies.consume(b"r", 1) && !replies.consume(b"r", 1));
    replies.grant(b"r", spec, 0);
    replies.grant(b"r", spec, 200);
    assert!(replies.consume(b"r", 201) && !replies.consume(b"r", 201), "an expired grant must not carry over");
}

#[test]
fn oldest_grant_is_evicted_at_limit() {
    let spec = ResponseSpec { max_msgs: 1, expires_ns: -1 };
    let mut replies = ReplyGrants::default();
    for n in 0..=REPLIES_MAX {
        replies.grant(format!("r.{n}").as_bytes(), spec, 0);
    }
    assert_eq!(replies.len(), REPLIES_MAX);
    assert!(!replies.consume(b"r.0", 0) && replies.consume(b"r.1", 0));
    let mut replies = ReplyGrants::default();
    for n in 0..2_000_u32 {
        let mut long = vec![b'x'; 4_096];
        long.extend(n.to_string().as_bytes());
        replies.grant(&long, spec, 0);
    }
    assert!(replies.len() < REPLIES_BYTES_MAX / 4_096 && replies.len() > REPLIES_BYTES_MAX / 4_200);
    for _ in 0..10_000 {
        replies.grant(&[b'y'; 4_096], spec, 0);
    }
    assert!(replies.order_size().1 <= 2 * REPLIES_BYTES_MAX + 4_096);
}

#[test]
fn long_lived_grant_does_not_pin_stale_entries() {
    let mut replies = ReplyGrants::default();
    replies.grant(b"eternal", ResponseSpec { max_msgs: -1, expires_ns: -1 }, 0);
    for n in 0..3 * REPLIES_MAX {
        let reply = format!("r.{n}");
        replies.grant(reply.as_bytes(), ResponseSpec { max_msgs: 1, expires_ns: 10 }, 0);
        assert!(replies.consume(reply.as_bytes(), 0));
    }
    assert_eq!(replies.len(), 1);
    assert!(replies.order_size().0 < 200);
    assert!(replies.consume(b"eternal", 0));
}

fn token() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec!["a", "b", "ab", "*", ">"])
}

fn subject_text() -> impl Strategy<Value = String> {
    prop::collection::vec(token(), 1..5).prop_map(|tokens| tokens.join("."))
}

fn entry() -> impl Strategy<Value = (String, Option<String>)> {
    let pattern = subject_text().prop_filter("valid", |text| subject::is_valid(text.as_bytes()));
    let queue = subject_text().prop_filter("valid", |text| subject::is_valid(text.as_bytes()));
    (pattern, prop::option::of(queue))
}

type Entries = Vec<(String, Option<String>)>;

fn texts(entries: &Entries) -> Vec<Vec<u8>> {
    let text = |(subject, queue): &(String, Option<String>)| match queue {
        Some(queue) => format!("{subject} {queue}").into_bytes(),
        None => subject.clone().into_bytes(),
    };
    entries.iter().map(text).collect()
}

fn naive_plain(entries: &Entries, subject: &str) -> bool {
    entries.iter().any(|(entry, queue)| queue.is_none() && subject::matches(entry.as_bytes(), subject.as_bytes()))
}

fn naive_queue(entries: &Entries, subject: &str, queue: &str) -> bool {
    entries.iter().any(|(entry, pattern)| {
        subject::matches(entry.as_bytes(), subject.as_bytes())
            && pattern.as_ref().is_some_and(|pattern| subject::covers(pattern.as_bytes(), queue.as_bytes()))
    })
}

fn naive_has_queue_rule(entries: &Entries, subject: &str) -> bool {
    entries.iter().any(|(entry, queue)| queue.is_some() && subject::matches(entry.as_bytes(), subject.as_bytes()))
}

/// Drops the entries that have `*` where the subscription has `>`.
fn without_narrower(mut entries: Entries, subscription: &str) -> Entries {
    entries.retain(|(entry, _)| !entry.split('.').zip(subscription.split('.')).any(|pair| pair == ("*", ">")));
    entries
}

proptest! {
    #[test]
    fn publish_matches_naive_model(
        allow in prop::option::of(prop::collection::vec(entry(), 0..8)),
        deny in prop::collection::vec(entry(), 0..4),
        subject in subject_text(),
    ) {
        let plain = |entries: &Entries| -> Entries { entries.iter().map(|(s, _)| (s.clone(), None)).collect() };
        let (allow, deny) = (allow.as_ref().map(plain), plain(&deny));
        let spec = PermissionsSpec {
            publish_allow: allow.as_ref().map(texts),
            publish_deny: texts(&deny),
            ..PermissionsSpec::default()
        };
        let want = allow.as_ref().is_none_or(|allow| naive_plain(allow, &subject)) && !naive_plain(&deny, &subject);
        prop_assert_eq!(Permissions::compile(&spec).unwrap().can_publish(subject.as_bytes()), want);
    }

    #[test]
    fn subscribe_matches_naive_model(
        allow in prop::option::of(prop::collection::vec(entry(), 0..8)),
        deny in prop::collection::vec(entry(), 0..4),
        subject in subject_text(),
        queue in prop::option::of(subject_text()),
    ) {
        let spec = PermissionsSpec {
            subscribe_allow: allow.as_ref().map(texts),
            subscribe_deny: texts(&deny),
            ..PermissionsSpec::default()
        };
        let permissions = Permissions::compile(&spec).unwrap();
        let allow = allow.map(|allow| without_narrower(allow, &subject));
        let allowed = allow.as_ref().is_none_or(|allow| match &queue {
            Some(queue) if naive_has_queue_rule(allow, &subject) => naive_queue(allow, &subject, queue),
            _ => naive_plain(allow, &subject),
        });
        let denied = naive_plain(&deny, &subject)
            || queue.as_ref().is_some_and(|queue| naive_queue(&deny, &subject, queue));
        prop_assert_eq!(permissions.can_subscribe(subject.as_bytes(), queue.as_ref().map(|q| q.as_bytes())), allowed && !denied);
        prop_assert_eq!(permissions.denies_delivery(subject.as_bytes(), queue.as_ref().map(|q| q.as_bytes())), denied);
    }

    #[test]
    fn unfiltered_subscription_never_matches_denied_subject(
        deny in prop::collection::vec(entry(), 0..4),
        subscription in subject_text(),
        message in subject_text(),
        queue in prop::option::of(subject_text()),
    ) {
        let spec = PermissionsSpec { subscribe_deny: texts(&deny), ..PermissionsSpec::default() };
        let permissions = Permissions::compile(&spec).unwrap();
        let queue = queue.as_ref().map(|q| q.as_bytes());
        if permissions.can_subscribe(subscription.as_bytes(), queue)
            && !permissions.delivery_filter_needed(subscription.as_bytes())
            && subject::matches(subscription.as_bytes(), message.as_bytes())
            && !subject::has_wildcard(message.as_bytes())
        {
            prop_assert!(!permissions.denies_delivery(message.as_bytes(), queue));
        }
    }

    #[test]
    fn arbitrary_input_does_not_panic(entry in prop::collection::vec(any::<u8>(), 0..40), subject in prop::collection::vec(any::<u8>(), 0..40)) {
        let entries = vec![entry];
        let spec = PermissionsSpec { subscribe_deny: entries.clone(), publish_allow: Some(entries), ..PermissionsSpec::default() };
        if let Ok(permissions) = Permissions::compile(&spec) {
            permissions.can_publish(&subject);
            permissions.can_subscribe(&subject, Some(&subject));
            permissions.delivery_filter_needed(&subject);
        }
    }
}
