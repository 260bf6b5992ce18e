"""Geospatial commands."""

from typing import Final

from tests.resp.families.family import Family

_CITIES: Final = "geoadd K 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 2.3522 48.8566 Paris"
_EDGES: Final = "geoadd K -179.99 10 west 179.99 10 east 0 84 north"

GEO: Final = Family(
    states={
        "missing": "",
        "cities": f"{_CITIES}|{_EDGES}|geoadd L 0 0 x",
        "a string": "set K v|set L w",
    },
    templates=(
        "geoadd K 1 2 q|geoadd K nx 1 2 Paris 3 4 q|geoadd K xx ch 1 2 Paris 3 4 q|geoadd K nx xx 1 2 q|geoadd K 200 2 q",
        "geoadd K 1 86 q|geoadd K x 2 q|geoadd K 1 2 q 3|geoadd K 1 2|geopos K Paris nobody Catania|geopos K",
        "geohash K Paris nobody north west|geodist K Palermo Catania|geodist K Palermo Catania km",
        "geodist K Palermo Catania MI|geodist K Palermo Catania ft|geodist K Palermo Catania parsec",
        "geodist K Palermo nobody|geodist K west east|geodist K Palermo Palermo|geodist K Palermo Catania km x",
        "geosearch K fromlonlat 15 37 byradius 200 km",
        "geosearch K fromlonlat 15 37 byradius 200 km asc withdist withcoord withhash",
        "geosearch K fromlonlat 15 37 bybox 400 400 km desc|geosearch K frommember Paris byradius 5000 km asc",
        "geosearch K frommember nobody byradius 1 m|geosearch K fromlonlat 15 37 byradius 20000 km",
        "geosearch K fromlonlat 180 10 byradius 100 km|geosearch K fromlonlat 0 80 byradius 900 km",
        "geosearch K fromlonlat 15 37 byradius 20000 km count 2",
        "geosearch K fromlonlat 15 37 byradius 20000 km count 2 any|geosearch K fromlonlat 15 37 byradius 1 km any",
        "geosearch K fromlonlat 15 37|geosearch K byradius 1 km asc withdist|geosearch K fromlonlat 15 37 byradius -1 km",
        "geosearch K fromlonlat 15 37 byradius x km|geosearch K fromlonlat 15 37 byradius 1 bad",
        "geosearch K fromlonlat 15 37 bybox 1 x km|geosearch K fromlonlat 15 37 byradius 1 km bybox 1 1 km",
        "geosearch K fromlonlat 15 37 frommember Paris byradius 1 km|geosearch K fromlonlat 15 37 byradius 1 km count 0",
        "geosearch K fromlonlat 15 37 byradius 0 km|geosearchstore N K fromlonlat 15 37 byradius 200 km",
        "geosearchstore N K fromlonlat 15 37 byradius 200 km storedist|geosearchstore K L fromlonlat 50 50 byradius 1 m",
        "geosearchstore N K fromlonlat 15 37 byradius 200 km withdist|georadius K 15 37 200 km",
        "georadius K 15 37 200 km withdist desc|georadius K 15 37 200 km store N|georadius K 15 37 200 km storedist N",
        "georadius K 15 37 200 km store N withdist|georadius K 15 37 200|georadius K 15 37 200 km bad",
        "georadius_ro K 15 37 200 km|georadius_ro K 15 37 200 km store N|georadiusbymember K Palermo 200 km asc",
        "georadiusbymember K nobody 200 km|georadiusbymember_ro K Palermo 200 km count 1",
    ),
    reads=("zrange K 0 -1 withscores", "zrange N 0 -1 withscores"),
)
