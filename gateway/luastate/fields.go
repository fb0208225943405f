package luastate

// The field names of the JSON objects that the daemon pushes to nginx. The encoders and decoders of this package share these
// constants, and the Lua code in lua/headgate reads the same names. A name that ends in "Ms" holds milliseconds.
const (
	// Fields of a virtual host. It lists its routes in "routes". The paths in "exact", "prefix" and "regex" refer to them by number.
	fieldName               = "name"
	fieldPassthrough        = "passthrough"
	fieldHSTS               = "hsts"
	fieldExact              = "exact"
	fieldPrefix             = "prefix"
	fieldLengths            = "lengths" // the distinct lengths of the prefixes
	fieldOutrankedPrefixes  = "elder"   // prefixes over which a more specific regex may win, as "/api/v[12]" does over "/api"
	fieldRegexLiteralStarts = "under"   // the literal prefix of each regex, such as "/api/v" for "/api/v[12]"
	fieldRegex              = "regex"
	fieldRoutes             = "routes"
	fieldFallbackRoute      = "rest" // the route for requests that match no path

	// Fields of a route. A route with an allow-list or filters is wrapped, as in {"unavailable": true, "guarded": {…the route…}}.
	// An nginx worker of an older release does not know the wrapper, so it fails closed instead of skipping the checks.
	fieldBackends         = "backends"
	fieldWeights          = "weights"
	fieldUnavailable      = "unavailable" // the route responds with an error
	fieldAllowListWrapper = "guarded"     // wraps a route that has an IP allow-list
	fieldFilterWrapper    = "stepped"     // wraps a route that has filters
	fieldDummyFilter      = "stored"      // a dummy filter that makes old workers fail closed if a filter's settings are in a separate object
	fieldLoginHosts       = "loginHosts"  // in the global settings: hostnames on which login cookies are hidden from backends
	fieldFilters          = "steps"       // the route's filters
	fieldOptional         = "optional"    // if the filters need a reload of nginx, the route may be served without them until then
	fieldAllowListName    = "clients"     // the name of the IP allow-list
	fieldRewriteOrigin    = "origin"      // the other site to which a rewrite redirects
	fieldRewrite          = "rewrite"
	fieldRedirect         = "redirect" // the redirect to HTTPS, which has the next three fields
	fieldStatus           = "status"
	fieldKeepSlash        = "keepSlash" // keep the path's trailing slash
	fieldWithPort         = "withPort"  // write the port even if it is 443
	fieldBalancerPolicy   = "policy"    // timeouts and retry limits
	fieldProfile          = "profile"   // the name of a set of proxy settings, such as buffer sizes
	fieldPool             = "pool"      // the keepalive pool for backend connections
	fieldMaxBody          = "maxBody"
	fieldCookiePath       = "cookiePath"
	fieldHostHeader       = "peerHost" // the Host header for the backend
	fieldNoLog            = "noLog"

	fieldMustBuffer   = "mustBuffer"   // reject a request body that cannot be buffered
	fieldFixedTimeout = "fixedTimeout" // the read timeout also applies to streamed responses

	// A route's overrides of the tracing settings.
	fieldTraceOn    = "traceOn"
	fieldTraceOff   = "traceOff"
	fieldTraceTrust = "traceTrust" // trust the client's traceparent header
	fieldTraceName  = "traceName"

	fieldSource = "source" // the Kubernetes object that defines a route, and its Service

	// Fields of an upstream, which is the port of a Service. Its endpoints are called peers.
	fieldAlgorithm     = "algorithm"
	fieldHash          = "hash"
	fieldSubset        = "subset"        // the hash selects a group of this many endpoints
	fieldSameEndpoints = "sameEndpoints" // choose the same endpoints as ingress-nginx
	fieldCookie        = "cookie"
	fieldClientIP      = "clientIP" // the timeout of session affinity by client IP
	fieldLimits        = "limits"
	fieldEjection      = "ejection" // when a failing endpoint is taken out of load balancing
	fieldBudget        = "budget"   // the retry budget
	fieldSlowStartMs   = "slowStartMs"
	fieldPeers         = "peers"
	fieldDraining      = "draining"
	fieldPods          = "pods"        // for each endpoint that is a NodePort, the address of the pod behind it
	fieldDown          = "down"        // unhealthy endpoints
	fieldReconnectMs   = "reconnectMs" // a short connect timeout, after which the proxy opens a new connection
	fieldReserve       = "reserve"     // "peers" has only the Service's ClusterIP, and "draining" has the pods as a fallback
	fieldOutside       = "outside"     // some endpoints may be outside the cluster, as with an ExternalName Service
	fieldClusters      = "clusters"

	// Fields of an upstream's "clusters", for a Service whose endpoints are in several Kubernetes clusters.
	fieldShares        = "shares" // the weight and endpoints of each cluster
	fieldWeight        = "weight"
	fieldStandby       = "standby"
	fieldOldestCluster = "first"       // the cluster that keeps the sticky sessions from before there was a second one
	fieldTestClients   = "testClients" // client IPs that may choose a cluster with a header

	// Fields of an upstream's sticky session cookie, which also has fieldName.
	fieldPersistent      = "persistent" // never move a session while its endpoint exists
	fieldKey             = "key"        // the secret for hashing cookie values; in a certificate, the private key
	fieldPath            = "path"
	fieldDomain          = "domain"
	fieldExpires         = "expires"
	fieldMaxAge          = "maxAge"
	fieldSameSite        = "sameSite"
	fieldConditionalNone = "conditionalNone" // omit SameSite=None for clients that misread it
	fieldSecure          = "secure"
	fieldChangeOnFailure = "changeOnFailure"
	fieldCanaryPrefix    = "mark" // a prefix for the cookie values of a canary
	fieldBackendPort     = "port" // the name of the Service's port, which is needed to make the same cookie values as ingress-nginx

	// Fields of an upstream's concurrency limits, ejection settings and retry budget.
	fieldRequestsPerPeer     = "peer" // the most concurrent requests per endpoint
	fieldQueue               = "queue"
	fieldQueueMs             = "queueMs"
	fieldRequests            = "requests" // the most concurrent requests in total
	fieldOff                 = "off"      // ejection is disabled
	fieldFailures            = "failures"
	fieldBaseMs              = "baseMs"
	fieldMaxMs               = "maxMs"
	fieldStatuses            = "statuses"
	fieldUnlimited           = "unlimited"
	fieldPercent             = "percent"
	fieldMinRetriesPerSecond = "min" // retries per second that are always allowed

	// Fields of a certificate, and of the SNI entry that references it.
	fieldChain       = "chain"
	fieldCertificate = "certificate"
	fieldExclusive   = "only" // a listener's certificate is used for exactly the listed hostnames

	// Fields of the global settings and of IP allow-lists.
	fieldRedirectPort       = "redirectPort"
	fieldNoTLSRedirect      = "noTLSRedirect"
	fieldDefaultCertificate = "defaultCertificate"
	fieldIPv4               = "ipv4"
	fieldIPv6               = "ipv6"
)
