# The configuration of `make run`: everything on loopback, the proxy as a child of the daemon.
# scripts/quickstart.sh adds stateDir and runtimeDir, both in a temporary folder.

listeners:
  http: ["127.0.0.1:8080"]
  https: ["127.0.0.1:8443"]

proxy:
  mode: managed          # headgate starts nginx itself; on an edge host systemd does (external)
  stopWithDaemon: true   # Ctrl-C ends both
  workerProcesses: 1     # each worker goes round on its own: with one you see it alternate

publish:
  httpsPort: 8443        # what redirects to https name, because it is not 443

upstreams:
  allowLoopback: true    # the example backends live on 127.0.0.1; never set this on an edge host

status: {enabled: false} # there is no cluster to write to
