"""The commands that show and change the layout: `layout`, `drive add`, `drive remove` and `node remove`."""
