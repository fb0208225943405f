#!/bin/bash
# Clients get the imported certificate instead of the one in the Ingress's Secret.
eventually prints 'issuer: O=Previous CA' curl -skv https://shop.example.com/
