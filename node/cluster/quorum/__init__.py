"""The commit protocol: quorum reads and writes of a key's record on the n drives of its erasure set.

A write needs W = max(k, n // 2 + 1) drives and a read needs R = n - n // 2, where k is the number of data shards.
A register is one drive's state for a key. A write's base is the epoch that it supersedes. A floor is the epoch that a
drive reports for keys of which it has no record. A view number counts the drive replacements in a set.
"""
