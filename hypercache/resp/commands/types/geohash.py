"""52-bit geohash encoding. Nearby locations usually have nearby hashes.

Longitude and latitude are halved alternately, and each halving yields one bit. A shorter prefix identifies a *cell*.
"""

from math import asin, cos, pi, radians, sin, sqrt
from typing import Final

import msgspec

STEPS: Final = 26
LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
_EARTH_RADIUS_METERS: Final = 6372797.560856
_MERCATOR_MAX: Final = 20037726.37
_DEGREE: Final = pi / 180.0
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"


class Cell(msgspec.Struct, frozen=True):
    """One of ``4 ** steps`` map cells, indexed from the west and the south."""

    east: int
    north: int
    steps: int

    @property
    def number(self) -> int:
        """The interleaved bits of both indexes."""
        return _spread(self.north) | _spread(self.east) << 1

    @property
    def scores(self) -> tuple[int, int]:
        """The half-open range of the scores inside the cell."""
        shift = 2 * (STEPS - self.steps)
        return self.number << shift, (self.number + 1) << shift

    @property
    def bounds(self) -> tuple[float, float, float, float]:
        """West, south, east, north, in degrees."""
        count = 1 << self.steps
        west, east = [-LONGITUDE_MAX + (i / count) * (2 * LONGITUDE_MAX) for i in (self.east, self.east + 1)]
        south, north = [-LATITUDE_MAX + (i / count) * (2 * LATITUDE_MAX) for i in (self.north, self.north + 1)]
        return west, south, east, north

    def neighbor(self, east: int, north: int) -> Cell:
        """Return the cell at an offset to the east and north, wrapping around at the map's edges."""
        mask = (1 << self.steps) - 1
        return Cell((self.east + east) & mask, (self.north + north) & mask, self.steps)


def _spread(number: int) -> int:
    """Interleave the bits of a number with zeros."""
    for shift, mask in (
        (16, 0x0000FFFF0000FFFF),
        (8, 0x00FF00FF00FF00FF),
        (4, 0x0F0F0F0F0F0F0F0F),
        (2, 0x3333333333333333),
        (1, 0x5555555555555555),
    ):
        number = (number | number << shift) & mask
    return number


def _squash(number: int) -> int:
    """Extract the even bits of a number; the inverse of `_spread`."""
    number &= 0x5555555555555555
    for shift, mask in (
        (1, 0x3333333333333333),
        (2, 0x0F0F0F0F0F0F0F0F),
        (4, 0x00FF00FF00FF00FF),
        (8, 0x0000FFFF0000FFFF),
        (16, 0x00000000FFFFFFFF),
    ):
        number = (number | number >> shift) & mask
    return number


def cell_of(longitude: float, latitude: float, steps: int = STEPS, *, highest: float = LATITUDE_MAX) -> Cell:
    """Return the cell that contains a location. ``highest`` is the map's maximum latitude."""
    count = 1 << steps
    east = int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * count)
    north = int((latitude + highest) / (2 * highest) * count)
    return Cell(east & 0xFFFFFFFF, north & 0xFFFFFFFF, steps)


def decode_location(score: float) -> tuple[float, float]:
    """Decode a score into longitude and latitude."""
    number = int(score)
    west, south, east, north = Cell(_squash(number >> 1), _squash(number), STEPS).bounds
    longitude, latitude = (west + east) / 2, (south + north) / 2
    return (max(-LONGITUDE_MAX, min(LONGITUDE_MAX, longitude)), max(-LATITUDE_MAX, min(LATITUDE_MAX, latitude)))


def geohash(longitude: float, latitude: float) -> bytes:
    """Return the standard 11-character geohash (geohash.org). No bits remain for the last character, so it is 0."""
    number = cell_of(longitude, latitude, highest=90.0).number
    return bytes(_ALPHABET[number >> 52 - 5 * i & 31] for i in range(1, 11)) + b"0"


def distance(first: tuple[float, float], second: tuple[float, float]) -> float:
    """Return the haversine distance between two locations in meters."""
    lift = sin((second[0] * _DEGREE - first[0] * _DEGREE) / 2)
    south, north = first[1] * _DEGREE, second[1] * _DEGREE
    if not lift:
        return _EARTH_RADIUS_METERS * abs(north - south)
    height = sin((north - south) / 2)
    return 2.0 * _EARTH_RADIUS_METERS * asin(sqrt(height * height + cos(south) * cos(north) * lift * lift))


class Shape(msgspec.Struct, frozen=True):
    """A circle (``radius``) or rectangle (``width``, ``height``) around a longitude and latitude. Lengths are in meters."""

    center: tuple[float, float]
    radius: float = 0.0
    width: float | None = None
    height: float | None = None

    def distance_within(self, location: tuple[float, float]) -> float | None:
        """Return a location's distance from the center, or None if it is outside the shape."""
        if self.width is None or self.height is None:
            meters = distance(self.center, location)
            return meters if meters <= self.radius else None
        if distance((0, location[1]), (0, self.center[1])) > self.height / 2:
            return None
        if distance(location, (self.center[0], location[1])) > self.width / 2:
            return None
        return distance(self.center, location)

    def cells(self) -> list[Cell]:
        """Return up to 9 cells that cover the shape."""
        longitude, latitude = self.center
        circle = self.width is None or self.height is None
        high, wide = (self.radius, self.radius) if circle else ((self.height or 0) / 2, (self.width or 0) / 2)
        half_height = high / _EARTH_RADIUS_METERS / _DEGREE
        # The latitude at which the shape spans the most degrees of longitude.
        edge = latitude - half_height if latitude < 0 else latitude + half_height
        half_width = wide / _EARTH_RADIUS_METERS / cos(radians(edge)) / _DEGREE
        west, south, east, north = longitude - half_width, latitude - half_height, longitude + half_width, latitude + half_height
        steps = _steps_for(self.radius if circle else sqrt(wide * wide + high * high), latitude)
        middle = cell_of(longitude, latitude, steps)
        if steps > 1 and (
            middle.neighbor(0, 1).bounds[3] < north
            or middle.neighbor(0, -1).bounds[1] > south
            or middle.neighbor(1, 0).bounds[2] < east
            or middle.neighbor(-1, 0).bounds[0] > west
        ):
            steps -= 1
            middle = cell_of(longitude, latitude, steps)
        around = [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
        if steps >= 2:
            bounds = middle.bounds
            needless = {
                (0, -1) if bounds[1] < south else None,
                (0, 1) if bounds[3] > north else None,
                (-1, 0) if bounds[0] < west else None,
                (1, 0) if bounds[2] > east else None,
            }
            around = [(x, y) for x, y in around if not needless & {(x, 0), (0, y)}]
        found = [middle]
        for x, y in around:
            cell = middle.neighbor(x, y)
            # On a coarse grid, neighbours may be the same cell.
            if cell != found[-1]:
                found.append(cell)
        return found


def _steps_for(radius: float, latitude: float) -> int:
    """Return the precision at which 9 cells cover a circle."""
    if not radius:
        return STEPS
    steps = -1
    while radius < _MERCATOR_MAX:
        radius *= 2
        steps += 1
    # Cells are narrower towards the poles.
    steps -= (abs(latitude) > 66) + (abs(latitude) > 80)
    return max(1, min(STEPS, steps))
