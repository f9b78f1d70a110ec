"""Encoding of embeddings for storage and transfer: float32, little-endian."""

import hashlib
from collections.abc import Iterable

import numpy as np
from numpy.typing import ArrayLike, NDArray

Embedding = NDArray[np.float32]


def to_bytes(embedding: ArrayLike) -> bytes:
    """Encodes one vector of any real type. Also accepts a batch that contains one vector."""
    vector = np.asarray(embedding)
    if vector.dtype.kind not in "fiu":
        raise ValueError(f"an embedding must contain real numbers, not {vector.dtype}")
    if vector.size == 0 or vector.size not in vector.shape:
        raise ValueError(f"an embedding must be one vector, but has the shape {vector.shape}")
    with np.errstate(over="ignore"):
        vector = vector.astype("<f4")
    if not np.isfinite(vector).all():
        raise ValueError("an embedding must not contain NaN or infinity")
    return vector.tobytes()


def from_bytes(data: bytes) -> Embedding:
    """Decodes a vector into a writable array."""
    return np.frombuffer(data, dtype="<f4").astype(np.float32)


def checksum(entries: Iterable[tuple[str, bytes]]) -> str:
    """Computes the broker's checksum of IDs and embeddings. The entries must be sorted bytewise by ID."""
    whole = hashlib.sha256()
    for user_id, embedding in entries:
        whole.update(user_id.encode() + b"\0" + hashlib.sha256(embedding).digest())
    return f"sha256:{whole.hexdigest()}"
