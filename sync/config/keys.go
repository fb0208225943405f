package config

// Key describes one key of the configuration for people: the reference page, hints, --set and the flags.
type Key struct {
	Name    string // "proxy.mode"
	Values  string // what may be written
	Doc     string // one or two sentences
	Example string // a line of YAML; "" repeats the default
	// Change is how a change of the value comes into force.
	Change Change
}

// Change is how a changed value comes into force.
type Change string

// The ways. ByReload: `headgate reload` brings it into the running daemon; the others need a restart, of the daemon or of
// the VIP process. Neither costs a request.
const (
	ByReload     Change = "reload"
	ByRestart    Change = "restart"
	ByVIPRestart Change = "restart of headgate-vip"
)

// Keys lists every key in the order of the reference page. A test holds it equal to the fields of Config.
func Keys() []Key {
	return []Key{
		{"kubeconfig", "path of a file", "Credentials of the cluster to read. The folder is watched: a renewed file is used without a restart. Either this or manifests is needed.", "/etc/headgate/kubeconfig", ByRestart},
		{"manifests", "list of folders", "Folders of Kubernetes objects in YAML or JSON, watched. A relative path starts at the working directory.", "[/etc/headgate/manifests]", ByRestart},
		{"namespaces", "list of namespaces", "With kubeconfig: only objects of these namespaces are read; empty means all.", "[shop, blog]", ByRestart},
		{"ingressClass", "name", "Value of the annotation kubernetes.io/ingress.class that selects an Ingress without spec.ingressClassName.", "", ByReload},
		{"controllerNames", "list of domain/path", "An Ingress is served if its IngressClass has one of these values in spec.controller.", "", ByReload},
		{"takeOverIngressNginx", "true or false", "Also serve what ingress-nginx serves: controller k8s.io/ingress-nginx and the class annotation \"nginx\".", "", ByReload},
		{"watchIngressWithoutClass", "true or false", "Also serve Ingresses that name no class. Without this, a default IngressClass of headgate only covers Ingresses that are created after it.", "", ByReload},
		{"annotationsPrefix", "DNS name", "Prefix of the annotations that are read.", "", ByReload},
		{"listeners.http", "list of address:port", "Where the proxy accepts http. 0.0.0.0 is all of IPv4, [::] all of IPv6.", "", ByReload},
		{"listeners.https", "list of address:port", "Where the proxy accepts https.", "", ByReload},
		{"listeners.http2", "true or false", "Offer HTTP/2 on the https listeners.", "", ByReload},
		{"listeners.http3", "true or false", "Offer HTTP/3 on the https listeners, over UDP on the same ports: firewalls must allow it. Needs OpenResty 1.27.1 or newer, or an nginx built with HTTP/3; any other proxy serves HTTP/1.1 and HTTP/2 only, and headgate check warns.", "", ByReload},
		{"listeners.h2c", "true or false", "Also accept HTTP/2 without TLS on the http listeners, from clients that begin with it, such as gRPC clients. Needs nginx 1.25.1 or OpenResty 1.25.3; an older proxy serves HTTP/1.1 only, and headgate check warns.", "", ByReload},
		{"proxy.mode", "external, managed", "external: systemd runs the proxy (headgate-proxy.service). managed: the daemon starts and supervises it, for development and tests.", "", ByRestart},
		{"proxy.stopWithDaemon", "true or false", "managed only: stop the proxy when the daemon stops. Otherwise the proxy keeps serving, and the next daemon takes it over.", "", ByRestart},
		{"proxy.binary", "absolute path", "The nginx or OpenResty to run. Empty: OpenResty if it is installed, else nginx. If the other one is installed later, the running one is kept until the next boot. A change also needs a restart of headgate-proxy.", "/usr/sbin/nginx", ByRestart},
		{"proxy.modules", "list of absolute paths", "Dynamic modules to load, ndk before lua; empty: detected.", "[/usr/lib/nginx/modules/ndk_http_module.so, /usr/lib/nginx/modules/ngx_http_lua_module.so]", ByRestart},
		{"proxy.luaPath", "Lua search path", "lua_package_path with lua-resty-core and lua-resty-lrucache; empty: detected.", "/usr/share/lua/5.1/?.lua", ByRestart},
		{"proxy.luaCPath", "Lua search path", "lua_package_cpath with cjson; empty: detected.", "/usr/lib/x86_64-linux-gnu/lua/5.1/?.so", ByRestart},
		{"proxy.user", "user name", "User of the proxy's workers when the master runs as root; empty: the distribution's.", "www-data", ByRestart},
		{"proxy.workerProcesses", "0–1024", "Number of nginx workers; 0 means one per core.", "", ByReload},
		{"proxy.workerConnections", "64–1048576", "Maximum connections of one worker, to clients and upstreams together.", "", ByReload},
		{"proxy.stateMemory", "1MiB–16GiB", "Shared memory for the pushed state (routes, endpoints, certificates). 10,000 hosts with 50,000 routes take about 10MiB. It grows automatically when the state needs more, and returns to this size when the proxy is restarted.", "", ByReload},
		{"proxy.bodySpace", "1MiB–1024GiB", "Disk space in stateDir for request bodies that are incomplete or wait for a backend. A body that does not fit gets 507; other requests are served. A host that uses half of the space leaves the rest to others. Bodies up to 64 KiB are never refused. A body of unknown length counts as 1 MiB at most; on a path without a limit it gets 413 once it is larger than this space. No further large body is accepted while less than a twentieth of the disk is free; with metrics.requests off, that may be the only bound on the sum.", "", ByReload},
		{"trustedProxies", "list of CIDRs", "Networks whose X-Forwarded-* headers are trusted if useForwardedHeaders is on. An empty list trusts nobody.", "[10.0.0.0/8]", ByReload},
		{"useForwardedHeaders", "true or false", "Trust the X-Forwarded-* headers of trustedProxies.", "", ByReload},
		{"allowedResponseHeaders", "list of header names", "Headers that the annotation custom-headers may set. Paths that ask for another one answer 503.", "[X-Frame-Options, Content-Security-Policy]", ByReload},
		{"sharedConfigMaps", "list of namespace/name", "ConfigMaps that annotations of every namespace may name. Others can be named only from their own namespace.", "[edge/security-headers]", ByReload},
		{"errorBackend", "namespace/name", "Service that serves the pages of custom-http-errors for Ingresses without default-backend. Its namespace must be watched.", "edge/error-pages", ByReload},
		{"sslRedirect", "true or false", "Redirect http to https (308) for hosts with TLS. An annotation can change it for an Ingress.", "", ByReload},
		{"noTLSRedirectLocations", "list of path prefixes", "Paths that are never redirected to https.", "", ByReload},
		{"hsts.enabled", "true or false", "Send Strict-Transport-Security on https answers of hosts with TLS.", "", ByReload},
		{"hsts.maxAge", "0s–315360000s, whole seconds", "max-age of the header.", "", ByReload},
		{"hsts.includeSubdomains", "true or false", "Add includeSubDomains to the header.", "", ByReload},
		{"hsts.preload", "true or false", "Add preload to the header.", "", ByReload},
		{"defaultCertificate", "namespace/name", "TLS Secret for names that have no certificate of their own; empty: a self-signed one, generated once and kept in stateDir.", "headgate-system/default-tls", ByRestart},
		{"maxBodySize", "0–1024GiB", "Largest request body (413 above it); 0 means no limit. An annotation can change it for an Ingress.", "", ByReload},
		{"clientBodyTimeout", "1s–1h, whole seconds", "Longest pause between two reads of a request body (408 after it). If the body is passed on as it arrives (gRPC, proxy-request-buffering: off), the limit is at least a minute, and at least proxy-read-timeout and proxy-send-timeout.", "", ByReload},
		{"publish.addresses", "list of IP addresses or DNS names", "Written to status.loadBalancer of every served Ingress.", "[192.0.2.10, edge.example.com]", ByReload},
		{"publish.clearOnStop", "true or false", "Remove the addresses from the status when the daemon stops. Off by default, so that a restart does not make DNS flap.", "", ByReload},
		{"publish.httpPort", "0–65535", "Port that clients use for http, if something in front forwards it to another port of a listener; 0 means the port of the listener. Backends get it as X-Forwarded-Port.", "80", ByReload},
		{"publish.httpsPort", "1–65535", "Port that clients use for https. It appears in redirects, unless it is 443, and in X-Forwarded-Port. If a listener has this port, each listener reports its own.", "", ByReload},
		{"upstreams.allowLoopback", "true or false", "Allow upstream addresses in 127.0.0.0/8 and ::1. Only for development.", "", ByReload},
		{"upstreams.allow", "list of CIDRs", "Upstream addresses that are allowed even if a built-in rule or upstreams.deny refuses them.", "[169.254.10.0/24]", ByReload},
		{"upstreams.deny", "list of CIDRs", "Upstream addresses to refuse, in addition to loopback, link-local and multicast addresses, the VIPs, the addresses of this host and of the API server, and the gateway's ports on other edge hosts.", "[10.96.0.0/12]", ByReload},
		{"upstreams.loadBalance", "round_robin, least_conn, p2c, ewma, random", "How a peer is picked. The annotation load-balance of a Service or Ingress takes precedence.", "", ByReload},
		{"upstreams.serviceUpstream", "true or false", "Send requests to the addresses of Services instead of their endpoints (service-upstream).", "", ByReload},
		{"upstreams.connectTimeout", "1ms–1h", "Longest time to connect to a peer (proxy-connect-timeout).", "", ByReload},
		{"upstreams.sendTimeout", "1ms–576h", "Longest pause between two writes of a request to a peer (proxy-send-timeout).", "", ByReload},
		{"upstreams.readTimeout", "1ms–576h", "Longest pause between two reads of an answer from a peer (proxy-read-timeout).", "", ByReload},
		{"upstreams.strictAnswers", "true or false", "Refuse answers that nginx would pass on without framing: a status below 200 that nobody asked for gets 502, and after an answer that is not HTTP the connection is closed. Turn it on if a proxy or CDN in front shares HTTP/1.1 connections among tenants who do not trust each other. It costs about 2 % of CPU.", "", ByReload},
		{"upstreams.nextUpstream", "conditions of proxy_next_upstream", "When a request is sent to another peer (proxy-next-upstream); off means never.", "error timeout http_502", ByReload},
		{"upstreams.nextUpstreamTries", "0–100", "Maximum number of peers that a request is sent to; 0 means all (proxy-next-upstream-tries).", "", ByReload},
		{"upstreams.nextUpstreamTimeout", "0s–1h", "How long after its start a request may still be sent to another peer; 0s means no limit (proxy-next-upstream-timeout).", "", ByReload},
		{"upstreams.retryBudget", "1%–100%, or off", "Maximum number of retries per hundred requests to an upstream; a few per second are always allowed. A Service can override it (headgate.io/retry-budget).", "", ByReload},
		{"upstreams.eject", "true or false", "Passive health checks: a peer that fails several times in a row gets no requests for a while. A Service can override this (headgate.io/eject) and the next three keys.", "", ByReload},
		{"upstreams.ejectFailures", "1–1000", "Number of failures in a row after which a peer is ejected.", "", ByReload},
		{"upstreams.ejectTime", "100ms–1h", "Length of the first ejection of a peer; each further one is twice as long.", "", ByReload},
		{"upstreams.ejectMaxTime", "ejectTime–24h", "Longest ejection of a peer.", "", ByReload},
		{"reach.mode", "auto, pod, nodeport, service", "Where requests are sent. auto: to pods where they answer, otherwise to the NodePort. pod: always to pods. nodeport: to the NodePort of nodes. service: to the ClusterIP, for hosts that are nodes or run kube-proxy. A Service can override it (headgate.io/reach).", "", ByReload},
		{"reach.routes", "true or false", "Let the VIP process add routes to the pods of nodes that this host has no route to. Routes that others made are never changed.", "", ByRestart},
		{"reach.vxlan", "true or false", "Join flannel's VXLAN to reach nodes that are behind a router. Needs reach.routes.", "", ByReload},
		{"reach.vxlanPort", "1–65535", "UDP port of flannel's VXLAN (Backend.Port in its net-conf.json).", "", ByReload},
		{"reach.podCIDRs", "list of networks", "The pod networks of the cluster: no route is added to anything else. Empty: whatever the cluster assigns to its nodes, unless this host uses it otherwise.", "[10.244.0.0/16]", ByReload},
		{"reach.watchNodes", "true or false", "Notice within 5 s that a node on the same link has died. This costs up to one ARP request or neighbor solicitation per second for each node with served pods: turn it off if the switch limits their rate.", "", ByReload},
		{"reach.probeInterval", "100ms–10m", "Time between two TCP probes of a node's pods. While a result is in doubt, probes follow each other faster.", "", ByRestart},
		{"reach.connectTimeout", "10ms–1m", "How long a connection to a pod or NodePort may take before a new one is tried. After 8 of these, upstreams.connectTimeout applies. Raise it if a round trip to the nodes takes more than 100 ms.", "", ByReload},
		{"reach.drain", "100ms–24h", "How long a route stays after the last peer behind it has left the upstreams, so that running requests can end.", "", ByReload},
		{"status.enabled", "true or false", "Write status and Events to the cluster. Of the hosts that share the Lease, one does it.", "", ByRestart},
		{"status.leaseNamespace", "namespace", "Namespace of the Lease that elects the writer.", "", ByRestart},
		{"status.leaseName", "name", "Name of that Lease.", "", ByRestart},
		{"dns.servers", "list of address or address:port", "Servers that resolve the names of ExternalName Services; empty: those of /etc/resolv.conf.", "[10.0.0.53]", ByRestart},
		{"healthChecks.concurrency", "1–65536", "Maximum number of active health checks that run at the same time for one namespace; all namespaces together can have twice as many. If all of them wait for time-outs, further checks are late (headgate_health_late_seconds).", "", ByRestart},
		{"lossGuard.share", "1–100", "Percentage of routes, endpoints, services or secrets that must disappear, while the connection to the source is unstable, before the loss is doubted. The old objects are then still served, and headgate status reports it.", "", ByReload},
		{"lossGuard.minimum", "1–1000000", "A loss of fewer objects than this is never doubted.", "", ByReload},
		{"lossGuard.window", "100ms–10m", "Period in which that many objects must disappear.", "", ByReload},
		{"lossGuard.hold", "1s–10m", "Longest time for which the old objects are still served. It ends earlier when they come back, when a complete reading of the source confirms the loss, or with headgate accept. The limit is 10m, because the cluster gives the addresses of old pods to new ones.", "", ByReload},
		{"lossGuard.maxAge", "0s, or 1m–8760h", "Maximum age of the last successful reading of the source. An older state is still served, but headgate status reports that it is too old. 0s: any age.", "", ByReload},
		{"metrics.listen", "loopback address:port", "Prometheus metrics, read-only, under /metrics; \"\" turns them off.", "", ByRestart},
		{"metrics.requests", "true or false", "Count requests by host, Ingress, service, method and status, with their times (headgate_proxy_…). This costs the proxy about 4 % of CPU per request. Nothing is counted if metrics.listen is empty.", "", ByReload},
		{"accessLog.path", "absolute path", "File of the access log, in an existing folder; empty: no access log. It never contains queries, cookies or credentials. The proxy reopens it on SIGUSR1.", "/var/log/headgate/access.log", ByReload},
		{"accessLog.format", "combined, json", "combined: the default format of ingress-nginx, without queries. json: one object per line.", "", ByReload},
		{"gossip.cluster", "name", "Name of the cluster of hosts that share VIPs; the same on all of them. Hosts of another cluster are refused.", "", ByVIPRestart},
		{"gossip.host", "name", "Name of this host, unique in the cluster; empty: the host name, up to its first dot.", "edge1", ByVIPRestart},
		{"gossip.listen", "address:port", "Address for gossip, TCP and UDP. With 0.0.0.0 or [::], the other hosts are given the address that leads to the first peer.", "10.0.0.11:7946", ByVIPRestart},
		{"gossip.peers", "list of address or DNS name, with or without :port", "The other hosts. The list may include this host, so that all hosts can have the same list. Empty: there are no other hosts.", "[10.0.0.11, 10.0.0.12]", ByVIPRestart},
		{"gossip.keyFile", "absolute path", "File with the secret that all hosts share, mode 0600 or 0640 ('headgate gossip genkey' writes one). It encrypts gossip and authenticates heartbeats. Required with gossip.peers.", "", ByVIPRestart},
		{"gossip.mtu", "1280–9216", "Smallest MTU between the hosts, in bytes; lower it for overlay networks.", "", ByVIPRestart},
		{"vip.interface", "interface", "Interface for the VIPs.", "eth0", ByVIPRestart},
		{"vip.addresses", "list of address or address/prefix", "VIPs. Each one has its own owner; among hosts with the same priority they are spread. With a prefix length, such as 203.0.113.10/29, a VIP brings the route to its network, and the interface needs no other address there. Without one, the host needs an address in that network. Addresses that should move together are a group.", "[192.0.2.10, \"2001:db8::10\"]", ByVIPRestart},
		{"vip.groups", "list of {name, addresses, interface, priority, nopreempt, preemptDelay}", "VIPs of several addresses that move together, or that need other settings. What a group leaves out is taken from vip. A group must have the same name on all hosts.", "[{name: web, addresses: [192.0.2.11, \"2001:db8::11\"], priority: 150}]", ByVIPRestart},
		{"vip.priority", "1–254", "The ready host with the highest priority owns a VIP.", "", ByVIPRestart},
		{"vip.nopreempt", "true or false", "Leave a VIP where it is when a host with a higher priority comes back.", "", ByVIPRestart},
		{"vip.preemptDelay", "0s–1h", "How long a better host must be ready before it gets the VIP back. The move refuses no connection.", "", ByVIPRestart},
		{"vip.listen", "address:port", "Address for heartbeats of the other hosts, TCP and UDP. With 0.0.0.0 or [::], the address that gossip announces is used.", "", ByVIPRestart},
		{"vip.heartbeat", "0s, or 10ms–10s", "Time between two heartbeats. 0s: 50ms under a real-time scheduler, else 100ms.", "", ByVIPRestart},
		{"vip.misses", "2–100", "Number of missed heartbeats after which a host counts as silent.", "", ByVIPRestart},
		{"vip.linkHeartbeat", "true or false", "Also send heartbeats as Ethernet broadcasts on the VIPs' interfaces (EtherType 0x88B5). Firewalls and lost IP addresses do not stop them.", "", ByVIPRestart},
		{"vip.realtime", "true or false", "Run the VIP process under SCHED_RR, so that a busy host is not taken for a dead one. If that is not permitted, the process logs it and runs without.", "", ByVIPRestart},
		{"vip.proxyTimeout", "20ms–10s", "Time without an answer after which the proxy counts as hung and its VIPs move. It is ten times as long while its workers get no CPU.", "", ByVIPRestart},
		{"vip.keepFlows", "0s–24h", "How long open connections continue through the old owner after a planned move, if the kernel supports it; 0s: they are cut.", "", ByVIPRestart},
		{"vip.notify", "list: program and arguments", "Program to run at each change of state, without a shell. It gets four more arguments, as from keepalived: INSTANCE, the VIP's name, MASTER, BACKUP, FAULT or STOP, and the priority.", "[/usr/local/bin/vip-changed]", ByVIPRestart},
		{"vip.metricsListen", "loopback address:port", "Prometheus metrics of the VIP process, under /metrics; \"\" turns them off.", "", ByVIPRestart},
		{"stateDir", "absolute path", "Files that must survive a reboot: the state log, the default certificate, first-seen times and last good versions of manifests.", "", ByRestart},
		{"runtimeDir", "absolute path, at most 80 bytes", "Sockets, nginx.conf, pid and temporary files.", "", ByRestart},
		{"log.level", "debug, info, warn, error", "Lowest level that is logged.", "", ByReload},
		{"log.format", "text, json, journal", "Format of log lines; journal writes structured fields to systemd's journal.", "", ByRestart},
		{"reconcile.window", "1ms–1s", "Changes within this time after the first one are applied together.", "", ByReload},
		{"reconcile.maxDelay", "window–10s", "Longest time that a change waits while others follow.", "", ByReload},
	}
}
