#!/bin/bash
outside_service shop grpc 50051 50051
