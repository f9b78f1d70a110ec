"""Embeddings as they are stored and sent: float32, little-endian."""

import hashlib
from collections.abc import Iterable

import numpy as np
from numpy.typing import ArrayLike, NDArray

Embedding = NDArray[np.float32]


def to_bytes(embedding: ArrayLike) -> bytes:
    """The bytes of one vector of any real type; a batch of one counts as a vector."""
    vector = np.asarray(embedding)
    if vector.dtype.kind not in "fiu":
        raise ValueError(f"an embedding has to consist of real numbers, not of {vector.dtype}")
    if vector.size == 0 or vector.size not in vector.shape:
        raise ValueError(f"an embedding has to be one vector, not of shape {vector.shape}")
    with np.errstate(over="ignore"):
        vector = vector.astype("<f4")
    if not np.isfinite(vector).all():
        raise ValueError("an embedding has to be finite, and this one holds NaN or infinity")
    return vector.tobytes()


def from_bytes(data: bytes) -> Embedding:
    """A vector that its receiver may change."""
    return np.frombuffer(data, dtype="<f4").astype(np.float32)


def checksum(entries: Iterable[tuple[str, bytes]]) -> str:
    """The broker's checksum of ids and embeddings, which have to come in the byte order of the ids."""
    whole = hashlib.sha256()
    for user_id, embedding in entries:
        whole.update(user_id.encode() + b"\0" + hashlib.sha256(embedding).digest())
    return f"sha256:{whole.hexdigest()}"
