"""`holdfast recover`: copies objects from drives to ordinary files, without a node (decision 0071).

- supervisor, watch: run the procedure in a process, and start it again without a file or drive that hangs
- process, procedure, copier: the steps of one attempt
- folders, slots, stores: find the catalogs, read them, and relate them to each other
- choice: ranks the contents that the slots have for a key
- object_data, keys: decode, decrypt and verify one content
- target, file_names, ledger: write the files
- messages, report: the request, the manifest and the summary
"""
