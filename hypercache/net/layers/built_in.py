"""The built-in frame layers: signing, compression, rate limiting and the log of frames."""

from typing import TYPE_CHECKING, Any

from hypercache.net.layers._frame_log import FrameLogFactory
from hypercache.net.layers.compression import CompressionFactory
from hypercache.net.layers.rate import RateFactory
from hypercache.net.layers.signing import SigningFactory
from hypercache.wire.compression import Codec

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.config import Settings
    from hypercache.wire.schema import Schema


def built_in_layers(settings: Settings, *, schema: Schema, count_limited: Callable[[int], None]) -> list[Any]:
    """Return the factories of the configured layers, lowest first. Signing is always included.

    ``schema`` includes plug-in messages. ``count_limited`` is called with the number of frames that the rate limit delayed or
    rejected. Raises ConfigurationError, naming the entry, for an invalid rate, cost or message name.
    """
    layers: list[Any] = [SigningFactory()]
    compression, rate = settings.compression, settings.rate
    if compression.codec != "off":
        codec = Codec[compression.codec.upper()]
        layers.append(CompressionFactory(codec, threshold=compression.threshold, ratio_max=compression.ratio_max))
    if rate.per_second:
        layers.append(
            RateFactory(rate.per_second, burst=rate.burst, policy=rate.policy, costs=rate.costs, schema=schema, count=count_limited)
        )
    if settings.log.frames:
        layers.append(FrameLogFactory(settings.log.frames, schema))
    return layers
