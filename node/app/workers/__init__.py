"""The main process's side of worker processes: forking, supervision, and the messages between them."""
