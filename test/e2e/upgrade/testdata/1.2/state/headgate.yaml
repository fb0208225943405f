listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2}
upstreams: {allowLoopback: true}
dashboard: {listen: "127.0.0.1:9792"}
gossip: {members: [192.0.2.1, 192.0.2.2]}
manifests: [/srv/sample/manifests]
compat: {ingressNginx: {configMap: default/settings}}
vip: {interface: eth0, addresses: [192.0.2.10], realtime: false, misses: 100, proxyTimeout: 5s}
loadBalancer: {pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]}
acme: {email: ops@example.com, ca: "https://127.0.0.1:14000/dir", caFile: /etc/headgate/ca.crt}
accessLog: {path: /var/log/headgate/access.log}
geoipDatabase: /etc/headgate/countries.mmdb
