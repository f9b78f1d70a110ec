"""Pictures and embeddings for events. Arrays are in OpenCV's order: grey, BGR or BGRA."""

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
    """A JPEG in base64 of the face `[x, y, width, height]` with a margin, or of the whole frame.

    The quality is lowered until it fits `target_size_kb`; at `min_quality` it is taken whatever its size.
    None if there is no picture: the cause is logged.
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
        logger.error("no picture was made: %s", error)
        return None
    return base64.b64encode(jpeg.getvalue()).decode()


def decode_event_image(b64_string: str) -> NDArray[np.uint8] | None:
    """The picture of an event as a BGR array, or None if it is none."""
    try:
        return _to_bgr(Image.open(io.BytesIO(base64.b64decode(b64_string)), formats=["JPEG", "PNG"]))
    except (TypeError, ValueError, OSError, Image.DecompressionBombError) as error:
        logger.error("the picture cannot be read: %s", error)
        return None


def extract_face_thumbnail(image: Frame, face_bbox: Box, size: int = 128) -> NDArray[np.uint8] | None:
    """The face with a margin as a square BGR array, or None if there is no picture."""
    try:
        return _to_bgr(_picture(image, face_bbox, _THUMBNAIL_PADDING).resize((size, size)))
    except ValueError as error:
        logger.error("no thumbnail was made: %s", error)
        return None


def encode_embedding_b64(embedding: ArrayLike) -> str:
    """An embedding as it is sent."""
    return base64.b64encode(_embeddings.to_bytes(embedding)).decode()


def decode_embedding_b64(b64_string: str, dim: int = 512) -> _embeddings.Embedding:
    """The vector of an embedding that was sent, which has to have `dim` numbers."""
    data = base64.b64decode(b64_string)
    if len(data) != dim * 4:
        raise ValueError(f"an embedding of {dim} numbers has {dim * 4} bytes, not {len(data)}")
    return _embeddings.from_bytes(data)


def _picture(image: Frame, box: Box | None, padding: float) -> Image.Image:
    if isinstance(image, Image.Image):
        image = _to_bgr(image)
    frame = np.asarray(image)
    if frame.ndim == 3 and frame.shape[2] == 1:
        frame = frame[:, :, 0]
    if frame.size == 0 or frame.dtype.kind not in "buif" or frame.ndim < 2 or frame.shape[2:] not in ((), (3,), (4,)):
        raise ValueError(f"a frame is height x width with 1, 3 or 4 numbers each, not {frame.dtype} {frame.shape}")
    pixels = frame if box is None else _crop(frame, box, padding)
    if pixels.ndim == 3:
        pixels = pixels[:, :, 2::-1]
    if pixels.dtype != np.uint8:
        pixels = np.nan_to_num(pixels * (255 / _white(frame))).round().clip(0, 255).astype(np.uint8)
    return Image.fromarray(np.ascontiguousarray(pixels))


def _white(frame: NDArray[Any]) -> int:
    """The value of white: a type does not tell it, because cameras put 8, 10 or 12 bits into wider numbers."""
    brightest = np.max(frame, initial=0, where=np.isfinite(frame))
    if frame.dtype.kind in "bf":
        # Filters overshoot a little.
        return 1 if brightest < 2 else 255
    return next((white for white in (255, 1023, 4095) if brightest <= white), 65535)


def _crop(frame: NDArray[Any], box: Box, padding: float) -> NDArray[Any]:
    numbers: list[int] = convert("face_bbox", np.ravel(box), list[int])
    if len(numbers) != 4:
        raise ValueError(f"face_bbox has to be [x, y, width, height], not {numbers}")
    x, y, width, height = numbers
    margin_x, margin_y = int(width * padding), int(height * padding)
    rows = slice(max(0, y - margin_y), max(0, y + height + margin_y))
    columns = slice(max(0, x - margin_x), max(0, x + width + margin_x))
    face = frame[rows, columns]
    if face.size == 0:
        logger.warning("face_bbox %s has no pixel of the frame, which is taken whole", numbers)
        return frame
    return face


def _to_bgr(picture: Image.Image) -> NDArray[np.uint8]:
    return np.asarray(picture.convert("RGB"), dtype=np.uint8)[:, :, ::-1].copy()
