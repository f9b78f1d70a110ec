//! What `hive-cam` cameras need of the cluster beside their profile: the secrets that their port hands out, and messages to
//! Telegram. The port itself is `umbel_http::camera_port`.

mod secrets;
pub(crate) mod telegram;

pub(crate) use self::secrets::CameraSecrets;
