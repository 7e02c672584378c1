//! Finds the subjects and streams that the body of a JetStream API request names.
//!
//! The server that executes the request may be a nats-server, which matches names in any case and merges the members
//! that repeat a name. This module therefore reads every member that either server could use.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::Error;

use super::demands::Demand;
use crate::subjects::subject;

/// The metadata key of a consumer's dead letter stream.
const DEAD_LETTER_KEY: &str = "natsfleet.dead_letter.stream";

/// Lists the demands of a request. `request` is its subject without the API prefix.
pub(super) fn list_api_demands(request: &[u8], payload: &[u8]) -> Result<Vec<Demand>, Error> {
    let is = |start: &str| request.starts_with(start.as_bytes());
    let add_demands = if is("STREAM.IMPORT.") || is("STREAM.PLAN") {
        return Ok(vec![Demand::Restore]);
    } else if is("STREAM.RESTORE.") {
        add_restore
    } else if is("CONSUMER.CREATE.") || is("CONSUMER.DURABLE.CREATE.") {
        add_consumer
    } else if is("STREAM.CREATE.") || is("STREAM.UPDATE.") {
        add_stream
    } else if is("STREAM.SNAPSHOT.") {
        add_deliver_subject
    } else {
        return Ok(Vec::new());
    };
    let mut demands = Vec::new();
    if !payload.trim_ascii().is_empty() {
        let text = String::from_utf8_lossy(payload);
        let body: Option<Object<'_>> = serde_json::from_str(&text)?;
        add_demands(&body.unwrap_or_default(), &mut demands)?;
    }
    Ok(demands)
}

fn add_restore(body: &Object<'_>, demands: &mut Vec<Demand>) -> Result<(), Error> {
    for config in body.get::<Object<'_>>("config")? {
        add_stream(&config, demands)?;
    }
    demands.push(Demand::Restore);
    Ok(())
}

fn add_consumer(body: &Object<'_>, demands: &mut Vec<Demand>) -> Result<(), Error> {
    for config in body.get::<Object<'_>>("config")? {
        add_deliver_subject(&config, demands)?;
        for metadata in config.get::<Object<'_>>("metadata")? {
            for name in metadata.texts(DEAD_LETTER_KEY)? {
                demands.push(Demand::DeadLetters(name.into_bytes()));
            }
        }
    }
    Ok(())
}

fn add_deliver_subject(object: &Object<'_>, demands: &mut Vec<Demand>) -> Result<(), Error> {
    for subject in object.texts("deliver_subject")? {
        demands.push(Demand::Deliver(subject.into_bytes()));
    }
    Ok(())
}

fn add_stream(config: &Object<'_>, demands: &mut Vec<Demand>) -> Result<(), Error> {
    for republish in config.get::<Object<'_>>("republish")? {
        let destinations = republish.texts("dest")?;
        if destinations.is_empty() {
            // The messages keep their subjects.
            demands.push(Demand::Republish(b">".to_vec()));
        }
        for destination in destinations {
            demands.push(Demand::Republish(to_filter(&destination)));
        }
    }
    for mirror in config.get::<Object<'_>>("mirror")? {
        add_source(&mirror, "M", demands)?;
    }
    for sources in config.get::<Vec<Option<Object<'_>>>>("sources")? {
        for source in sources.iter().flatten() {
            add_source(source, "S", demands)?;
        }
    }
    Ok(())
}

/// `letter` follows the deliver prefix in the subjects that the origin delivers to. A random token ends them.
fn add_source(source: &Object<'_>, letter: &str, demands: &mut Vec<Demand>) -> Result<(), Error> {
    let mut names = source.texts("name")?;
    let mut consumers = Vec::new();
    for consumer in source.get::<Object<'_>>("consumer")? {
        consumers.extend(consumer.texts("name")?);
    }
    let mut apis = Vec::new();
    for external in source.get::<Object<'_>>("external")? {
        for prefix in external.texts("deliver")? {
            demands.push(Demand::DeliverToCopy(format!("{prefix}.{letter}._").into_bytes()));
        }
        apis.extend(external.texts("api")?);
    }
    // Checking every combination would take cubic time.
    if names.len() > 1 || consumers.len() > 1 || apis.len() > 1 {
        return Err(serde::de::Error::custom("a source repeats its name, its consumer or its API prefix"));
    }
    let name = names.pop().unwrap_or_default();
    let api = apis.pop().map(|prefix| format!("{prefix}."));
    if let Some(prefix) = &api {
        demands.push(Demand::AskOrigin(format!("{prefix}CONSUMER.CREATE.{name}").into_bytes()));
    }
    let consumer = consumers.pop().map(String::into_bytes);
    demands.push(Demand::Consume { stream: name.into_bytes(), consumer, api: api.map(String::into_bytes) });
    Ok(())
}

/// Returns a filter that matches every subject that the destination of a transform can produce.
fn to_filter(destination: &str) -> Vec<u8> {
    let mut tokens: Vec<&[u8]> = Vec::new();
    for token in subject::tokens(destination.as_bytes()) {
        let text = String::from_utf8_lossy(token).to_lowercase();
        let is_function = text.contains("{{");
        if is_function && (text.contains("split") || text.contains("slice")) {
            // These functions produce any number of tokens.
            tokens.push(b">");
            break;
        }
        let is_reference = text.strip_prefix('$').is_some_and(|number| number.parse::<i64>().is_ok());
        if is_function || is_reference {
            tokens.push(b"*");
        } else {
            tokens.push(token);
        }
    }
    tokens.join(&b'.')
}

/// The members of a JSON object, repeated names included. Their names are folded, and their values are not yet parsed.
#[derive(Default)]
struct Object<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Object<'a> {
    /// Parses each member of this name that is not null.
    fn get<T: Deserialize<'a>>(&self, name: &str) -> Result<Vec<T>, Error> {
        let mut values = Vec::new();
        for (_, value) in self.0.iter().filter(|(found, _)| found == name) {
            let parsed: Option<T> = serde_json::from_str(value.get())?;
            values.extend(parsed);
        }
        Ok(values)
    }

    /// Returns each string of this name that is not empty.
    fn texts(&self, name: &str) -> Result<Vec<String>, Error> {
        let mut texts: Vec<String> = self.get(name)?;
        texts.retain(|text| !text.is_empty());
        Ok(texts)
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Object::default())
    }
}

impl<'de> Visitor<'de> for Object<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            // The way through upper case turns the long s into `s`, as Go does.
            self.0.push((name.to_uppercase().to_lowercase(), value));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_and_repetition_of_a_member_counts() {
        let body = r#"{"config":{"Deliver_Subject":"a"},"CONFIG":{"deliver_ſubject":"b","deliver\u005fsubject":"c"}}"#;
        let demands = list_api_demands(b"CONSUMER.CREATE.S", body.as_bytes()).unwrap();
        assert_eq!(demands, [b"a", b"b", b"c"].map(|subject| Demand::Deliver(subject.to_vec())));
    }

    #[test]
    fn other_members_may_hold_anything() {
        let body = b"{\"config\":{\"description\":\"\\ud800 \xff\",\"deliver_subject\":null,\"metadata\":null}}";
        assert_eq!(list_api_demands(b"CONSUMER.CREATE.S", body).unwrap(), []);
    }

    #[test]
    fn unreadable_body_is_an_error() {
        for body in [r#"{"config":{"deliver_subject":"\ud800"}}"#, r#"{"config":[]}"#, "{} {}", "{"] {
            assert!(list_api_demands(b"CONSUMER.CREATE.S", body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn filter_covers_what_a_destination_can_produce() {
        let filters = ["a.$1.b", "a.{{ Wildcard(1) }}.>", "a.{{SplitFromLeft(1,2)}}.b", "$KV.b.k"].map(to_filter);
        assert_eq!(filters, [&b"a.*.b"[..], b"a.*.>", b"a.>", b"$KV.b.k"]);
    }
}
