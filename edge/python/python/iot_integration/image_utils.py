"""Images and embeddings for events. Arrays use OpenCV's channel order: grayscale, BGR or BGRA."""

import base64
import io
import logging
from collections.abc import Sequence
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import ArrayLike, NDArray
from PIL import Image

from . import _embeddings
from ._model import convert

logger = logging.getLogger(__name__)

Frame: TypeAlias = NDArray[Any] | Image.Image
Box: TypeAlias = Sequence[float] | NDArray[Any]

_QUALITY_STEP = 10
_THUMBNAIL_PADDING = 0.2


def compress_image_for_event(
    image: Frame | None,
    target_size_kb: float = 50,
    initial_quality: int = 65,
    min_quality: int = 20,
    max_dimension: int = 320,
    crop_to_face: bool = True,
    face_bbox: Box | None = None,
    padding_ratio: float = 0.3,
) -> str | None:
    """Returns a base64 JPEG of the face `[x, y, width, height]` with a margin, or of the whole frame.

    Lowers the quality until the image fits `target_size_kb`, but not below `min_quality`.
    If the input is invalid, logs the cause and returns None.
    """
    if image is None:
        return None
    try:
        picture = _picture(image, face_bbox if crop_to_face else None, padding_ratio)
        picture.thumbnail((max_dimension, max_dimension), Image.Resampling.BOX)
        for quality in (*range(initial_quality, min_quality, -_QUALITY_STEP), min(initial_quality, min_quality)):
            jpeg = io.BytesIO()
            picture.save(jpeg, "JPEG", quality=quality)
            if jpeg.tell() <= target_size_kb * 1024:
                break
    except (ValueError, OSError) as error:
        logger.error("cannot compress the image: %s", error)
        return None
    return base64.b64encode(jpeg.getvalue()).decode()


def decode_event_image(b64_string: str) -> NDArray[np.uint8] | None:
    """Decodes an event's image to a BGR array. Returns None if the data is not an image."""
    try:
        return _to_bgr(Image.open(io.BytesIO(base64.b64decode(b64_string)), formats=["JPEG", "PNG"]))
    except (TypeError, ValueError, OSError, Image.DecompressionBombError) as error:
        logger.error("cannot decode the image: %s", error)
        return None


def extract_face_thumbnail(image: Frame, face_bbox: Box, size: int = 128) -> NDArray[np.uint8] | None:
    """Returns the face with a margin as a square BGR array, or None if the input is invalid."""
    try:
        return _to_bgr(_picture(image, face_bbox, _THUMBNAIL_PADDING).resize((size, size)))
    except ValueError as error:
        logger.error("cannot create the thumbnail: %s", error)
        return None


def encode_embedding_b64(embedding: ArrayLike) -> str:
    """Encodes an embedding as base64."""
    return base64.b64encode(_embeddings.to_bytes(embedding)).decode()


def decode_embedding_b64(b64_string: str, dim: int = 512) -> _embeddings.Embedding:
    """Decodes a base64 embedding, which must have `dim` numbers."""
    data = base64.b64decode(b64_string)
    if len(data) != dim * 4:
        raise ValueError(f"an embedding of {dim} numbers must have {dim * 4} bytes, not {len(data)}")
    return _embeddings.from_bytes(data)


def _picture(image: Frame, box: Box | None, padding: float) -> Image.Image:
    if isinstance(image, Image.Image):
        image = _to_bgr(image)
    frame = np.asarray(image)
    if frame.ndim == 3 and frame.shape[2] == 1:
        frame = frame[:, :, 0]
    if frame.size == 0 or frame.dtype.kind not in "buif" or frame.ndim < 2 or frame.shape[2:] not in ((), (3,), (4,)):
        raise ValueError(f"a frame must be height x width with 1, 3 or 4 channels, not {frame.dtype} {frame.shape}")
    pixels = frame if box is None else _crop(frame, box, padding)
    if pixels.ndim == 3:
        pixels = pixels[:, :, 2::-1]
    if pixels.dtype != np.uint8:
        pixels = np.nan_to_num(pixels * (255 / _white(frame))).round().clip(0, 255).astype(np.uint8)
    return Image.fromarray(np.ascontiguousarray(pixels))


def _white(frame: NDArray[Any]) -> int:
    """Estimates the value of white. The dtype is not enough: cameras store 8, 10 or 12 bits in wider integers."""
    brightest = np.max(frame, initial=0, where=np.isfinite(frame))
    if frame.dtype.kind in "bf":
        # Filters overshoot a little.
        return 1 if brightest < 2 else 255
    return next((white for white in (255, 1023, 4095) if brightest <= white), 65535)


def _crop(frame: NDArray[Any], box: Box, padding: float) -> NDArray[Any]:
    numbers: list[int] = convert("face_bbox", np.ravel(box), list[int])
    if len(numbers) != 4:
        raise ValueError(f"face_bbox must be [x, y, width, height], not {numbers}")
    x, y, width, height = numbers
    margin_x, margin_y = int(width * padding), int(height * padding)
    rows = slice(max(0, y - margin_y), max(0, y + height + margin_y))
    columns = slice(max(0, x - margin_x), max(0, x + width + margin_x))
    face = frame[rows, columns]
    if face.size == 0:
        logger.warning("face_bbox %s contains no pixel of the frame: using the whole frame", numbers)
        return frame
    return face


def _to_bgr(picture: Image.Image) -> NDArray[np.uint8]:
    return np.asarray(picture.convert("RGB"), dtype=np.uint8)[:, :, ::-1].copy()
