import base64
import io

import numpy as np
import pytest
from PIL import Image

from iot_integration import compress_image_for_event
from iot_integration.image_utils import decode_event_image, extract_face_thumbnail

BLUE = np.full((480, 640, 3), (200, 40, 0), dtype=np.uint8)


def opened(text):
    picture = Image.open(io.BytesIO(base64.b64decode(text)))
    assert picture.format == "JPEG"
    return picture


@pytest.mark.parametrize(
    ("frame", "colour"),
    [
        (BLUE, (0, 40, 200)),
        (BLUE[::-1, ::2], (0, 40, 200)),
        (np.dstack([BLUE, np.zeros((480, 640), np.uint8)]), (0, 40, 200)),
        (BLUE / 255, (0, 40, 200)),
        (BLUE.astype(np.float32), (0, 40, 200)),
        (BLUE.astype(np.int64), (0, 40, 200)),
        (BLUE.astype(np.uint16) * 257, (0, 40, 200)),
        (BLUE[:, :, 0], (200, 200, 200)),
        (BLUE[:, :, :1], (200, 200, 200)),
        (Image.new("RGBA", (64, 64), (200, 40, 0, 255)), (200, 40, 0)),
    ],
)
def test_frames_of_each_kind_keep_their_colour(frame, colour):
    assert opened(compress_image_for_event(frame)).convert("RGB").getpixel((5, 5)) == pytest.approx(colour, abs=4)


@pytest.mark.parametrize(
    ("box", "size"),
    [
        (None, (320, 240)),
        ([100, 100, 100, 50], (160, 80)),
        (np.array([[99.6, 100, 100, 50]]), (160, 80)),
        ([-50, -20, 100, 100], (80, 110)),
        ([600, 400, 100, 100], (70, 110)),
        ([-300, -300, 100, 100], (320, 240)),
        ([700, 0, 100, 100], (320, 240)),
        ([10, 10, 0, 0], (320, 240)),
    ],
)
def test_the_face_is_cropped_with_a_margin_clamped_to_the_frame(box, size):
    assert opened(compress_image_for_event(BLUE, face_bbox=box)).size == size


def test_quality_is_lowered_until_the_image_fits_but_not_below_twenty():
    noise = np.random.default_rng(1).integers(0, 256, (320, 320, 3), dtype=np.uint8)
    for kilobytes in (50, 30):
        assert 0.6 * kilobytes < len(base64.b64decode(compress_image_for_event(noise, kilobytes))) / 1024 <= kilobytes
    assert compress_image_for_event(noise, 1) == compress_image_for_event(noise, 500, initial_quality=20)


def test_an_invalid_image_returns_none_and_logs_the_cause(caplog):
    for frame in (None, np.zeros((0, 0, 3), np.uint8), np.zeros((3, 48, 64), np.uint8), "frame.jpg"):
        assert compress_image_for_event(frame) is None
    assert compress_image_for_event(BLUE, face_bbox=[1, 2, 3]) is None
    assert decode_event_image("bm90aGluZw==") is None
    assert "(3, 48, 64)" in caplog.text
    assert "[x, y, width, height]" in caplog.text


def test_arrays_come_back_as_bgr():
    assert decode_event_image(compress_image_for_event(BLUE))[0, 0].tolist() == pytest.approx([200, 40, 0], abs=4)
    assert (extract_face_thumbnail(BLUE, [10, 10, 50, 80]) == BLUE[:128, :128]).all()
