#!/bin/bash
outside_service auth oauth2-proxy 4180 4180
