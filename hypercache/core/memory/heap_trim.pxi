# Incremental return of the free memory in glibc's heap, which holds Python's larger objects and the buffers.
#
# glibc returns only the end of its heap. malloc_trim returns the gaps too, but in one call, which takes 60 ms per gigabyte. This
# code allocates the gaps piece by piece, discards their pages, and then frees the pieces. It uses only malloc, free and sbrk, so it
# is harmless with another allocator.

cdef extern from "<unistd.h>":
    void* sbrk(Py_ssize_t increment) noexcept nogil

cdef enum:
    PIECE_MAX_BYTES = 1 << 20
    PIECE_MIN_BYTES = 1 << 14  # the page with the header of a piece stays resident, so smaller pieces gain little
    PIECE_SIZE_FACTOR = 4


@cython.final
cdef class HeapTrim:
    """One pass over the free memory of the heap.

    Args:
        limit: the number of bytes after which the pass ends.
    """

    # The allocated pieces. Each starts with a pointer to the previous one.
    cdef void* pieces
    cdef size_t piece_bytes
    cdef Py_ssize_t left

    def __cinit__(self, Py_ssize_t limit):
        self.piece_bytes, self.left = PIECE_MAX_BYTES, limit

    def __dealloc__(self):
        while self.pieces != NULL:
            self.free_piece()

    def step(self):
        """Allocate or free one piece. Return False at the end."""
        if self.piece_bytes >= PIECE_MIN_BYTES and self.left > 0:
            self.take_piece()
            return True
        if self.pieces != NULL:
            self.free_piece()
        return self.pieces != NULL

    cdef void take_piece(self) noexcept:
        cdef void* end = sbrk(0)
        cdef void* piece = malloc(self.piece_bytes)
        if piece != NULL:
            discard_pages(<char*>piece, self.piece_bytes)
            (<void**>piece)[0] = self.pieces
            self.pieces = piece
            self.left -= self.piece_bytes
        if piece == NULL or <size_t>piece >= <size_t>end or sbrk(0) != end:
            # The heap has no gap of this size left.
            self.piece_bytes //= PIECE_SIZE_FACTOR

    cdef void free_piece(self) noexcept:
        cdef void* piece = self.pieces
        self.pieces = (<void**>piece)[0]
        free(piece)
