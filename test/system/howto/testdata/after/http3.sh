#!/bin/bash
# A proxy without HTTP/3 keeps serving, and headgate says what is missing.
if [ -n "${WITHOUT_HTTP3:-}" ]; then
  prints 'HTTP/3' headgate check
  eventually prints 'HTTP/2 200' curl -sI https://shop.example.com/
fi
