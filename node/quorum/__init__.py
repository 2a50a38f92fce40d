"""The commit protocol: quorum reads and writes of a key's register on the n drives of its erasure set.

A write needs W = max(k, n // 2 + 1) drives and a read needs R = n - n // 2, where k is the number of data shards.
"""
