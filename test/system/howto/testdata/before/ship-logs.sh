#!/bin/bash
# This host is also the log server. There is no journald, so logger passes the daemon's output to rsyslog, on a private socket.
echo "127.0.0.1 logs.example.com" >>/etc/hosts
rm -f /etc/rsyslog.d/*
cat >/etc/rsyslog.conf <<'EOF'
module(load="imuxsock" SysSock.Name="/run/syslog.sock")
include(file="/etc/rsyslog.d/*.conf")
EOF
(
  tail -n 0 -F "$SCRATCH/headgate.log" | while IFS= read -r line; do
    logger --socket /run/syslog.sock --tag headgate -- "$line" || true
  done
) >/dev/null 2>&1 </dev/null &
