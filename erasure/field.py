"""Matrix arithmetic over GF(2^8) with the polynomial 0x11D, which zfec and ISA-L both use.

A matrix is a tuple of rows, and a row is `bytes`. Rows are scaled with bytes.translate and added as integers, so
inverting a 16 x 16 matrix takes a few hundred microseconds.
"""

from __future__ import annotations

from functools import lru_cache

from erasure.errors import ErasureError

POLYNOMIAL = 0x11D

Matrix = tuple[bytes, ...]


class SingularMatrix(ErasureError):
    """The matrix has no inverse. This never happens for k rows of an MDS code's generator matrix."""


def _build_exp_log_tables() -> tuple[bytes, bytes]:
    exp, log, value = bytearray(510), bytearray(256), 1
    for power in range(255):
        exp[power] = exp[power + 255] = value
        log[value] = power
        value <<= 1
        if value & 0x100:
            value ^= POLYNOMIAL
    return bytes(exp), bytes(log)


_EXP, _LOG = _build_exp_log_tables()


@lru_cache(maxsize=256)
def multiplication_table(factor: int) -> bytes:
    """Returns the bytes.translate table that multiplies by `factor`."""
    if factor == 0:
        return bytes(256)
    log = _LOG[factor]
    return b"\0" + bytes(_EXP[log + _LOG[value]] for value in range(1, 256))


def invert_element(value: int) -> int:
    if value == 0:
        raise SingularMatrix("zero has no inverse")
    return _EXP[255 - _LOG[value]]


def add(left: bytes, right: bytes) -> bytes:
    """Returns the sum, which is also the difference, of two rows of equal length."""
    total = int.from_bytes(left, "little") ^ int.from_bytes(right, "little")
    return total.to_bytes(len(left), "little")


def multiply(left: Matrix, right: Matrix) -> Matrix:
    """Returns the matrix product. `left` must have as many columns as `right` has rows."""
    product = []
    for row in left:
        total = bytes(len(right[0]))
        for factor, other in zip(row, right, strict=True):
            if factor:
                total = add(total, other.translate(multiplication_table(factor)))
        product.append(total)
    return tuple(product)


def invert(matrix: Matrix) -> Matrix:
    """Inverts a square matrix by Gauss-Jordan elimination. Raises SingularMatrix."""
    size = len(matrix)
    rows = [row + bytes(int(i == j) for j in range(size)) for i, row in enumerate(matrix)]
    for column in range(size):
        pivot = next((i for i in range(column, size) if rows[i][column]), None)
        if pivot is None:
            raise SingularMatrix(f"no pivot in column {column} of {size}")
        rows[column], rows[pivot] = rows[pivot], rows[column]
        rows[column] = rows[column].translate(
            multiplication_table(invert_element(rows[column][column]))
        )
        for i in range(size):
            if i != column and rows[i][column]:
                rows[i] = add(
                    rows[i], rows[column].translate(multiplication_table(rows[i][column]))
                )
    return tuple(row[size:] for row in rows)


def build_generator_matrix(k: int, n: int) -> Matrix:
    """Returns the Vandermonde matrix of the points 0, 1, x, x^2 and so on, in systematic form. This is zfec's code."""
    powers = (bytes(_EXP[row * column % 255] for column in range(k)) for row in range(n - 1))
    vandermonde = (b"\1" + bytes(k - 1), *powers)
    return multiply(vandermonde, invert(vandermonde[:k]))


# Former names, kept for code that imports them.
times = multiplication_table
inverse = invert_element
