# Output gate: nothing is written to a socket before the store log has the changes so far (docs/internals/durability.md).
#
# - Code that writes to a socket asks `is_closed`. If it is, the data goes to the transport, which queues it
#   (`hypercache.net.reactor.direct_send`). That is safe anywhere, also in the middle of a command.
# - Code that is about to send and runs between two commands calls `open`, so that its output need not be queued. The log must never
#   get half a transaction, so no other code may call it.


@cython.final
cdef class OutputGate:
    """Keeps a node's output behind its store log. Without a log it is always open.

    Attributes:
        log: the `hypercache.persistence.stores.log.StoreLog`; None if there is none.
        has_pending: whether the log has taken changes from the journals and has not written them. The log sets it.
        is_stalled: whether the log cannot write, because a script is suspended or the disk is full. Output then passes, and the
            replies to earlier commands are held by their connections (`is_cut_off`).
    """

    cdef readonly object log
    cdef public bint has_pending, is_stalled
    # The stores, and the floors that the log has seen, by name.
    cdef dict stores, floors
    # The functions to call when the gate opens.
    cdef list waiting
    cdef bint is_opening
    # Whether the log had all changes when the latest script began.
    cdef bint had_all_before_script

    def __cinit__(self):
        self.waiting = []

    def attach(self, log, dict stores not None, dict floors not None):
        """Keep output behind a log from now on; None for no log."""
        self.log, self.stores, self.floors = log, stores, floors
        self.has_pending = self.is_stalled = self.had_all_before_script = False

    cpdef bint is_closed(self) except -1:
        """Return whether output must wait for `open`."""
        if self.log is None:
            return False
        if self.is_stalled:
            self.is_stalled = self.log.is_stalled()
        return not self.is_stalled and self.has_changes()

    cpdef bint is_cut_off(self, bint was_stalled) except -1:
        """Return whether the log has stalled before it got the changes of commands. ``was_stalled`` is from before they ran."""
        if was_stalled or not self.is_stalled:
            return False
        # No earlier command depends on the changes of the suspended script itself.
        return self.has_changes() and (self.log.full or not self.had_all_before_script)

    cpdef int note_script(self) except -1:
        """Record that a script begins, which may stall the log."""
        self.had_all_before_script = self.log is not None and not self.has_changes()
        return 0

    def call_when_open(self, function):
        """Call a function at the end of the next `open`."""
        self.waiting.append(function)

    cpdef int open(self, bint is_in_loop=False) except -1:
        """Write the changes so far to the log, and send the output that has waited for them.

        With ``is_in_loop``, the caller is the event loop, and the changes also go to the replicas without a dispatch.
        """
        if self.log is None or self.is_opening:
            return 0
        self.is_opening = True
        try:
            if self.is_closed():
                if is_in_loop:
                    self.flush_journals()
                if self.has_changes():
                    self.log.write_changes()
            while self.waiting:
                self.waiting.pop()()
        finally:
            self.is_opening = False
        return 0

    cdef int flush_journals(self) except -1:
        cdef Table table
        for store in self.stores.values():
            table = <Table?>store.table
            if (table.dirty or table.received) and table.change_sender is not None:
                table.change_sender.flush_journals(table)
                # It takes only the changes of a single store.
                break
        return 0

    cdef bint has_changes(self) except -1:
        cdef Table table
        if self.has_pending:
            return True
        for name, store in self.stores.items():
            table = <Table?>store.table
            if table.dirty or table.received or store.floor != self.floors.get(name, 0):
                return True
        return False
