#!/bin/sh
# The node is neither started nor restarted: it needs its settings first, and its cluster goes one by one.
set -e
getent passwd holdfast >/dev/null ||
  useradd --system --user-group --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
