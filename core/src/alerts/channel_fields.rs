//! The declared fields of channels.

use super::{
    channel_spec::{PEM_BYTES_MAX, SMTP_MODES, TYPES},
    rule::Severity,
};
use crate::resource::{Field, Keywords, ObjectSchema, Shape, keywords};

const WEBHOOK: Keywords = &["webhook"];
const TELEGRAM: Keywords = &["telegram"];
const EMAIL: Keywords = &["email"];
const MQTT: Keywords = &["mqtt"];

pub(crate) const CHANNEL: ObjectSchema = ObjectSchema {
    name: "ChannelSpec",
    doc: "A destination for notifications. Fields that do not apply to the `type` are rejected. \
          Secrets are shown as `set`.",
    fields: &[
        Field::text("type")
            .required()
            .primary()
            .destination()
            .values(|| keywords(&TYPES))
            .example("webhook")
            .doc("The type of destination."),
        Field::text("url")
            .types(WEBHOOK)
            .primary()
            .destination()
            .example("https://example.com/hook")
            .doc("the URL that receives the JSON POST requests."),
        Field::new("webhook_url", Shape::NullableText)
            .types(&["webhook", "slack"])
            .required_for(&["slack"])
            .primary()
            .secret()
            .destination()
            .doc(
                "For `slack`: the URL of the incoming webhook. For `webhook`: use it instead of \
                 `url` if the URL contains a token.",
            ),
        Field::new("secret", Shape::NullableText)
            .types(WEBHOOK)
            .primary()
            .secret()
            .doc("the key that signs requests, as in Standard Webhooks."),
        Field::new("authorization", Shape::NullableText)
            .types(WEBHOOK)
            .secret()
            .doc("the value of the `Authorization` header."),
        Field::new("token", Shape::NullableText)
            .types(TELEGRAM)
            .required_for(TELEGRAM)
            .primary()
            .secret()
            .doc("the bot token."),
        Field::new("chat_id", Shape::Any)
            .types(TELEGRAM)
            .required_for(TELEGRAM)
            .primary()
            .format("scalar")
            .doc("the chat ID, or `@name`."),
        Field::text("base_url")
            .types(TELEGRAM)
            .destination()
            .default("https://api.telegram.org")
            .doc("the base URL of the Bot API."),
        Field::new("cameras", Shape::Any)
            .types(TELEGRAM)
            .example(r#"{"sound": true}"#)
            .doc(
                "the camera notifications to send. Use `false` for none, or switches for \
                 `motion`, `person`, `sound` and `connection`. Default: all except `sound`, or \
                 none with `only_named`.",
            ),
        Field::text("host")
            .types(EMAIL)
            .required_for(EMAIL)
            .primary()
            .destination()
            .example("smtp.example.com")
            .doc("the mail server."),
        Field::new("port", Shape::Integer(1, 65_535))
            .types(EMAIL)
            .primary()
            .destination()
            .doc("the port. Default: 587, 465 or 25, depending on `tls`."),
        Field::text("tls")
            .types(EMAIL)
            .primary()
            .destination()
            .values(|| keywords(&SMTP_MODES))
            .default("starttls")
            .doc("the TLS mode."),
        Field::text("username")
            .types(EMAIL)
            .primary()
            .doc("the user name."),
        Field::new("password", Shape::NullableText)
            .types(EMAIL)
            .primary()
            .secret()
            .doc("the password."),
        Field::text("from")
            .types(EMAIL)
            .required_for(EMAIL)
            .primary()
            .example("umbel@example.com")
            .doc("the sender."),
        Field::new("to", Shape::Any)
            .types(EMAIL)
            .required_for(EMAIL)
            .primary()
            .format("list")
            .example(r#"["ops@example.com"]"#)
            .doc("one recipient or a list of recipients."),
        Field::text("topic")
            .types(MQTT)
            .required_for(MQTT)
            .primary()
            .example("alerts/ops")
            .doc("the topic to publish to on this cluster."),
        Field::flag("allow_http")
            .types(&["webhook", "slack", "telegram"])
            .doc("Whether to allow unencrypted `http://` to another machine."),
        Field::new("ca", Shape::TextUpTo(PEM_BYTES_MAX))
            .types(&["webhook", "slack", "telegram", "email"])
            .destination()
            .format("pem")
            .doc("The CA certificate that verifies the server, as PEM."),
        Field::text("min_severity")
            .primary()
            .values(|| Severity::ALL.map(Severity::as_str).to_vec())
            .default("info")
            .doc("The minimum severity of the alerts that the channel receives."),
        Field::new("description", Shape::TextUpTo(1024))
            .primary()
            .doc("A free-text description."),
        Field::text("console_url")
            .example("https://umbel.example.com:8444")
            .doc("The URL at which recipients reach the console."),
        Field::flag("only_named")
            .doc("Whether the channel receives only the alerts of rules that name it."),
        Field::duration("group_wait").default("1s").doc(
            "How long a notification waits so that others can be batched into the same \
                 message.",
        ),
        Field::text("repeat")
            .default("4h")
            .doc("The interval of reminders for unacknowledged alerts, or `never`."),
        Field::new("max_per_hour", Shape::Integer(1, 3_600))
            .default("30")
            .doc(
                "Maximum number of messages per hour. Further notifications are delayed and \
                 batched.",
            ),
        Field::flag("send_resolved")
            .default("true")
            .doc("Whether to send a notification when an alert resolves."),
        Field::flag("disabled").doc("Whether the channel is disabled."),
    ],
};
