"""Keeps a second copy of the catalog's rows on a drive without parity, and recovers the catalog (decision 0044).

While the drive serves:

- journal_files: the format of journal/, and reading it
- journal: appends each synced change, and pages of all rows
- journal_upkeep: decides when to copy the rows again, deletes old files, and verifies the others
- journaled_database: the catalog's database with a journal attached

For `holdfast drive salvage`:

- procedure: its steps
- switch: replaces the damaged catalog by the new one
- recovered_rows: fills the new catalog from the journal and, if that is incomplete, from catalog_remains
- reindex: derives the indexes and counters from rows that may disagree
- inventory: lists the objects without data, and keeps the data without objects
"""
