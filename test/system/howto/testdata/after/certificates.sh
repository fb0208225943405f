#!/bin/bash
# Clients get the new certificate instead of the self-signed one.
eventually prints 'issuer: CN=Pebble' curl -skv https://shop.example.com/
