"""The limits that only `hypercache.admin.dashboard` uses."""

from typing import Final

from hypercache.limits import KIB, MIB

# The dashboard. One more login ends the oldest, and one more concurrent request is refused.
DASHBOARD_LOGINS_MAX_COUNT: Final = 256
DASHBOARD_LOGIN_SECONDS: Final = 8 * 3600.0
DASHBOARD_REQUESTS_MAX_COUNT: Final = 32
DASHBOARD_COMMAND_SECONDS: Final = 5.0
# A longer text is cut off, and a longer key is listed but cannot be opened.
DASHBOARD_TEXT_MAX_BYTES: Final = 1 * KIB
DASHBOARD_KEY_MAX_BYTES: Final = 4 * KIB
# A page of a value: of a string, and of a collection by its average element.
DASHBOARD_STRING_BYTES: Final = 16 * KIB
DASHBOARD_PAGE_COUNT: Final = 100
DASHBOARD_PAGE_BYTES: Final = 1 * MIB
# A JSON document or the value of a plug-in is read as a whole for each page. A larger one is not displayed.
DASHBOARD_WHOLE_VALUE_MAX_BYTES: Final = 16 * MIB
# The SCAN commands for one page of keys, and the highest COUNT of each.
DASHBOARD_SCANS_MAX_COUNT: Final = 20
DASHBOARD_SCAN_COUNT: Final = 1000
# Per member: clients, slow commands and hot keys, then big keys, then events.
DASHBOARD_ROWS_MAX_COUNT: Final = 200
DASHBOARD_TOP_COUNT: Final = 50
EVENTS_MAX_COUNT: Final = 200
# A sample of hot keys has this many bursts, each of at most this many commands and seconds.
HOT_KEYS_BURSTS_COUNT: Final = 10
HOT_KEYS_BURST_COUNT: Final = 200
HOT_KEYS_BURST_SECONDS: Final = 0.1
# The time for one request of a scan for big keys, and for each step and each pause within it.
BIG_KEYS_SECONDS: Final = 0.5
BIG_KEYS_STEP_SECONDS: Final = 0.002
