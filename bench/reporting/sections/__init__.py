"""All sections, in the order in which they run: the comparisons first, and the longest last."""

from . import coordination, data, growth, memory, operations, redis, telemetry

SECTIONS = [
    *coordination.SECTIONS,
    *redis.SECTIONS,
    *growth.SECTIONS,
    *data.SECTIONS,
    *telemetry.SECTIONS,
    *operations.SECTIONS,
    *memory.SECTIONS,
]
