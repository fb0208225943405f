#!/bin/bash
# The access log reaches the log server, also after logrotate has replaced the file.
curl -s -o /dev/null -H 'X-Request-ID: before-rotation' https://shop.example.com/
eventually grep -q 'headgate-access .*before-rotation' /var/log/edge-hosts.log

mv /var/log/headgate/access.log{,.1}
pkill -USR1 --pidfile /run/headgate/nginx.pid
eventually test -e /var/log/headgate/access.log
curl -s -o /dev/null -H 'X-Request-ID: after-rotation' https://shop.example.com/
eventually grep -q 'headgate-access .*after-rotation' /var/log/edge-hosts.log
