#!/bin/bash
# The access log reaches the log server, also after logrotate has replaced the file.
request_is_shipped() {
  curl -s -o /dev/null -H "X-Request-ID: $1" https://shop.example.com/
  grep -q "headgate-access .*$1" /var/log/edge-hosts.log
}
eventually request_is_shipped before-rotation

mv /var/log/headgate/access.log{,.1}
kill -USR1 "$(</run/headgate/nginx.pid)"
# The request is repeated, because a worker writes to the old file until it has handled the signal.
eventually request_is_shipped after-rotation
