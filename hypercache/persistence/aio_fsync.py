"""Asynchronous fdatasync through Linux AIO (io_submit(2), IOCB_CMD_FDSYNC), with completion on an eventfd.

Neither Python nor libc wraps these calls, so the syscall numbers and struct layouts are defined here, following linux/aio_abi.h.
`KernelSync` raises OSError if the platform lacks or denies them.
"""

import ctypes
import errno
import os
import platform
import struct
import sys
from typing import Any, Final

_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""Syscall numbers of io_setup, io_destroy, io_getevents and io_submit, by architecture."""

# data, key, rw_flags, opcode, priority, descriptor, buffer, bytes, offset, reserved, flags, eventfd
_REQUEST: Final = struct.Struct("=QIIHhIQQqQII")
# data, request, result, second result
_EVENT: Final = struct.Struct("=QQqq")
_FDSYNC: Final = 3
_FLAG_RESFD: Final = 1
_DESCRIPTOR_OFFSET: Final = 20


class KernelSync:
    """Runs one asynchronous fdatasync at a time. Raises OSError if the platform does not support that."""

    def __init__(self) -> None:
        numbers = _NUMBERS.get(platform.machine())
        if numbers is None or sys.maxsize < 1 << 32:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        setup, destroy, get_events, submit = map(ctypes.c_long, numbers)
        self._call: Any = ctypes.CDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        context = ctypes.c_ulong(0)
        self._check(self._call(setup, ctypes.c_long(1), ctypes.byref(context)))
        self.eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)  # becomes readable on completion
        self._request = ctypes.create_string_buffer(_REQUEST.size)
        self._event = ctypes.create_string_buffer(_EVENT.size)
        one = ctypes.c_long(1)
        # Build the arguments once, so that a call allocates almost nothing.
        self._submit = submit, context, one, (ctypes.c_void_p * 1)(ctypes.addressof(self._request))
        self._take = get_events, context, one, one, self._event, None
        self._destroy = destroy, context
        _REQUEST.pack_into(self._request, 0, 0, 0, 0, _FDSYNC, 0, 0, 0, 0, 0, 0, _FLAG_RESFD, self.eventfd)

    def start(self, descriptor: int) -> None:
        """Start syncing a file. The previous sync must have ended. Raises OSError if it cannot be submitted."""
        struct.pack_into("=I", self._request, _DESCRIPTOR_OFFSET, descriptor)
        self._check(self._call(*self._submit))

    def end(self) -> None:
        """Collect the result of the current sync, blocking if necessary.

        Raises OSError if it failed; the file's content on disk is then unknown.
        """
        while True:
            try:
                self._check(self._call(*self._take))
                break
            except InterruptedError:
                continue
        os.eventfd_read(self.eventfd)
        result = _EVENT.unpack(self._event.raw)[2]
        if result < 0:
            raise OSError(-result, os.strerror(-result))

    def close(self) -> None:
        """Release the AIO context. No sync may be in progress."""
        self._call(*self._destroy)
        os.close(self.eventfd)

    def _check(self, result: int) -> None:
        if result < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
