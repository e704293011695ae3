"""The layout of LMDB's pages, for the two modules that read them without LMDB."""

from struct import Struct
from typing import NamedTuple

META_PAGES = 2

FORMAT = (0xBEEFC0DE, 1)  # the magic number and data version of LMDB 0.9
META = Struct("=16xII56xQ40xQQQ")
PAGE = Struct("=Q2xHHH")  # the page's number, its kind, and the bounds of its free space
OVERFLOW_PAGE = Struct("=Q2xHI")  # ends with the number of pages that the value takes
NODE = Struct("=IHH")  # the value's size or the child page, the flags, and the key's size
TREE = Struct("=6xH16xQ8xQ")
NUMBER = Struct("=Q")
BRANCH, LEAF, OVERFLOW = 1, 2, 4
IN_OVERFLOW, IS_DATABASE = 1, 2
NO_PAGE = 2**64 - 1


class Meta(NamedTuple):
    """The fields of `META`. Of the two meta pages, the one with the higher ID is current."""

    magic: int
    version: int
    free_root: int
    main_root: int
    last_page: int
    txn_id: int


class Tree(NamedTuple):
    """The fields of `TREE`, which describes the B-tree of one named database."""

    depth: int
    overflow_pages: int  # they hold the values that do not fit into a leaf
    root: int
