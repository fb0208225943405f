#!/bin/bash
# The part of step 4 that needs a browser.
log_in() {
  local browser=(curl -skL -b "$1.cookies" -c "$1.cookies" -H 'Accept: text/html') form
  form=$("${browser[@]}" -o /dev/null -w '%{url_effective}' https://shop.example.com/)
  "${browser[@]}" -w 'status %{http_code}' -d "username=$1&password=secret&id=${form##*=}" "${form%%\?*}"
}
eventually prints 'X-User: staff@' log_in staff
prints 'status 403' log_in guest
