//! Telemetry payloads.

use std::fmt::Write as _;

pub(crate) const PAYLOAD_BYTES: usize = 512;
/// Different payloads that a device sends in turn.
pub(crate) const VARIANTS: usize = 64;

/// Builds payloads of drifting decimals, padded with strings.
pub(crate) fn reports(metrics: u32) -> Vec<String> {
    let payload = |variant: usize| {
        let mut text = String::from("{");
        for metric in 0..metrics as usize {
            let hundredths = 1000 * metric + variant * (metric + 7) % 50;
            let integer = hundredths / 100;
            let rest = hundredths % 100;
            write!(text, r#""sensor_{metric:02}":{integer}.{rest:02},"#)
                .expect("writing to a String cannot fail");
        }
        while text.len() + 40 < PAYLOAD_BYTES {
            write!(text, r#""label_{}":"operational","#, text.len())
                .expect("writing to a String cannot fail");
        }

        let rest = PAYLOAD_BYTES.saturating_sub(text.len() + 10);
        format!(r#"{text}"note":"{}"}}"#, "x".repeat(rest))
    };
    (0..VARIANTS).map(payload).collect()
}
