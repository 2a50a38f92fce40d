"""Reed-Solomon erasure coding and shard layout as pure functions, without I/O, clocks or randomness.

`geometry` groups drives into sets and chooses k and n, and `placement` maps each shard of a key to a drive.
`stripe` splits an object into blocks, `codec` computes parity and lost shards, `frame` adds a position-dependent
checksum to each block, and `plan` selects the shards to read. Every error derives from `errors.ErasureError`.
`crc` computes CRC-32 with the codec's library.
"""
