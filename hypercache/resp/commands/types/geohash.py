"""Places on the earth as 52-bit numbers: near ones often have near numbers.

Longitude and latitude are cut in halves in turn; each half is a bit. With fewer halvings a number names a *cell*.
"""

from __future__ import annotations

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
    """One of ``4 ** steps`` parts of the map, counted from the west and from the south."""

    east: int
    north: int
    steps: int

    @property
    def number(self) -> int:
        """The bits of both in turn."""
        return _spread(self.north) | _spread(self.east) << 1

    @property
    def scores(self) -> tuple[int, int]:
        """The lowest number of a place within it, and the lowest one beyond."""
        shift = 2 * (STEPS - self.steps)
        return self.number << shift, (self.number + 1) << shift

    @property
    def bounds(self) -> tuple[float, float, float, float]:
        """West, south, east, north, in degrees."""
        count = 1 << self.steps
        west, east = [-LONGITUDE_MAX + (at / count) * (2 * LONGITUDE_MAX) for at in (self.east, self.east + 1)]
        south, north = [-LATITUDE_MAX + (at / count) * (2 * LATITUDE_MAX) for at in (self.north, self.north + 1)]
        return west, south, east, north

    def beside(self, east: int, north: int) -> Cell:
        """Return the cell so many to the east and to the north, around the map where it ends."""
        mask = (1 << self.steps) - 1
        return Cell((self.east + east) & mask, (self.north + north) & mask, self.steps)


def _spread(number: int) -> int:
    """Return a number with a zero behind each bit."""
    for shift, mask in (
        (16, 0x0000FFFF0000FFFF),
        (8, 0x00FF00FF00FF00FF),
        (4, 0x0F0F0F0F0F0F0F0F),
        (2, 0x3333333333333333),
        (1, 0x5555555555555555),
    ):
        number = (number | number << shift) & mask
    return number


def _gathered(number: int) -> int:
    """Return every other bit of a number, from the lowest on."""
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
    """Return the cell of a place, on a map that reaches to a latitude."""
    count = 1 << steps
    east = int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * count)
    north = int((latitude + highest) / (2 * highest) * count)
    return Cell(east & 0xFFFFFFFF, north & 0xFFFFFFFF, steps)


def place_of(score: float) -> tuple[float, float]:
    """Return longitude and latitude of a number."""
    number = int(score)
    west, south, east, north = Cell(_gathered(number >> 1), _gathered(number), STEPS).bounds
    longitude, latitude = (west + east) / 2, (south + north) / 2
    return (max(-LONGITUDE_MAX, min(LONGITUDE_MAX, longitude)), max(-LATITUDE_MAX, min(LATITUDE_MAX, latitude)))


def geohash(longitude: float, latitude: float) -> bytes:
    """Return the text by which others know a place (geohash.org), of 11 characters; the last has no bits left."""
    number = cell_of(longitude, latitude, highest=90.0).number
    return bytes(_ALPHABET[number >> 52 - 5 * at & 31] for at in range(1, 11)) + b"0"


def distance(first: tuple[float, float], second: tuple[float, float]) -> float:
    """Return the distance of two places in meters, along the surface of a sphere."""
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

    def distance_within(self, place: tuple[float, float]) -> float | None:
        """Return how far a place is from the centre, None where it lies outside."""
        if self.width is None or self.height is None:
            away = distance(self.center, place)
            return away if away <= self.radius else None
        if distance((0, place[1]), (0, self.center[1])) > self.height / 2:
            return None
        if distance(place, (self.center[0], place[1])) > self.width / 2:
            return None
        return distance(self.center, place)

    def cells(self) -> list[Cell]:
        """Return cells that hold all of it, nine at most."""
        longitude, latitude = self.center
        circle = self.width is None or self.height is None
        high, wide = (self.radius, self.radius) if circle else ((self.height or 0) / 2, (self.width or 0) / 2)
        up = high / _EARTH_RADIUS_METERS / _DEGREE
        # Where the shape is widest in degrees.
        edge = latitude - up if latitude < 0 else latitude + up
        aside = wide / _EARTH_RADIUS_METERS / cos(radians(edge)) / _DEGREE
        west, south, east, north = longitude - aside, latitude - up, longitude + aside, latitude + up
        steps = _steps_for(self.radius if circle else sqrt(wide * wide + high * high), latitude)
        middle = cell_of(longitude, latitude, steps)
        if steps > 1 and (
            middle.beside(0, 1).bounds[3] < north
            or middle.beside(0, -1).bounds[1] > south
            or middle.beside(1, 0).bounds[2] < east
            or middle.beside(-1, 0).bounds[0] > west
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
            cell = middle.beside(x, y)
            # With few cells those beside each other may be the same.
            if cell != found[-1]:
                found.append(cell)
        return found


def _steps_for(radius: float, latitude: float) -> int:
    """Return with how many halvings nine cells hold a circle."""
    if not radius:
        return STEPS
    steps = -1
    while radius < _MERCATOR_MAX:
        radius *= 2
        steps += 1
    # Cells are narrower towards the poles.
    steps -= (abs(latitude) > 66) + (abs(latitude) > 80)
    return max(1, min(STEPS, steps))
