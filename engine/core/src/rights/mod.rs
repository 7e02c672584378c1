//! Decides whether a sender may have others publish to the subjects that its message names.
//! See `docs/design/identity.md#subjects-that-a-client-names`.
//!
//! | Module | Contents |
//! |---|---|
//! | `demands` | What a message asks for in its headers |
//! | `api_demands` | What a JetStream API request asks for in its body |
//! | `stream_subjects` | The subjects of the streams that this router knows of |
//! | `withdrawn_subjects` | The subjects that streams have had until recently |
//! | `sender` | What one connection can reach, and the check itself |
//! | `storing` | Whether a stream would acknowledge a connection's message |

mod api_demands;
mod demands;
mod sender;
mod storing;
mod stream_subjects;
mod withdrawn_subjects;

pub(crate) use self::sender::{Refusal, Sender};
pub(crate) use self::storing::Storing;
pub(crate) use self::stream_subjects::{may_hide_stream, stores_deliveries, stores_pulled, StreamSubjects};
