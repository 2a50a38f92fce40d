"""The object data path: erasure-codes bodies into shards, streams them to and from drives, and decodes them."""
