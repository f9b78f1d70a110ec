//! Notifications on their way to webhooks, Telegram, Slack and e-mail. Internal to Umbel.
