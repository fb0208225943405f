#!/bin/bash
# Green serves the application, also after a restart without blue's kubeconfig.
prints web-in-green curl -sS https://shop.example.com/
systemctl restart headgate
eventually headgate status
prints web-in-green curl -sS https://shop.example.com/
