//! From the number that a device sends to the one that it means.

/// Most decimal places of a factor that are told from the errors of binary fractions.
const PLACES_MAX: i32 = 12;
/// Thirteen digits: more than any sensor has, and fewer than arithmetic spoils.
const SIGNIFICANT: f64 = 1e12;
/// Up to here a double holds a power of ten exactly.
const EXACT_POWER_MAX: i32 = 22;

/// `value × factor + addend`, worked out in whole numbers as far as it goes: 12342 × 0.01 is 123.42000000000002, which people
/// find wrong and history cannot compress, and 12342 ÷ 100 is 123.42.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Scale {
    factor: f64,
    addend: f64,
    divisor: f64,
}

impl Scale {
    /// Leaves values as they are.
    pub(crate) const ONE: Self = Self {
        factor: 1.0,
        addend: 0.0,
        divisor: 1.0,
    };

    #[expect(clippy::float_cmp, reason = "asks whether it is the very same number")]
    pub(crate) fn new(factor: f64, addend: f64) -> Self {
        let whole = |number: f64, divisor: f64| {
            Some((number * divisor).round()).filter(|whole| whole / divisor == number)
        };
        let mut divisors = (0..=PLACES_MAX).map(|places| 10_f64.powi(places));
        let decimal = divisors.find_map(|divisor| {
            Some(Self {
                factor: whole(factor, divisor)?,
                addend: whole(addend, divisor)?,
                divisor,
            })
        });
        decimal.unwrap_or(Self {
            factor,
            addend,
            divisor: 1.0,
        })
    }

    pub(super) fn apply(self, value: f64) -> f64 {
        let product = value * self.factor;
        let scaled = (product + self.addend) / self.divisor;
        if self == Self::ONE || value.fract() == 0.0 {
            return scaled;
        }
        // A fraction is not exact to begin with: 294.15 - 273.15 has to be 21.
        let larger = product.abs().max(self.addend.abs()) / self.divisor;
        let mut units = (0..=EXACT_POWER_MAX).map(|places| 10_f64.powi(places));
        let unit = units.find(|unit| larger * unit >= SIGNIFICANT);
        unit.map_or(scaled, |unit| (scaled * unit).round() / unit)
    }
}

/// The number that a float of 32 bits was written as: 21.3, not 21.299999237060547.
pub(super) fn widened(value: f32) -> f64 {
    value.to_string().parse().unwrap_or(f64::NAN)
}

/// A number as devices spell it out. Switches count as 1 and 0.
pub(crate) fn spelled(text: &str) -> Option<f64> {
    let text = text.trim();
    let is = |words: [&str; 2]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    let number = text.parse().ok();
    number
        .or_else(|| is(["true", "on"]).then_some(1.0))
        .or_else(|| is(["false", "off"]).then_some(0.0))
}
