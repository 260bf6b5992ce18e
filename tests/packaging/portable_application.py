"""Uses ``hypercache_caching`` without the server's packages, and without the parts of the standard library that Windows lacks."""

import asyncio
import importlib
import os
import pkgutil
import select
import signal
import socket
import ssl  # noqa: F401 - the standard library chooses its own POSIX parts when it is imported
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

MISSING_MODULES = ("fcntl", "grp", "pwd", "pty", "resource", "syslog", "termios", "tty", "hypercache", "twisted", "hiredis")
MISSING_NAMES = {
    os: ("fork", "register_at_fork", "getuid", "geteuid", "uname", "pipe2", "sched_getaffinity"),
    select: ("poll", "epoll"),
    signal: ("SIGALRM", "SIGHUP", "SIGKILL", "SIGPIPE", "alarm", "setitimer", "pthread_sigmask"),
    socket: ("AF_UNIX", "MSG_DONTWAIT", "SO_REUSEPORT", "TCP_USER_TIMEOUT", "TCP_KEEPIDLE"),
    time: ("clock_gettime", "tzset"),
}


def main() -> None:
    # On Linux, the event loop needs what is removed below.
    runner = asyncio.Runner()
    runner.get_loop()
    threads = ThreadPoolExecutor(4)
    socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)  # Windows has an emulation
    os.process_cpu_count = os.cpu_count  # as without sched_getaffinity
    sys.modules.update(dict.fromkeys(MISSING_MODULES))
    for module, names in MISSING_NAMES.items():
        for name in names:
            delattr(module, name)

    import hypercache_caching
    from hypercache_caching import cached, cached_batch, invalidate_tags

    for module in pkgutil.walk_packages(hypercache_caching.__path__, "hypercache_caching."):
        importlib.import_module(module.name)
    calls, deadline = [], time.monotonic() + 60

    @cached(ttl=600, tags=["numbers"], local=10, name="double")
    def double(number: int) -> int:
        calls.append(number)
        return 2 * number

    @cached_batch(ttl=600, name="squares")
    async def squares(numbers: list[int]) -> dict[int, int]:
        calls.extend(numbers)
        return {number: number * number for number in numbers}

    assert list(threads.map(double, [1] * 8)) == [2] * 8
    while not double.cache_stats().local_hits:
        assert time.monotonic() < deadline, "there was no local hit"
        double(1)
    assert invalidate_tags("numbers") == 1
    assert double(1) == 2
    assert [runner.run(squares([2])), runner.run(squares([2, 3]))] == [{2: 4}, {2: 4, 3: 9}]
    assert calls == [1, 1, 2, 3]
    assert double.cache_stats().errors == squares.cache_stats().errors == 0

    @cached(ttl=600, name="shared")
    def shared(number: int) -> str:
        return "light"

    print(shared(1), shared(2))


if __name__ == "__main__":
    main()
