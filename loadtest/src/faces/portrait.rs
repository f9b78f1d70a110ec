//! Synthetic portraits: a head and shoulders of 16 by 16 squares, as a baseline JPEG (ITU-T T.81).
//!
//! Each square is one block of a single color, so it has only a DC coefficient and needs no
//! transform.

/// Squares along a side.
const SIDE: u8 = 16;

/// Luma and the two chroma values, each minus 128.
type Colour = [i16; 3];

/// The picture of the person with this number.
pub(super) fn jpeg(person: u16) -> Vec<u8> {
    let mut out = vec![0xff, 0xd8];
    let mut write_segment = |marker: u8, body: &[u8]| {
        let length = u16::try_from(body.len() + 2).unwrap_or(u16::MAX);
        out.extend([&[0xff, marker][..], &length.to_be_bytes(), body].concat());
    };

    // With a quantization step of 8, a DC coefficient equals the pixel value.
    write_segment(0xdb, &[&[0][..], &[8; 64]].concat());
    write_segment(
        0xc0,
        &[
            8,
            0,
            SIDE * 8,
            0,
            SIDE * 8,
            3,
            1,
            0x11,
            0,
            2,
            0x11,
            0,
            3,
            0x11,
            0,
        ],
    );

    // The code of a DC size is that size in four bits; the only AC code, one bit, ends the block.
    let sizes: Vec<u8> = (0..12).collect();
    write_segment(0xc4, &[&[0x00, 0, 0, 0, 12][..], &[0; 12], &sizes].concat());
    write_segment(0xc4, &[&[0x10, 1][..], &[0; 15], &[0]].concat());

    write_segment(0xda, &[3, 1, 0, 2, 0, 3, 0, 0, 63, 0]);
    for bits in scan(person).chunks(8) {
        let padded = bits.iter().copied().chain([true; 8]).take(8);
        let byte = padded.fold(0, |byte, bit| byte << 1 | u8::from(bit));
        out.push(byte);
        out.extend((byte == 0xff).then_some(0));
    }
    out.extend([0xff, 0xd9]);
    out
}

fn scan(person: u16) -> Vec<bool> {
    let mut bits = Vec::new();
    let mut previous = Colour::default();
    let side = i16::from(SIDE);

    for square in 0..side * side {
        let current = colour(person, square % side, square / side);
        for (current, previous) in current.into_iter().zip(previous) {
            let delta = i32::from(current - previous);
            let category = delta.abs().cast_unsigned().bit_width();
            let value = if delta < 0 { delta - 1 } else { delta };
            bits.extend((0..4).rev().map(|bit| category >> bit & 1 == 1));
            bits.extend((0..category).rev().map(|bit| value >> bit & 1 == 1));
            bits.push(false);
        }
        previous = current;
    }
    bits
}

fn colour(person: u16, x: i16, y: i16) -> Colour {
    let tint = |factor: u16| (person.wrapping_mul(factor) % 90).cast_signed() - 45;
    // From the middle, in half squares.
    let dx = 2 * x - 15;
    let in_circle = |row: i16, radius: i16| dx.pow(2) + (2 * y - row).pow(2) <= radius.pow(2);
    if in_circle(12, 8) {
        let is_eye = y == 6 && dx.abs() == 3;
        if is_eye || y < 4 {
            [-85, 0, 4]
        } else {
            [40 + tint(17), -20, 24]
        }
    } else if in_circle(36, 14) {
        [-25, tint(37), tint(53)]
    } else {
        [90, tint(37) / 6, tint(53) / 6]
    }
}
